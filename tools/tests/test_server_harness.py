"""A missing server skips its tests with the reason, and fails them with CI=true."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from harness.servers.programs import CACHE_VARIABLE, cached

HARNESS = Path(__file__).resolve().parents[2] / "integration-tests"
SUITE = """
import pytest
from harness.servers.programs import program


@pytest.fixture
def kafka():
    program("no-such-java", "Install Java 17.")


def test_with_a_missing_server(kafka):
    pass


@pytest.mark.servers
def test_that_skips_itself():
    pytest.skip("no broker")


def test_without_a_server():
    pytest.skip("another reason")
"""


@pytest.mark.parametrize(
    ("ci", "summary"), [("", "3 skipped"), ("true", "1 failed, 1 skipped, 1 error")]
)
def test_a_missing_server_is_a_skip_only_outside_ci(tmp_path, ci, summary):
    (tmp_path / "test_suite.py").write_text(SUITE)
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers =\n  servers\n  processes\n")
    output = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-ra", "-p", "harness.servers.plugin"],
        cwd=tmp_path,
        env={**os.environ, "CI": ci, "PYTHONPATH": str(HARNESS)},
        capture_output=True,
        text=True,
        check=False,
    ).stdout
    assert output.splitlines()[-1].startswith(summary)
    assert "no-such-java is not on PATH. Install Java 17." in output


def test_an_interrupted_fetch_starts_again_and_a_complete_one_does_not(tmp_path, monkeypatch):
    monkeypatch.setenv(CACHE_VARIABLE, str(tmp_path))

    def interrupted(directory):
        (directory / "half").mkdir(parents=True)
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        cached("server", interrupted)
    assert not (cached("server", Path.mkdir) / "half").exists()
    assert cached("server", interrupted) == tmp_path / "server"
