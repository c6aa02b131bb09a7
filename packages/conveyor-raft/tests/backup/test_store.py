"""The backup directory: name validation, reserved space and atomic writes."""

from __future__ import annotations

import hashlib
import io
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from conveyor_raft.backup.format import BackupHeader, BackupState
from conveyor_raft.backup.store import BackupStore
from conveyor_raft.errors import BackupDamaged, BackupFailed, BackupNotFound

STATE = b"state" * 2_000


def header_of(index: int = 1, state: bytes = STATE) -> BackupHeader:
    about = BackupState(
        cluster_id="cd" * 32,
        node_id=1,
        index=index,
        term=1,
        timestamp_ms=1,
        visible_index=index,
        machine="m",
    )
    digest = hashlib.sha256(state).hexdigest()
    return BackupHeader(
        state=about, created_at_ms=1_000 + index, state_size=len(state), state_sha256=digest
    )


@pytest.fixture
def store(tmp_path: Path) -> BackupStore:
    return BackupStore(tmp_path / "backups")


def test_the_newest_stands_first_and_damaged_ones_are_listed(store: BackupStore) -> None:
    """The listing is newest first, and includes damaged files with their problem."""
    assert store.list() == []
    for index in (1, 3, 2):
        store.write(header_of(index), io.BytesIO(STATE))
    (store.directory / "broken.backup").write_bytes(b"nothing")
    listed = store.list()
    assert [one.header.state.index for one in listed if one.header] == [3, 2, 1]
    (broken,) = [one for one in listed if one.header is None]
    assert "not a conveyor-raft backup" in broken.problem
    store.delete("broken")
    assert len(store.list()) == 3


@pytest.mark.parametrize(
    "name", ["", ".", "..", "../secret", "a/b", "/etc/passwd", "a\0b", "x" * 101, "a.backup", "ä"]
)
def test_a_name_never_leads_out(store: BackupStore, tmp_path: Path, name: str) -> None:
    """A backup name cannot refer to a file outside the directory."""
    (tmp_path / "secret.backup").write_bytes(b"x")
    for act in (store.get, store.delete):
        with pytest.raises(BackupNotFound):
            act(name)
    assert (tmp_path / "secret.backup").exists()


def test_a_symlink_is_no_backup(store: BackupStore, tmp_path: Path) -> None:
    """A symlink is neither read nor deleted as a backup."""
    source = BackupStore(tmp_path / "elsewhere").write(header_of(), io.BytesIO(STATE))
    store.directory.mkdir()
    (store.directory / "link.backup").symlink_to(source.path)
    for act in (store.get, store.delete):
        with pytest.raises(BackupNotFound):
            act("link")
    assert source.path.exists()


def test_an_upload_counts_when_it_is_whole(store: BackupStore, tmp_path: Path) -> None:
    """An upload is listed only when complete, under the ID from its header."""
    source = BackupStore(tmp_path / "elsewhere").write(header_of(), io.BytesIO(STATE))
    data = source.path.read_bytes()
    upload = store.spool(len(data), "1")
    upload.append(data[:100])
    assert store.list() == []
    upload.append(data[100:])
    backup = upload.finish()
    upload.close()
    assert backup.header == source.header
    assert store.get(source.header.backup_id).header == source.header


@pytest.mark.parametrize(
    "change",
    [lambda d: d[:-1], lambda d: d[:500] + b"?" + d[501:], lambda d: d + b"x", lambda d: b""],
    ids=["cut", "changed", "longer", "empty"],
)
def test_an_upload_that_is_not_whole_leaves_nothing(
    store: BackupStore, tmp_path: Path, change: Callable[[bytes], bytes]
) -> None:
    source = BackupStore(tmp_path / "elsewhere").write(header_of(), io.BytesIO(STATE))
    data = source.path.read_bytes()
    upload = store.spool(len(data), "1")
    with pytest.raises(BackupDamaged):
        upload.append(change(data))
        upload.finish()
    upload.close()
    assert list(store.directory.iterdir()) == []


def test_what_a_crash_left_is_swept(tmp_path: Path) -> None:
    """Opening the store deletes partial uploads and keeps complete backups."""
    store = BackupStore(tmp_path)
    kept = store.write(header_of(), io.BytesIO(STATE))
    (tmp_path / "upload-3.tmp").write_bytes(b"half")
    assert [path.name for path in tmp_path.iterdir() if path.suffix == ".tmp"] == ["upload-3.tmp"]
    again = BackupStore(tmp_path)
    assert list(tmp_path.iterdir()) == [kept.path]
    assert again.get(kept.header.backup_id) == kept


def test_room_for_the_log_is_left(tmp_path: Path) -> None:
    """A backup is rejected before it could use the disk space reserved for the log."""
    store = BackupStore(tmp_path, spare_bytes=1 << 60)
    with pytest.raises(BackupFailed, match="are reserved for the log"):
        store.write(header_of(), io.BytesIO(STATE))
    with pytest.raises(BackupFailed, match="are reserved for the log"):
        store.spool(10, "1")
    assert list(tmp_path.iterdir()) == []


FULL = """
import io, resource, signal, sys
from pathlib import Path
from conveyor_raft.backup.format import BackupHeader
from conveyor_raft.backup.store import BackupStore
from conveyor_raft.errors import BackupFailed

signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
header = BackupHeader.model_validate_json(sys.argv[2])
store = BackupStore(Path(sys.argv[1]))
resource.setrlimit(resource.RLIMIT_FSIZE, (4096, 4096))
for attempt in ("write", "upload"):
    try:
        if attempt == "write":
            store.write(header, io.BytesIO(b"state" * 2000))
        else:
            upload = store.spool(20_000, "1")
            try:
                for _ in range(20):
                    upload.append(b"x" * 1000)
                upload.finish()
            finally:
                upload.close()
    except BackupFailed as error:
        print(attempt, "nothing was stored" in str(error), list(Path(sys.argv[1]).iterdir()))
"""


@pytest.mark.processes
def test_a_disk_that_refuses_leaves_nothing(tmp_path: Path) -> None:
    """A write error in the middle of a file raises BackupFailed and leaves no file."""
    done = subprocess.run(
        [sys.executable, "-c", FULL, str(tmp_path), header_of().model_dump_json()],
        capture_output=True,
        text=True,
        check=True,
    )
    assert done.stdout == "write True []\nupload True []\n"


@pytest.mark.parametrize("link", [Path.hardlink_to, Path.symlink_to])
def test_nothing_is_written_through_a_link(
    store: BackupStore, tmp_path: Path, link: Callable[[Path, Path], None]
) -> None:
    """Links at a backup's final or temporary path are not written through."""
    precious, header = tmp_path / "precious", header_of()
    precious.write_text("mine")
    store.directory.mkdir()
    for name in (f"{header.backup_id}.backup", f"{header.backup_id}.tmp", "upload-1.tmp"):
        link(store.directory / name, precious)
    data = store.write(header, io.BytesIO(STATE)).path.read_bytes()
    upload = store.spool(len(data), "1")
    upload.append(data)
    assert upload.finish().header == header
    assert precious.read_bytes() == b"mine"


def test_a_hard_link_to_another_file_is_no_backup(store: BackupStore, tmp_path: Path) -> None:
    """A hard-linked foreign file is not revealed in errors, and survives the deletion."""
    precious = tmp_path / "precious"
    precious.write_text("hunter2" * 100)
    store.directory.mkdir()
    (store.directory / "link.backup").hardlink_to(precious)
    with pytest.raises(BackupDamaged) as refusal:
        store.get("link")
    assert "hunter2" not in f"{refusal.value} {store.list()}"
    store.delete("link")
    assert precious.read_text() == "hunter2" * 100
