"""Mutation testing: apply known bugs and check that the test suite detects each one.

    python tools/mutants.py [--package conveyor_sidecar] [WORD...]

The output is a table of each mutant, what detected it (a simulator invariant or a test), and how
long that took. Progress goes to standard error. `--markdown FILE` also saves the table after each
mutant, and `--resume` skips the mutants that the file lists as detected. A surviving mutant shows a
gap in the test suite. `planted_bugs` describes the patch format.
"""

from __future__ import annotations

import argparse
import importlib
import os
import re
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import groupby
from pathlib import Path

from planted_bugs import Find, PlantedBug, hunt, read_bugs, select

_BY_WIDTH = 100
_HEAD = "| Mutant | Detected in | Detected by | Seconds |\n|---|---|---|---|"
_FOUND_ROW = re.compile(r"^\| (.+?) \| (?:\d+ seeds?|a test) \| .* \| \d+ \|$")


def describe(bug: PlantedBug, find: Find | None, seeds: int, seconds: float) -> str:
    """Return the mutant's table row."""
    if find is None:
        where = "these tests" if bug.tests else seeds
        return f"| {bug.name} | **ALIVE** | not in {where} | {seconds:.0f} |"
    effort = f"{find.seeds} seed{'s' * (find.seeds > 1)}" if find.seeds else "a test"
    by = find.by.removeprefix("Violated: ").replace("|", "/")
    if len(by) > _BY_WIDTH:
        by = (by[:_BY_WIDTH].rpartition(" ")[0] or by[:_BY_WIDTH]) + " …"
    return f"| {bug.name} | {effort} | {by} | {seconds:.0f} |"


def _arguments(argv: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python tools/mutants.py")
    parser.add_argument("words", nargs="*", help="Run only mutants whose names contain a word.")
    parser.add_argument("--package", default="conveyor_raft", help="The package (%(default)s).")
    parser.add_argument("--seeds", type=int, default=2_000, help="The maximum seeds per mutant.")
    parser.add_argument("--events", type=int, help="Events per seed, if the simulator supports it.")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="processes")
    parser.add_argument(
        "--markdown", type=Path, metavar="FILE", help="Also write the table to this file."
    )
    parser.add_argument(
        "--resume",
        action="store_true",
        help="Skip mutants that the Markdown file lists as detected.",
    )
    parser.add_argument("--tests", type=Path, help="The test directory (packages/NAME/tests).")
    arguments = parser.parse_args(argv)
    if arguments.tests is None:
        arguments.tests = Path("packages", arguments.package.replace("_", "-"), "tests")
    if arguments.resume and arguments.markdown is None:
        parser.error("--resume requires --markdown")
    return arguments


class Hunt:
    """One run of the command. `rows` maps each finished mutant's name to its table row."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        """Start with the rows of an earlier run if resuming."""
        self.bugs = read_bugs(package=_folder(arguments.package))
        self.wanted = list(select(self.bugs, arguments.words))
        self.rows = found_rows(arguments.markdown) if arguments.resume else {}
        self.unfound = 0
        self._arguments = arguments
        self._begun = 0
        self._lock = threading.Lock()

    def search(self, bug: PlantedBug) -> str:
        """Return the mutant's row, running the mutant unless it already has one."""
        with self._lock:
            self._begun += 1
            known = self.rows.get(bug.name)
            state = "" if known is None else ": found before"
            print(f"[{self._begun}/{len(self.wanted)}] {bug.name}{state}", file=sys.stderr)
        if known is not None:
            return known
        found, row = self._search(bug)
        with self._lock:
            self.unfound += not found
            self.rows[bug.name] = row
            if self._arguments.markdown is not None:
                self._arguments.markdown.write_text(self.markdown())
        return row

    def markdown(self) -> str:
        """Return the tables of all areas that have rows."""
        parts = []
        for area, bugs in groupby(self.bugs, key=lambda bug: bug.area):
            rows = [self.rows[bug.name] for bug in bugs if bug.name in self.rows]
            if rows:
                parts.append("\n".join([f"### {area}\n", _HEAD, *rows]))
        return "\n\n".join(parts) + "\n"

    def _search(self, bug: PlantedBug) -> tuple[bool, str]:
        arguments = self._arguments
        started = time.monotonic()
        try:
            find = hunt(bug, seeds=arguments.seeds, events=arguments.events, tests=arguments.tests)
        except (ValueError, RuntimeError, SyntaxError) as error:
            verdict, why = "NOT PLANTED", str(error).replace("\n", " ")
        except subprocess.TimeoutExpired:
            verdict, why = "ENDLESS", "the patched code does not terminate"
        else:
            seconds = time.monotonic() - started
            return find is not None, describe(bug, find, arguments.seeds, seconds)
        return False, f"| {bug.name} | **{verdict}** | {why} | {time.monotonic() - started:.0f} |"


def _folder(package: str) -> Path:
    return Path(str(importlib.import_module(package).__file__)).parent


def found_rows(file: Path) -> dict[str, str]:
    """Return the rows of the detected mutants in a saved table, by mutant name."""
    lines = file.read_text().splitlines() if file.exists() else []
    return {match[1]: match[0] for line in lines if (match := _FOUND_ROW.match(line))}


def main(argv: Sequence[str] | None = None) -> int:
    """Run the mutants; return 1 if any survives or cannot be applied."""
    arguments = _arguments(argv)
    started = time.monotonic()
    hunting = Hunt(arguments)
    print(_HEAD)
    with ThreadPoolExecutor(arguments.jobs) as pool:
        for row in pool.map(hunting.search, hunting.wanted):
            print(row, flush=True)
    minutes = (time.monotonic() - started) / 60
    bugs = len(hunting.wanted)
    print(f"\n{bugs - hunting.unfound} of {bugs} mutants found in {minutes:.1f} minutes")
    return 1 if hunting.unfound else 0


if __name__ == "__main__":
    sys.exit(main())
