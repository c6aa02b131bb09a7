"""`conveyor backup` and `restore` with names that people mistype, and places that are not there."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import Result

Run = Callable[..., Result]


@pytest.fixture(autouse=True)
def _elsewhere(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Relative names are below a folder of the test."""
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    ("arguments", "code", "match"),
    [
        (["backup", ""], 2, "name a file, a folder or a URL"),
        (["backup", "away/tonight.backup"], 1, "there is no folder away"),
        (["backup", "s3:/backups/prod"], 1, "s3://BUCKET/PREFIX"),
        (["backup", "s4://backups/prod"], 1, "is not a valid store URL"),
        (["backup", "x" * 300], 1, "File name too long"),
        (["restore", "away.backup"], 3, "there is no away.backup"),
        (["restore", "away/"], 3, "there is no backup in away/"),
        (["restore", "away/", "--number", "7"], 3, "there is no backup 7 in away/"),
    ],
)
def test_a_name_that_cannot_be_meant_is_refused_and_leaves_nothing(
    run: Run, tmp_path: Path, arguments: list[str], code: int, match: str
) -> None:
    assert match in run(*arguments, code=code).stderr
    assert not list(tmp_path.iterdir())


def test_a_new_folder_ends_with_a_slash(run: Run, tmp_path: Path) -> None:
    assert "there is no backup in new/" in run("backup", "--list", "new/").stderr
    assert "saved number 1 in new/" in run("backup", "new/").stdout
    assert (tmp_path / "new").is_dir()
    assert "1" in run("backup", "--list", "new").stdout


def test_nobody_who_could_confirm_changes_nothing(run: Run) -> None:
    run("backup", "tonight.backup")
    refused = run("restore", "tonight.backup", stdin="", code=1)
    assert "not confirmed; nothing was changed" in refused.stderr
    assert "--yes" in refused.stderr
