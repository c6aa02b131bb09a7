"""`conveyor new`: the project's test passes, and existing files are untouched."""

import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from conveyor_cli.main import cli


@pytest.mark.processes
def test_the_test_of_a_new_project_passes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It needs no additional packages."""
    monkeypatch.chdir(tmp_path)
    made = CliRunner().invoke(cli, ["new", "shop"])
    assert made.exit_code == 0, made.output
    command = [sys.executable, "-W", "error", "-m", "unittest"]
    tested = subprocess.run(command, cwd="shop", capture_output=True, text=True, check=False)
    assert tested.returncode == 0, tested.stderr
    assert "Ran 2 tests" in tested.stderr


def test_nothing_is_overwritten(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """An existing directory or file is kept, and an invalid pipeline name creates nothing."""
    monkeypatch.chdir(tmp_path)
    Path("shop").mkdir()
    Path("notes").write_text("mine")
    for name, said in (
        ("shop", "already exists"),
        ("notes", "already exists"),
        ("My Shop", "hyphens"),
    ):
        refused = CliRunner().invoke(cli, ["new", name])
        assert refused.exit_code == 1
        assert said in refused.output
    assert sorted(one.name for one in tmp_path.iterdir()) == ["notes", "shop"]
    assert Path("notes").read_text() == "mine"
    assert not any(Path("shop").iterdir())
