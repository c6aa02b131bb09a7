"""Hold today's packages to what every release offered, or keep what this one offers.

    python tools/compat.py               compare, and say of each break how to mend it
    python tools/compat.py record NAME   keep the release NAME in `released/NAME`

Compared are Python names and signatures (by griffe), protocols (by buf), flags, variables, keys,
exit codes, events and metrics. What a release stored is opened by
`integration-tests/test_released*.py`; `nox -s compat` does both.

To record another checkout, run this script with the Python of that checkout's environment and
name the checkout with `--root`.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

from compatibility import release
from compatibility.breaks import excepted, without_exceptions

ROOT = Path(__file__).resolve().parents[1]


def main() -> int:
    """Do what the command line says; return the exit code."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--root", type=Path, default=ROOT, help="another checkout")
    commands = parser.add_subparsers(dest="command")
    record = commands.add_parser("record", help="keep what a release offers and stores")
    record.add_argument("name", help="its commit or version")
    given = parser.parse_args()
    if given.command == "record":
        release.record(given.root, release.RELEASED / given.name)
        return 0
    reasons = excepted(release.EXCEPTIONS, "source")
    breaks = without_exceptions(release.breaks(given.root), reasons)
    for one in breaks:
        print(one)
    releases = ", ".join(one.name for one in release.releases())
    print(f"{len(breaks)} breaks with {releases}, {len(reasons)} exceptions")
    return 1 if breaks else 0


if __name__ == "__main__":
    sys.exit(main())
