import os
from pathlib import Path

import pytest

from conveyor_config.secret_files import (
    FILE_BYTES_MAX,
    NoSecretError,
    read_secret,
)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """Return a secrets directory next to a sidecar's private key."""
    (tmp_path / "identity").mkdir()
    (tmp_path / "identity" / "key.pem").write_text("the sidecar's own")
    folder = tmp_path / "secrets"
    (folder / "pg").mkdir(parents=True)
    (folder / "pg" / "password").write_text("hunter 2\n")
    return folder


def test_a_secret_is_a_text_without_its_line_end(folder: Path) -> None:
    """A secret is read without its final newline, also through symlinks within the directory."""
    assert read_secret(folder, "pg/password") == "hunter 2"
    (folder / "other").symlink_to("pg/password")
    (folder.parent / "linked").symlink_to(folder)
    assert read_secret(folder.parent / "linked", "other") == "hunter 2"
    (folder / "two").write_text("a\nb\r\n")
    assert read_secret(folder, "two") == "a\nb"


@pytest.mark.parametrize(
    "name",
    [
        "../identity/key.pem",
        "pg/../../identity/key.pem",
        "link",
        "linked/key.pem",
        "absent",
        "pg",
        "pipe",
        "loop",
        "empty",
        "large",
        "bytes",
        "a\0b",
        "a" * 4_096,
    ],
)
def test_nothing_else_is_read(folder: Path, name: str) -> None:
    """Paths outside the directory, special files, and empty, large or binary files are rejected."""
    (folder / "link").symlink_to("../identity/key.pem")
    (folder / "linked").symlink_to(folder.parent / "identity")
    (folder / "loop").symlink_to("loop")
    (folder / "empty").touch()
    (folder / "large").write_text("a" * (FILE_BYTES_MAX + 1))
    (folder / "bytes").write_bytes(b"\xff")
    os.mkfifo(folder / "pipe")
    with pytest.raises(NoSecretError) as refused:
        read_secret(folder, name)
    assert "own" not in str(refused.value)


def test_an_absolute_path_is_not_read(folder: Path) -> None:
    """An absolute path is rejected, even if the file exists."""
    with pytest.raises(NoSecretError, match="resolves to a location outside"):
        read_secret(folder, str(folder.parent / "identity" / "key.pem"))
