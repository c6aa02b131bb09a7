"""Check compatibility with every recorded release, or record a new release.

    python tools/compat.py               list each breaking change and how to fix it
    python tools/compat.py record NAME   record the release NAME in `released/NAME`

The check covers Python names and signatures (with griffe), protocols (with buf), flags, environment
variables, YAML keys, connector settings, exit codes, events and metrics. Stored data is checked by
`integration-tests/test_released*.py`. `nox -s compat` runs both.

To record another checkout, run this script with the Python of that checkout's environment, and pass
the checkout as `--root`.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

from compatibility import release
from compatibility.breaks import excepted, without_exceptions

ROOT = Path(__file__).resolve().parents[1]


def main() -> int:
    """Run the command and return the exit code."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--root", type=Path, default=ROOT, help="The checkout to use (default: this one)."
    )
    commands = parser.add_subparsers(dest="command")
    record = commands.add_parser("record", help="Record a release's interfaces and stored data.")
    record.add_argument("name", help="The release's commit or version.")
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
