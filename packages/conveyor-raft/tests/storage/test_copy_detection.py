"""Copied data directories are distinguished from originals on every kind of disk."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from conveyor_raft.storage import copy_detection
from conveyor_raft.storage.hard_state import HardRecord, HardStateFiles
from conveyor_raft.testing.crash.operations import Flush, WriteBytes
from conveyor_raft.testing.crash.recorder import recording

FIRST = HardRecord(node_id=3, incarnation=b"i" * 16)
HOUR = 3_600 * 1_000_000_000


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A directory in which a node has started once."""
    path = tmp_path / "node"
    path.mkdir()
    settle(path)
    return path


def settle(path: Path, record: HardRecord = FIRST) -> None:
    files = HardStateFiles(path)
    files.load()
    files.settle(record)
    files.close()


def passes(path: Path, *, same_inode: bool) -> bool:
    """Tell whether the first vote file of a directory passes for the original."""
    file = path / "hard.0"
    inode = file.stat().st_ino + (not same_inode)
    return copy_detection.is_original(file, inode, file.read_bytes()[512:])


@pytest.mark.parametrize("same_inode", [True, False])
def test_the_time_of_birth_decides(directory: Path, *, same_inode: bool) -> None:
    """The birth time identifies a copy, whether or not the inode number has changed."""
    copy = directory.with_name("copy")
    shutil.copytree(directory, copy)
    assert passes(directory, same_inode=same_inode)
    assert not passes(copy, same_inode=same_inode)


def test_a_backup_that_is_put_back_is_a_copy(directory: Path) -> None:
    """A restored directory is a copy, even if ext4 reuses the deleted files' inodes."""
    backup = directory.with_name("backup")
    shutil.copytree(directory, backup)
    shutil.rmtree(directory)
    shutil.copytree(backup, directory)
    record = HardStateFiles(directory).load()
    assert record is not None
    assert record.copied


@pytest.mark.parametrize("births", ["none", "made up"])
def test_a_disk_without_births(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, births: str
) -> None:
    """Without birth times, the inode or the marker file identifies the original."""
    made_up = births == "made up"
    monkeypatch.setattr(copy_detection, "_birth", lambda file: os.fstat(file).st_mtime_ns * made_up)
    path, copy = tmp_path / "node", tmp_path / "copy"
    path.mkdir()
    settle(path)
    shutil.copytree(path, copy)
    assert passes(path, same_inode=False)
    assert not passes(copy, same_inode=False)
    (path / copy_detection.MARK).chmod(0o640)
    assert passes(path, same_inode=True)
    monkeypatch.setattr(copy_detection, "_is_fuse", lambda _: True)
    assert not passes(copy, same_inode=True)
    settle(path)
    assert passes(path, same_inode=False)
    (path / copy_detection.MARK).unlink()
    assert not passes(path, same_inode=False)


def test_a_user_who_does_not_own_the_files(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Detection works when the user may write the files but not set their times."""

    def refuse(*_: object, **__: object) -> None:
        raise PermissionError

    monkeypatch.setattr("os.utime", refuse)
    settle(directory)
    assert passes(directory, same_inode=False)


def test_a_disk_that_keeps_times_less_exactly(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The original is recognized when a remount reports coarser birth times."""
    with (directory / "hard.0").open("rb") as file:
        born = copy_detection._birth(file.fileno())
    for unit in (10_000_000, 2_000_000_000):
        monkeypatch.setattr(copy_detection, "_birth", lambda _, unit=unit: born - born % unit)
        assert passes(directory, same_inode=False)
        monkeypatch.setattr(
            copy_detection, "_birth", lambda _, unit=unit: born - born % unit + HOUR
        )
        assert not passes(directory, same_inode=False)


def test_a_directory_of_the_first_release(directory: Path) -> None:
    """Vote files of the first release are checked by inode, and upgraded at the first start."""
    for name in ("hard.0", "hard.1"):
        with (directory / name).open("r+b") as file:
            file.seek(512)
            file.write(b"\xa5" * 512)
    assert passes(directory, same_inode=True)
    assert not passes(directory, same_inode=False)
    settle(directory)
    assert passes(directory, same_inode=False)


def test_a_copy_says_so_before_it_passes_for_an_original(directory: Path, tmp_path: Path) -> None:
    """The copied flag is flushed before the new identity, so a crash cannot lose it."""
    copy = tmp_path / "copy"
    shutil.copytree(directory, copy)
    files = HardStateFiles(copy)
    record = files.load()
    assert record is not None
    with recording(copy) as recorder:
        files.settle(record)
    files.close()
    for name in ("hard.0", "hard.1"):
        done = [one for one in recorder.operations if one.path == name]  # type: ignore[union-attr]
        offsets = [one.offset if isinstance(one, WriteBytes) else None for one in done]
        assert offsets == [0, None, 512, None]
        assert all(isinstance(one, Flush) for one in done[1::2])
    again = HardStateFiles(copy).load()
    assert again is not None
    assert again.copied
