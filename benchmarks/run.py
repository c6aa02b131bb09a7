"""Run benchmarks and save their results.

    nox -s bench -- [NAME ...] [--json FILE]
    nox -s bench -- NAME [--json FILE] [its own arguments: see NAME --help]

Each benchmark is a script in this directory that accepts `--json FILE` and writes a list of rows
`{bench, case, metric, unit, median, min, max, runs, baseline, ratio}`. A row has the median over
the runs, and its ratio to a baseline from the same run. Each script prints its figures and what it
skipped. A prefix such as `control` selects all benchmarks whose names start with `control_`.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent


def benchmarks() -> list[str]:
    """Return the names of the benchmarks, which are the scripts in this directory."""
    return sorted(path.stem for path in HERE.glob("*.py") if path.name != Path(__file__).name)


def main() -> int:
    """Run what was asked for; return the exit code."""
    names = benchmarks()
    parser = argparse.ArgumentParser(
        description=__doc__,
        prog="nox -s bench --",
        add_help=False,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "-h", "--help", action="store_true", help="Show this help, or that of NAME."
    )
    parser.add_argument(
        "names", nargs="*", metavar="NAME", help=f"Any of {', '.join(names)} (default: all)."
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="Write the results to this file.")
    arguments, further = parser.parse_known_args()
    wanted: list[str] = []
    parts: list[str] = []
    for asked in arguments.names:
        meant = [asked] if asked in names else [n for n in names if n.startswith(f"{asked}_")]
        if not meant and not wanted:
            parser.error(f"no benchmark {asked}; there are {', '.join(names)}")
        wanted += meant
        parts += [] if meant else [asked]
    if arguments.help and len(wanted) != 1:
        parser.print_help()
        return 0
    further = [*parts, *further, *(["--help"] if arguments.help else [])]
    if further and len(wanted) != 1:
        parser.error(f"{' '.join(further)}: name the one benchmark that this is for")
    rows: list[dict[str, Any]] = []
    failed = False
    for name in wanted or names:
        with tempfile.TemporaryDirectory() as folder:
            output = Path(folder) / "rows.json"
            command = [sys.executable, str(HERE / f"{name}.py"), "--json", str(output), *further]
            failed |= subprocess.run(command, check=False).returncode != 0
            if output.exists():
                rows.extend(json.loads(output.read_text()))
    if arguments.json:
        arguments.json.write_text(json.dumps(rows, indent=2) + "\n")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
