"""Only tests with real processes are rerun, once, and the output ends with their list."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

TOOLS = Path(__file__).resolve().parents[1]
SUITE = """
import os
from pathlib import Path

import pytest


def attempt(name):
    with Path("attempts").open("a") as file:
        file.write(name + "\\n")
    return Path("attempts").read_text().split().count(name)


def test_sound():
    attempt("sound")


@pytest.mark.processes
def test_disturbed():
    assert attempt("disturbed") > 1


@pytest.mark.processes
def test_broken():
    assert attempt("broken") > 2


@pytest.mark.processes
def test_evasive():
    assert attempt("evasive") > 1
    pytest.skip("no server")


def test_racy():
    assert attempt("racy") > 1


def test_crashing():
    if attempt("crashing") == 1:
        os._exit(1)
"""


@pytest.fixture
def run(tmp_path):
    """Run some tests of the suite; return the exit code, the attempts and the output lines."""
    (tmp_path / "pytest.ini").write_text(f"[pytest]\nmarkers = processes\npythonpath = {TOOLS}\n")
    (tmp_path / "processes").mkdir()  # a directory with the marker's name does not mark its tests
    (tmp_path / "processes" / "test_suite.py").write_text(SUITE)

    def run_tests(names, *options):
        command = [sys.executable, str(TOOLS / "reruns.py"), "--rerun-log", "reruns.txt"]
        done = subprocess.run(
            [*command, "-p", "xdist.plugin", "-q", "-k", " or ".join(names.split()), *options],
            cwd=tmp_path,
            env={**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
            capture_output=True,
            text=True,
            check=False,
        )
        attempts = sorted((tmp_path / "attempts").read_text().split())
        return done.returncode, attempts, done.stdout.splitlines()

    return run_tests


@pytest.mark.long
@pytest.mark.parametrize("workers", ["0", "1"])
def test_a_marked_test_is_rerun_and_listed_last(run, tmp_path, workers):
    code, attempts, lines = run("sound disturbed", "-n", workers)
    assert (code, attempts) == (0, ["disturbed", "disturbed", "sound"])
    test = "processes/test_suite.py::test_disturbed"
    assert lines[-2:] == ["These tests failed and were rerun; they passed:", f"  {test}"]
    assert (tmp_path / "reruns.txt").read_text() == f"{test}\n"


@pytest.mark.long
def test_nox_lists_the_reruns_after_all_sessions(run, tmp_path):
    (tmp_path / "tools").symlink_to(TOOLS)
    sessions = """
@nox.session(python=False)
def first(session):
    run_tests(session, "-p", "xdist.plugin", "-k", "disturbed", "processes")

@nox.session(python=False)
def second(session):
    run_tests(session, "-p", "xdist.plugin", "-k", "racy", "processes")
"""
    (tmp_path / "noxfile.py").write_text((TOOLS.parent / "noxfile.py").read_text() + sessions)
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    done = subprocess.run(
        [sys.executable, "-m", "nox", "-s", "first", "second"],
        cwd=tmp_path,
        env={**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PATH": path},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    assert done.returncode == 1
    assert done.stdout.splitlines()[-2:] == [
        "These tests with real processes failed and were rerun:",
        "  processes/test_suite.py::test_disturbed",
    ], done.stdout


def test_a_run_without_failures_lists_nothing(run, tmp_path):
    assert run("sound")[:2] == (0, ["sound"])
    assert not (tmp_path / "reruns.txt").exists()


@pytest.mark.long
@pytest.mark.parametrize("name", ["broken", "evasive"])
def test_a_marked_test_has_to_pass_its_only_rerun(run, name):
    assert run(name)[:2] == (1, [name, name])


@pytest.mark.long
@pytest.mark.parametrize(("name", "workers"), [("racy", "0"), ("racy", "1"), ("crashing", "1")])
def test_an_unmarked_failure_fails_the_run_without_any_rerun(run, name, workers):
    assert run(f"disturbed {name}", "-n", workers)[:2] == (1, sorted(["disturbed", name]))


def test_a_run_that_stopped_early_is_not_rerun(run):
    assert run("disturbed racy", "-x")[:2] == (1, ["disturbed"])


def test_a_collection_error_fails_the_run(run, tmp_path):
    (tmp_path / "test_unreadable.py").write_text("import missing_module\n")
    assert run("disturbed", "--continue-on-collection-errors")[:2] == (1, ["disturbed"])
