"""A sidecar keeps its ID across restarts, and locks its data directory."""

from __future__ import annotations

import errno
import fcntl
import os
import uuid
from pathlib import Path

import pytest

from conveyor_sidecar.errors import DataDirectoryError
from conveyor_sidecar.identity import DataDirectory, new_boot_id


def test_a_generated_id_is_a_uuid_that_survives_a_restart(tmp_path: Path) -> None:
    """The same directory yields the same sidecar ID at every start."""
    directory = DataDirectory(tmp_path / "data")
    directory.open()
    first = directory.sidecar_id(None)
    directory.close()
    uuid.UUID(first)
    again = DataDirectory(tmp_path / "data")
    again.open()
    assert again.sidecar_id(None) == first
    assert again.sidecar_id("sidecar-pod-abc") == "sidecar-pod-abc"
    again.close()


def test_a_locked_directory_is_refused_with_the_holder_and_the_remedy(tmp_path: Path) -> None:
    """Two sidecars never share a directory."""
    first = DataDirectory(tmp_path)
    first.open()
    with pytest.raises(DataDirectoryError, match=r"in use by another sidecar \(process \d+\)"):
        DataDirectory(tmp_path).open()
    first.close()
    second = DataDirectory(tmp_path)
    second.open()
    second.close()


def test_a_disk_without_locks_is_not_taken_for_a_second_sidecar(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A file system without locks, such as some network ones, gets its own error."""

    def refuse(*_: object) -> None:
        raise OSError(errno.ENOLCK, os.strerror(errno.ENOLCK))

    monkeypatch.setattr(fcntl, "flock", refuse)
    with pytest.raises(DataDirectoryError, match=r"cannot lock .*: No locks available; set"):
        DataDirectory(tmp_path).open()


def test_a_damaged_id_file_is_refused(tmp_path: Path) -> None:
    """A torn or foreign ID file is rejected."""
    (tmp_path / "sidecar-id").write_text("\x00\x00", encoding="utf-8")
    directory = DataDirectory(tmp_path)
    directory.open()
    with pytest.raises(DataDirectoryError, match="does not contain a valid sidecar ID"):
        directory.sidecar_id(None)
    directory.close()


def test_an_unusable_path_is_a_clear_error(tmp_path: Path) -> None:
    """If the data directory is a file, the error names the variable to set."""
    (tmp_path / "file").write_text("", encoding="utf-8")
    with pytest.raises(DataDirectoryError, match="CONVEYOR_DATA_DIR"):
        DataDirectory(tmp_path / "file").open()


def test_boot_ids_differ_and_fit_a_signed_64_bit_integer() -> None:
    """Each start has a distinct, nonzero boot ID."""
    ids = {new_boot_id() for _ in range(100)}
    assert len(ids) == 100
    assert all(0 < boot_id < 2**63 for boot_id in ids)


def test_a_full_disk_keeps_nobody_from_starting_whose_name_is_known(tmp_path: Path) -> None:
    """Locking needs no disk space; storing a new ID does, and fails with a clear error."""
    (tmp_path / "lock").symlink_to("/dev/full")
    with DataDirectory(tmp_path) as directory:
        assert directory.sidecar_id("pod-a") == "pod-a"
        (tmp_path / "sidecar-id.new").symlink_to("/dev/full")
        with pytest.raises(DataDirectoryError, match="No space left on device; free up disk space"):
            directory.sidecar_id(None)
