"""SQLite storage under disk faults: corruption, truncation and concurrent use."""

from __future__ import annotations

import asyncio
import shutil
import sqlite3
from collections.abc import Callable
from pathlib import Path

import pytest

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.core.output import Write
from conveyor_raft.core.types import HardState, LogIndex, NodeId, Term
from conveyor_raft.errors import Corrupt, Failed, Locked, WrongIdentity
from conveyor_raft.storage.base import Stored
from conveyor_raft.storage.database import DURABLE
from conveyor_raft.storage.hard_state import HardStateFiles
from conveyor_raft.storage.sqlite import SQLiteLogStorage

pytestmark = pytest.mark.asyncio
MakeFrame = Callable[..., Frame]


async def filled(directory: Path, frame: MakeFrame, count: int = 5) -> None:
    """Write `count` rows of one entry each, seal and close."""
    storage = SQLiteLogStorage(directory)
    await storage.open(1)
    await storage.write(Write(1, HardState(Term(1), NodeId(1)), None, None, ()))
    for index in range(1, count + 1):
        await storage.write(Write(index, None, None, None, (frame(index),)))
    await storage.close()


async def reopen_error(directory: Path) -> str:
    with pytest.raises(Corrupt) as caught:
        await SQLiteLogStorage(directory).open(1)
    return str(caught.value)


async def reopened(directory: Path) -> Stored:
    storage = SQLiteLogStorage(directory)
    stored = await storage.open(1)
    await storage.close()
    return stored


async def suspicion(directory: Path, *, left: int) -> str:
    """Open twice: both times the node is suspect, and holds the entries up to `left`."""
    first, second = await reopened(directory), await reopened(directory)
    assert first == second
    assert first.loaded.suspect
    assert not first.copied
    frames = first.loaded.frames
    assert (frames[-1].last_index if frames else 0) == left
    assert first.loaded.hard_state == HardState(Term(1), NodeId(1))
    return first.suspicion


def change(directory: Path, statement: str, *values: object) -> None:
    with sqlite3.connect(directory / "raft.db") as connection:
        connection.execute(statement, values)
    connection.close()


async def test_the_promised_pragmas_are_in_force(tmp_path: Path, frame: MakeFrame) -> None:
    """Commits are synchronous, the lock is exclusive, and automatic checkpoints are off."""
    storage = SQLiteLogStorage(tmp_path)
    await storage.open(1)
    rows = await storage._database.fetch("PRAGMA synchronous", ())
    assert rows[0][0] == 2
    rows = await storage._database.fetch("PRAGMA wal_autocheckpoint", ())
    assert rows[0][0] == 0
    assert not (tmp_path / "raft.db-shm").exists()
    other = sqlite3.connect(tmp_path / "raft.db", timeout=0)
    with pytest.raises(sqlite3.OperationalError, match="locked"):
        other.execute("SELECT * FROM log")
    other.close()
    await storage.close()


async def test_a_weaker_database_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If SQLite does not accept the durable setting, the node does not start."""
    weaker = [
        (name, "NORMAL" if name == "synchronous" else value, expected)
        for name, value, expected in DURABLE
    ]
    monkeypatch.setattr(SQLiteLogStorage, "pragmas", weaker)
    with pytest.raises(Failed, match="synchronous=1"):
        await SQLiteLogStorage(tmp_path).open(1)


async def test_a_database_open_elsewhere_is_named(tmp_path: Path) -> None:
    """A database that another program has locked raises Locked, not Corrupt."""
    await filled(tmp_path, lambda index: None, 0)  # type: ignore[arg-type,return-value]
    other = sqlite3.connect(tmp_path / "raft.db", isolation_level=None)
    other.execute("PRAGMA locking_mode=EXCLUSIVE")
    other.execute("BEGIN EXCLUSIVE")
    with pytest.raises(Locked, match="another program"):
        await SQLiteLogStorage(tmp_path).open(1)
    other.close()


async def test_a_flipped_bit_in_a_row_is_noticed(tmp_path: Path, frame: MakeFrame) -> None:
    """The frame's own checksum fails, and the error names the entries."""
    await filled(tmp_path, frame)
    data = bytearray(frame(3).data)
    data[-1] ^= 1
    change(tmp_path, "UPDATE log SET frames = ? WHERE first = 3", bytes(data))
    assert "entries 3 to 3" in await suspicion(tmp_path, left=2)


async def test_a_row_from_elsewhere_is_noticed(tmp_path: Path, frame: MakeFrame) -> None:
    """A valid frame that was never written here breaks the chain."""
    await filled(tmp_path, frame)
    change(tmp_path, "UPDATE log SET frames = ? WHERE first = 3", frame(3, text="other").data)
    assert "not the one that was written there" in await suspicion(tmp_path, left=2)


async def test_a_missing_row_is_noticed(tmp_path: Path, frame: MakeFrame) -> None:
    await filled(tmp_path, frame)
    change(tmp_path, "DELETE FROM log WHERE first = 3")
    assert "does not follow" in await suspicion(tmp_path, left=2)


async def test_a_log_without_its_beginning_is_noticed(tmp_path: Path, frame: MakeFrame) -> None:
    await filled(tmp_path, frame)
    change(tmp_path, "DELETE FROM log WHERE first < 3")
    assert "do not continue the snapshot at index 0" in await suspicion(tmp_path, left=0)


async def test_a_lost_end_is_noticed(tmp_path: Path, frame: MakeFrame) -> None:
    """Valid rows that end below the seal: entries that were acknowledged are gone."""
    await filled(tmp_path, frame)
    change(tmp_path, "DELETE FROM log WHERE first > 3")
    message = await suspicion(tmp_path, left=3)
    assert "ends at index 3, but entries up to 5 were acknowledged" in message


async def test_a_damaged_write_ahead_log_is_noticed(tmp_path: Path, frame: MakeFrame) -> None:
    """The seal detects entries that SQLite silently drops after a damaged WAL frame."""
    storage = SQLiteLogStorage(tmp_path / "live")
    await storage.open(1)
    for index in range(1, 21):
        await storage.write(Write(index, None, None, None, (frame(index),)))
    storage._wal_bytes = 0
    await storage.maintain(idle=True)
    image = tmp_path / "image"
    shutil.copytree(tmp_path / "live", image)
    await storage.close()
    wal = image / "raft.db-wal"
    data = bytearray(wal.read_bytes())
    data[len(data) // 2] ^= 1
    wal.write_bytes(data)
    stored = await reopened(image)
    assert "damaged after it had been flushed" in stored.suspicion
    assert stored.loaded.suspect
    assert not stored.copied
    assert 0 < stored.loaded.frames[-1].last_index < 20


async def test_a_kill_at_any_moment_leaves_what_was_acknowledged(
    tmp_path: Path, frame: MakeFrame
) -> None:
    """A copy of the live directory, as a kill would leave it, has every acknowledged entry."""
    storage = SQLiteLogStorage(tmp_path / "live")
    await storage.open(1)
    for index in range(1, 6):
        await storage.write(Write(index, HardState(Term(index), None), None, None, (frame(index),)))
        image = tmp_path / f"image{index}"
        shutil.copytree(tmp_path / "live", image)
        crashed = SQLiteLogStorage(image)
        stored = await crashed.open(1)
        assert len(stored.loaded.frames) == index
        assert stored.loaded.hard_state.term == index
        await crashed.close()
    await storage.close()


async def test_a_write_behind_a_checkpoint_is_flushed_when_it_returns(
    tmp_path: Path, frame: MakeFrame, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A write after a checkpoint is committed, which an unfinished statement would prevent."""
    await filled(tmp_path, frame)
    storage = SQLiteLogStorage(tmp_path)
    await storage.open(1)  # Opening ends with a checkpoint that empties the WAL.
    sizes = []
    monkeypatch.setattr(
        HardStateFiles,
        "note_seal",
        lambda *_: sizes.append((tmp_path / "raft.db-wal").stat().st_size),
    )
    await storage.write(Write(1, None, None, None, (frame(6),)))
    assert len(sizes) == 1
    assert sizes[0] > 0
    await storage.close()


async def test_missing_vote_files_are_refused(tmp_path: Path, frame: MakeFrame) -> None:
    """A log without its vote files is rejected, because the node could vote twice."""
    await filled(tmp_path, frame)
    (tmp_path / "hard.0").unlink()
    (tmp_path / "hard.1").unlink()
    assert "this node has lost its vote" in await reopen_error(tmp_path)


async def test_a_missing_log_is_a_loss(tmp_path: Path, frame: MakeFrame) -> None:
    """With its vote intact, a node that lost its log starts empty and suspect."""
    await filled(tmp_path, frame)
    (tmp_path / "raft.db").unlink()
    assert "is gone" in await suspicion(tmp_path, left=0)


@pytest.mark.parametrize("damage", ["cut", "garbled", "emptied", "foreign", "format"])
async def test_an_unusable_database_is_set_aside(
    tmp_path: Path, frame: MakeFrame, damage: str
) -> None:
    """The log moves to a new database, and the old one is kept until the node is trusted."""
    await filled(tmp_path, frame)
    path = tmp_path / "raft.db"
    size = path.stat().st_size
    with path.open("r+b") as file:
        if damage == "cut":
            file.truncate(size - 4096)
        elif damage == "garbled":
            file.seek(100)
            file.write(b"\xff" * (size - 100))
        elif damage == "emptied":
            file.truncate(0)
        elif damage == "format":  # "unsupported file format", which is a plain SQLITE_ERROR
            file.seek(47)
            file.write(b"\x44")
        else:
            file.write(b"something else altogether")
    stored = await reopened(tmp_path)
    assert stored.loaded.suspect
    storage = SQLiteLogStorage(tmp_path)
    await storage.open(1)
    assert storage.database_path.name == "raft.1.db"
    assert path.exists()
    index = storage.last_index() + 1
    await storage.write(Write(1, None, None, None, (frame(index),)))
    await storage.trust()
    assert not path.exists()
    await storage.close()
    after = await reopened(tmp_path)
    assert (after.suspicion, after.loaded.frames[-1].last_index) == ("", index)


async def test_a_damaged_page_that_holds_no_entry_costs_nothing(
    tmp_path: Path, frame: MakeFrame
) -> None:
    """If all entries verify, they move to a new database and the node is not suspect."""
    storage = SQLiteLogStorage(tmp_path)
    await storage.open(1)
    for index in range(1, 40):
        await storage.write(Write(index, None, None, None, (frame(index, text="x" * 9000),)))
    await storage.write(Write(40, HardState(Term(1), None), None, LogIndex(30), ()))
    await storage.close()
    connection = sqlite3.connect(tmp_path / "raft.db")
    (trunk,) = connection.execute("PRAGMA freelist_count").fetchone()
    assert trunk
    connection.close()
    with (tmp_path / "raft.db").open("r+b") as file:
        file.seek(32)
        page = int.from_bytes(file.read(4), "big")
        file.seek((page - 1) * 4096)
        file.write(b"\xff" * 16)
    storage = SQLiteLogStorage(tmp_path)
    stored = await storage.open(1)
    assert not stored.loaded.suspect
    assert storage.database_path.name == "raft.1.db"
    assert len(stored.loaded.frames) == 29
    await storage.close()


async def test_a_restored_backup_is_suspect(tmp_path: Path, frame: MakeFrame) -> None:
    """A copied directory is suspect, because it may lack later votes and entries."""
    await filled(tmp_path / "original", frame)
    shutil.copytree(tmp_path / "original", tmp_path / "backup")
    storage = SQLiteLogStorage(tmp_path / "backup")
    stored = await storage.open(1)
    assert stored.loaded.suspect
    assert stored.copied
    assert len(stored.loaded.frames) == 5
    await storage.trust()
    await storage.close()
    assert not (await reopened(tmp_path / "backup")).loaded.suspect
    assert not (await reopened(tmp_path / "original")).loaded.suspect


async def test_a_restored_database_is_suspect(tmp_path: Path, frame: MakeFrame) -> None:
    """An older database under current vote files does not match the seal."""
    await filled(tmp_path, frame, 8)
    old = (tmp_path / "raft.db").read_bytes()
    storage = SQLiteLogStorage(tmp_path)
    await storage.open(1)
    write = Write(9, None, None, LogIndex(3), (frame(3, text="other"),))
    await storage.write(write)
    await storage.close()
    (tmp_path / "raft.db").write_bytes(old)
    assert "not the one that was acknowledged" in await suspicion(tmp_path, left=8)


async def test_another_nodes_database_is_refused(tmp_path: Path, frame: MakeFrame) -> None:
    """An intact database of another node raises WrongIdentity."""
    await filled(tmp_path / "a", frame)
    await filled(tmp_path / "b", frame)
    shutil.copy(tmp_path / "b" / "raft.db", tmp_path / "a" / "raft.db")
    with pytest.raises(WrongIdentity, match="restore the files that belong together"):
        await SQLiteLogStorage(tmp_path / "a").open(1)


async def test_a_damaged_snapshot_loses_the_state(
    tmp_path: Path, frame: MakeFrame, membership: Membership
) -> None:
    """A damaged snapshot is discarded with the log after it, and the node is suspect."""
    storage = SQLiteLogStorage(tmp_path)
    await storage.open(1)
    await storage.write(Write(1, HardState(Term(1), NodeId(1)), None, None, ()))
    for index in range(1, 5):
        await storage.write(Write(index, None, None, None, (frame(index),)))
    meta = SnapshotMeta(LogIndex(3), Term(1), 7, membership)
    await storage.snapshots.put(meta, b"state" * 100)
    await storage.write(Write(6, None, meta, None, ()))
    await storage.compact(LogIndex(3))
    path = storage.snapshots.path(meta) / "data"
    await storage.close()
    data = bytearray(path.read_bytes())
    data[-3] ^= 1
    path.write_bytes(data)
    assert "digest differs" in await suspicion(tmp_path, left=0)
    assert (await reopened(tmp_path)).loaded.snapshot is None


async def test_a_damaged_snapshot_is_refused(tmp_path: Path, membership: Membership) -> None:
    """A snapshot's digest is checked on every load, and a damaged file is kept."""
    storage = SQLiteLogStorage(tmp_path)
    await storage.open(1)
    meta = SnapshotMeta(LogIndex(3), Term(1), 7, membership)
    await storage.snapshots.put(meta, b"state" * 100)
    path = storage.snapshots.path(meta) / "data"
    data = bytearray(path.read_bytes())
    data[200] ^= 1
    path.write_bytes(data)
    with pytest.raises(Corrupt, match="digest differs"):
        await storage.snapshots.open(meta)
    assert path.exists()
    await storage.close()


async def test_a_damaged_snapshot_makes_room_for_a_good_one(
    tmp_path: Path, membership: Membership
) -> None:
    """A damaged snapshot can be replaced by a good one of the same name."""
    storage = SQLiteLogStorage(tmp_path)
    await storage.open(1)
    meta = SnapshotMeta(LogIndex(3), Term(1), 7, membership)
    await storage.snapshots.put(meta, b"state" * 100)
    (storage.snapshots.path(meta) / "about").write_bytes(b"nothing")
    with pytest.raises(Corrupt, match="cannot be read"):
        await storage.snapshots.open(meta)
    await storage.snapshots.put(meta, b"state" * 100)
    (await storage.snapshots.open(meta)).file.close()
    await storage.close()


async def test_what_a_crash_left_half_written_is_swept(
    tmp_path: Path, membership: Membership
) -> None:
    """Partial local and received snapshots are deleted at the next start."""
    storage = SQLiteLogStorage(tmp_path)
    await storage.open(1)
    storage.snapshots.spool().append(b"half of it")
    (tmp_path / "snap-5.tmp").mkdir()
    await storage.close()
    assert list(tmp_path.glob("*.tmp"))
    again = SQLiteLogStorage(tmp_path)
    await again.open(1)
    assert not list(tmp_path.glob("*.tmp"))
    await again.close()


async def test_the_first_failure_is_final(tmp_path: Path, frame: MakeFrame) -> None:
    """After one failed write, all later writes fail."""
    storage = SQLiteLogStorage(tmp_path)
    await storage.open(1)
    await storage.write(Write(1, None, None, None, (frame(1),)))
    with pytest.raises(Failed, match="cannot write to"):
        await storage.write(Write(2, None, None, None, (frame(1),)))  # The key exists.
    with pytest.raises(Failed):
        await storage.write(Write(3, None, None, None, (frame(2),)))
    await storage.close()


async def test_an_unwritable_directory_is_refused(tmp_path: Path) -> None:
    """A file at the directory's path is rejected."""
    (tmp_path / "data").write_text("")
    with pytest.raises(Failed, match="not a directory"):
        await SQLiteLogStorage(tmp_path / "data").open(1)


async def test_new_directories_are_for_the_owner_alone(tmp_path: Path) -> None:
    storage = SQLiteLogStorage(tmp_path / "a" / "b")
    await storage.open(1)
    assert (tmp_path / "a" / "b").stat().st_mode & 0o077 == 0
    await storage.close()


async def test_the_names_of_the_specification(tmp_path: Path, frame: MakeFrame) -> None:
    """`get`, `get_range` and `last_index` read the log."""
    storage = SQLiteLogStorage(tmp_path)
    await storage.open(1)
    assert storage.last_index() == 0
    await storage.write(Write(1, None, None, None, (frame(1, 3), frame(4, 2))))
    assert storage.last_index() == 5
    assert await storage.get(4) == b"entry 4"
    assert await storage.get(6) is None
    assert await storage.get_range(2, 4) == [b"entry 2", b"entry 3", b"entry 4"]
    await storage.close()


async def test_a_vote_that_cannot_be_written_is_final(
    tmp_path: Path, frame: MakeFrame, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A failed vote write is not persisted, and all later writes fail."""
    storage = SQLiteLogStorage(tmp_path)
    await storage.open(1)

    def refuse(*_: object) -> None:
        raise OSError("input/output error")

    with monkeypatch.context() as patched:
        patched.setattr("os.pwrite", refuse)
        with pytest.raises(Failed, match="cannot write the vote"):
            await storage.write(Write(1, HardState(Term(2), NodeId(1)), None, None, ()))
    with pytest.raises(Failed):
        await storage.write(Write(2, None, None, None, (frame(1),)))
    await storage.close()
    again = SQLiteLogStorage(tmp_path)
    assert (await again.open(1)).loaded.hard_state.term == 0
    await again.close()


async def test_the_write_ahead_log_is_emptied_when_idle(tmp_path: Path, frame: MakeFrame) -> None:
    """The WAL is checkpointed when the node is idle, and later commits reuse the file."""
    storage = SQLiteLogStorage(tmp_path)
    await storage.open(1)
    wal = tmp_path / "raft.db-wal"
    for index in range(1, 60):
        await storage.write(Write(index, None, None, None, (frame(index, text="x" * 40_000),)))
        await storage.maintain(idle=False)
    grown = wal.stat().st_size
    assert grown > 2_000_000
    await storage.maintain(idle=True)
    for index in range(60, 90):
        await storage.write(Write(index, None, None, None, (frame(index, text="x" * 40_000),)))
    assert wal.stat().st_size == grown
    await storage.close()


@pytest.mark.parametrize("after", range(6))
async def test_an_interrupted_write_is_whole_or_absent(
    tmp_path: Path, frame: MakeFrame, after: int
) -> None:
    """A write that is cancelled at any await leaves a consistent log for the next start."""
    storage = SQLiteLogStorage(tmp_path)
    await storage.open(1)
    await storage.write(Write(1, HardState(Term(1), None), None, None, (frame(1, 4),)))
    write = Write(2, HardState(Term(2), None), None, LogIndex(3), (frame(3, 2, term=2),))
    task = asyncio.create_task(storage.write(write))
    for _ in range(after):
        await asyncio.sleep(0.0002)
    task.cancel()
    await asyncio.wait([task])
    if task.cancelled() and after:
        with pytest.raises(Failed):
            await storage.write(Write(3, None, None, None, (frame(5, term=2),)))
    await storage.close()
    again = SQLiteLogStorage(tmp_path)
    loaded = (await again.open(1)).loaded
    await again.close()
    assert [entry.term for one in loaded.frames for entry in one.entries()] in (
        [1, 1, 1, 1],
        [1, 1, 2, 2],
    )
    assert loaded.hard_state.term in {1, 2}
    assert loaded.hard_state.term >= loaded.frames[-1].term
