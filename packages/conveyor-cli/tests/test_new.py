"""`conveyor new`: the project's test passes, and existing files are untouched."""

import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from conveyor_cli.commands.new import TEMPLATE_NAMES
from conveyor_cli.main import cli


@pytest.mark.long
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


def test_the_default_is_the_python_project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The tutorial and users' scripts rely on these files."""
    monkeypatch.chdir(tmp_path)
    names = ("README.md", "orders.csv", "pipeline.yaml", "services.py", "test_services.py")
    printed = "".join(f"shop/{name}\n" for name in names) + "\nRun it: conveyor dev shop\n"
    assert CliRunner().invoke(cli, ["new", "shop"]).output == printed


@pytest.mark.parametrize("template", TEMPLATE_NAMES)
def test_every_template_is_valid(
    template: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert f"  {template}  " in CliRunner().invoke(cli, ["new", "--help"]).output
    assert CliRunner().invoke(cli, ["new", "shop", "--template", template]).exit_code == 0
    validated = CliRunner().invoke(cli, ["validate", "-f", "shop"])
    assert (validated.exit_code, validated.stderr) == (0, "")
    assert "/shop is valid" in validated.stdout
