"""Run pytest, and rerun failed tests once if all of them use real processes.

    python tools/reruns.py [--rerun-log FILE] PYTEST-ARGUMENTS...

A test with real processes can miss a timeout because other tests take the cores, so it gets a
second run: alone, in a new pytest process, with new fixtures. Any other failure fails the run, and
then nothing is rerun. The last lines of the output list the tests that were rerun.

This module is also the pytest plugin of both runs.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import tempfile
from collections.abc import Generator
from pathlib import Path

import pytest

MARKER = "processes"
PLUGIN = ("-p", "reruns")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rerun-only", type=Path, help="JSON file with the IDs of the tests to run")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if file := config.getoption("--rerun-only"):
        wanted = set(json.loads(file.read_text()))
        items[:] = [item for item in items if item.nodeid in wanted]
        if missing := wanted - {item.nodeid for item in items}:
            raise pytest.UsageError(f"Cannot rerun {sorted(missing)}: no test has this ID now.")


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    # Reports reach the main process from xdist workers. Their keywords also have directory names.
    report.user_properties.append((MARKER, item.get_closest_marker(MARKER) is not None))
    if report.skipped and item.config.getoption("--rerun-only"):
        report.outcome, report.longrepr = "failed", "The test failed, and its rerun was skipped."
    return report


class Failures:
    """Collects the failures of the first run."""

    def __init__(self) -> None:
        self.tests: dict[str, None] = {}
        self.can_rerun = True

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self.tests[report.nodeid] = None
            self.can_rerun &= (MARKER, True) in report.user_properties

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        self.can_rerun &= not report.failed

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """After `--maxfail` some tests have not run, so a rerun cannot make the run pass."""
        self.can_rerun &= not (session.shouldfail or session.shouldstop)


def rerun(tests: list[str], arguments: list[str]) -> int:
    """Run some tests one after the other in a new process; return pytest's exit code."""
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory, "tests.json")
        file.write_text(json.dumps(tests))
        alone = ("-n", "0", "--maxfail", "3", "-v", f"--rerun-only={file}")
        command = [sys.executable, "-P", "-m", "pytest", *PLUGIN, *arguments, *alone]
        return subprocess.run(command, check=False).returncode


def main() -> int:
    """Run pytest, rerun if allowed, and return the exit code."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--rerun-log", type=Path)
    given, arguments = parser.parse_known_args()
    failures = Failures()
    code: int = pytest.main([*PLUGIN, *arguments], plugins=[failures])
    if code != pytest.ExitCode.TESTS_FAILED or not failures.tests or not failures.can_rerun:
        return code
    if given.rerun_log:
        given.rerun_log.write_text("".join(f"{test}\n" for test in failures.tests))
    print("Only tests with real processes failed. Rerunning them once, alone.", flush=True)
    code = rerun([*failures.tests], arguments)
    verdict = "not all of them passed" if code else "they passed"
    print(f"These tests failed and were rerun; {verdict}:", *failures.tests, sep="\n  ")
    return code


if __name__ == "__main__":
    sys.exit(main())
