"""`conveyor backup` and `restore` with mistyped names and missing locations."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import Result

Run = Callable[..., Result]


@pytest.fixture(autouse=True)
def _elsewhere(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Resolve relative names in a temporary directory."""
    monkeypatch.chdir(tmp_path)


@pytest.mark.long
@pytest.mark.parametrize(
    ("arguments", "code", "match"),
    [
        (["backup", ""], 2, "give a file, a directory or a URL"),
        (["backup", "away/tonight.backup"], 1, "directory away does not exist"),
        (["backup", "s3:/backups/prod"], 1, "s3://BUCKET/PREFIX"),
        (["backup", "s4://backups/prod"], 1, "is not a valid store URL"),
        (["backup", "x" * 300], 1, "File name too long"),
        (["restore", "away.backup"], 3, "away.backup does not exist"),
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
    assert "no backups in new/" in run("backup", "--list", "new/").stderr
    assert "saved number 1 in new/" in run("backup", "new/").stdout
    assert (tmp_path / "new").is_dir()
    assert "1" in run("backup", "--list", "new").stdout


def test_nobody_who_could_confirm_changes_nothing(run: Run) -> None:
    run("backup", "tonight.backup")
    refused = run("restore", "tonight.backup", stdin="", code=1)
    assert "not confirmed; nothing was changed" in refused.stderr
    assert "--yes" in refused.stderr
