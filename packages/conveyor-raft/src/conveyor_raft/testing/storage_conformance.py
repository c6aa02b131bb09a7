"""Conformance checks for `LogStorage` implementations.

```python
@pytest.mark.parametrize("check", STORAGE_CHECKS, ids=lambda check: check.__name__)
async def test_conformance(check, tmp_path):
    await check(lambda name: MyStorage(tmp_path / name))
```

Each check takes a function that returns the storage at a named location. The same name must give
the same data, as after a restart, and different names must be independent. For an in-memory
storage, return the same object for the same name. The checks close and reopen storages to simulate
restarts.

These checks cannot show that a write is durable when it returns. See `conveyor_raft.testing.crash`
for that.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable
from typing import BinaryIO

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.loading import LoadedState
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.core.output import Write
from conveyor_raft.core.types import (
    ClusterId,
    EntryKind,
    HardState,
    LogIndex,
    Member,
    NodeId,
    Term,
)
from conveyor_raft.errors import Corrupt, Failed, Locked, WrongIdentity
from conveyor_raft.storage.base import LogStorage, Stored
from conveyor_raft.testing.expectations import expect, refusing

Place = Callable[[str], LogStorage]
"""Returns the storage at the named location."""
StorageCheck = Callable[[Place], Awaitable[None]]

_CLUSTER = ClusterId(b"c" * 32)
_MEMBERS = Membership((Member(NodeId(1), "n1:1", "c1:1"), Member(NodeId(2), "n2:1")))


async def a_new_storage_is_empty_and_draws_an_incarnation(place: Place) -> None:
    """Check that a new storage is empty and has a unique, stable incarnation."""
    storage = place("new")
    stored = await storage.open(1)
    expect((stored.cluster_id, stored.loaded), (None, LoadedState()), "a new storage holds")
    expect(len(stored.incarnation), 16, "the bytes of an incarnation")
    storage, again = await _reopened(storage, place, "new")
    expect(again.incarnation, stored.incarnation, "the incarnation after a restart")
    await storage.close()
    other = place("another")
    drawn = (await other.open(1)).incarnation
    expect(drawn == stored.incarnation, False, "whether two storages share an incarnation")
    await other.close()


async def the_first_state_is_kept_with_the_cluster(place: Place) -> None:
    """Check that `form` stores the cluster ID, the vote and the first entry."""
    storage = place("formed")
    await storage.open(1)
    first = LoadedState(HardState(Term(1), None), None, (_frame(1),))
    await storage.form(_CLUSTER, first)
    storage, stored = await _reopened(storage, place, "formed")
    expect((stored.cluster_id, stored.loaded), (_CLUSTER, first), "the first state")
    await storage.close()


async def frames_and_votes_are_read_back(place: Place) -> None:
    """Check that written frames and votes survive a restart, in order."""
    storage = place("log")
    await storage.open(1)
    vote = HardState(Term(3), NodeId(2))
    await storage.write(Write(1, vote, None, None, (_frame(1, 3),)))
    await storage.write(_append(_frame(4), _frame(5, 2, term=2)))
    storage, stored = await _reopened(storage, place, "log")
    expect(stored.loaded.hard_state, vote, "term and vote")
    frames = (_frame(1, 3), _frame(4), _frame(5, 2, term=2))
    expect(stored.loaded.frames, frames, "the frames")
    await storage.write(_append(_frame(7, term=2)))
    storage, stored = await _reopened(storage, place, "log")
    expect(stored.loaded.frames, (*frames, _frame(7, term=2)), "the frames and one more")
    await storage.close()


async def a_vote_alone_is_kept(place: Place) -> None:
    """Check that a later vote replaces an earlier one and leaves the log unchanged."""
    storage = place("vote")
    await storage.open(1)
    await storage.write(_append(_frame(1)))
    for term in (4, 5):
        vote = HardState(Term(term), NodeId(term))
        await storage.write(Write(term, vote, None, None, ()))
    storage, stored = await _reopened(storage, place, "vote")
    expect(stored.loaded.hard_state, HardState(Term(5), NodeId(5)), "the last vote")
    expect(stored.loaded.frames, (_frame(1),), "the log beside it")
    await storage.close()


async def a_cut_replaces_exactly_what_it_names(place: Place) -> None:
    """Check that truncation is exact, even inside a frame or a row."""
    for cut in range(1, 9):
        name = f"cut-{cut}"
        storage = place(name)
        await storage.open(1)
        await storage.write(_append(_frame(1, 2), _frame(3, 3)))
        await storage.write(_append(_frame(6, 2)))
        await storage.maintain(idle=True)
        storage, stored = await _reopened(storage, place, name)
        before = _entries(stored)
        await storage.write(_append(_frame(cut, 2, term=9, text="new"), cut=cut))
        storage, stored = await _reopened(storage, place, name)
        new = [(index, 9, f"new {index}".encode()) for index in (cut, cut + 1)]
        expect(_entries(stored), before[: cut - 1] + new, f"the log after truncation at {cut}")
        await storage.write(_append(_frame(cut + 2, term=9)))
        storage, stored = await _reopened(storage, place, name)
        expect(len(_entries(stored)), cut + 2, "entries after one more")
        await storage.close()


async def compaction_forgets_only_what_it_may(place: Place) -> None:
    """Check that compaction keeps every entry after the given index."""
    storage = place("compact")
    await storage.open(1)
    for index in range(1, 6):
        await storage.write(_append(_frame(index)))
    meta = _meta(4, 1)
    await storage.snapshots.put(meta, b"state")
    await storage.write(_append(snapshot=meta))
    storage, _ = await _reopened(storage, place, "compact")
    await storage.compact(LogIndex(3))
    storage, stored = await _reopened(storage, place, "compact")
    expect(stored.loaded.snapshot, meta, "the snapshot")
    expect(
        [entry[0] for entry in _entries(stored)][-2:],
        [4, 5],
        "the entries that compaction must keep",
    )
    await storage.write(_append(_frame(6)))
    storage, stored = await _reopened(storage, place, "compact")
    expect([entry[0] for entry in _entries(stored)][-3:], [4, 5, 6], "the log and one more")
    await storage.close()


async def a_snapshot_drops_a_log_that_ends_before_or_disagrees(place: Place) -> None:
    """Check that the log survives a snapshot only if it contains its last entry."""
    for index, term, left in ((9, 2, 0), (2, 7, 0), (2, 1, 3), (5, 1, 3)):
        name = f"snapshot-{index}-{term}"
        storage = place(name)
        await storage.open(1)
        await storage.write(_append(_frame(1, 2), _frame(3), _frame(4, 2)))
        meta = _meta(index, term)
        await storage.snapshots.put(meta, b"state")
        await storage.write(_append(snapshot=meta))
        storage, stored = await _reopened(storage, place, name)
        expect(stored.loaded.snapshot, meta, "the snapshot")
        expect(len(stored.loaded.frames), left, f"frames beside a snapshot at {index}, {term}")
        expect(await _content(storage, meta), b"state", "the snapshot's bytes")
        await storage.write(_append(_frame(6 if left else index + 1, term=7)))
        storage, stored = await _reopened(storage, place, name)
        expect(len(stored.loaded.frames), left + 1, "frames after one more")
        await storage.close()


async def an_older_snapshot_never_replaces_a_newer(place: Place) -> None:
    """Check that the newest snapshot wins, even if an older one is stored later."""
    storage = place("newest")
    await storage.open(1)
    new, old = _meta(9, 2), _meta(5, 1)
    for meta in (new, old):
        await storage.snapshots.put(meta, b"state")
        await storage.write(_append(snapshot=meta))
    storage, stored = await _reopened(storage, place, "newest")
    expect(stored.loaded.snapshot, new, "the current snapshot")
    await storage.close()


async def a_snapshot_may_be_written_by_its_machine(place: Place) -> None:
    """Check that a snapshot can be streamed and that a failed writer leaves nothing."""
    storage = place("written")
    await storage.open(1)
    meta = _meta(5, 1)

    def half(file: BinaryIO) -> None:
        file.write(b"half of it")
        raise ValueError("a mistake of the machine")

    def all_of_it(file: BinaryIO) -> None:
        for number in range(1000):
            file.write(number.to_bytes(8, "little"))

    with refusing(Failed, ValueError, what="a snapshot whose machine fails"):
        await storage.snapshots.put(meta, half)
    with refusing(Corrupt, what="opening half a snapshot"):
        await storage.snapshots.open(meta)
    await storage.snapshots.put(meta, all_of_it)
    data = b"".join(number.to_bytes(8, "little") for number in range(1000))
    expect(await _content(storage, meta), data, "the snapshot's bytes")
    await storage.close()


async def a_snapshot_may_arrive_in_pieces(place: Place) -> None:
    """Check that adopting a spool creates a snapshot and that pruning removes it."""
    storage = place("pieces")
    await storage.open(1)
    meta = _meta(5, 1)
    kept, unwanted = storage.snapshots.spool(), storage.snapshots.spool()
    for piece in (b"one ", b"two ", b"three"):
        kept.append(piece)
        unwanted.append(piece)
    unwanted.discard()
    await storage.snapshots.adopt(meta, kept)
    expect(await _content(storage, meta), b"one two three", "the adopted bytes")
    await storage.snapshots.prune(_meta(6, 1))
    with refusing(Corrupt, what="opening a snapshot that was pruned"):
        await storage.snapshots.open(meta)
    await storage.close()


async def a_snapshot_that_is_there_stays(place: Place) -> None:
    """Check that storing the same snapshot again is harmless."""
    storage = place("again")
    await storage.open(1)
    meta = _meta(5, 1)
    await storage.snapshots.put(meta, b"state")
    await storage.snapshots.put(meta, b"state")
    pieces = storage.snapshots.spool()
    pieces.append(b"state")
    await storage.snapshots.adopt(meta, pieces)
    expect(await _content(storage, meta), b"state", "the bytes")
    await storage.close()


async def pruning_keeps_the_named_snapshot(place: Place) -> None:
    """Check that pruning removes only the snapshots older than the given one."""
    storage = place("pruned")
    await storage.open(1)
    metas = [_meta(index, 1) for index in (3, 5, 7)]
    for meta in metas:
        await storage.snapshots.put(meta, str(meta.index).encode())
    await storage.snapshots.prune(metas[1])
    expect(await _content(storage, metas[1]), b"5", "the named snapshot")
    expect(await _content(storage, metas[2]), b"7", "a newer snapshot")
    with refusing(Corrupt, what="opening an older snapshot"):
        await storage.snapshots.open(metas[0])
    await storage.close()


async def trusting_what_was_never_suspect_changes_nothing(place: Place) -> None:
    """Check that `trust` on an intact storage changes nothing."""
    storage = place("trusted")
    await storage.open(1)
    vote = HardState(Term(3), NodeId(2))
    await storage.write(Write(1, vote, None, None, (_frame(1),)))
    storage, before = await _reopened(storage, place, "trusted")
    await storage.trust()
    storage, after = await _reopened(storage, place, "trusted")
    expect(after.loaded, before.loaded, "the stored state")
    expect(after.loaded.suspect, False, "whether it is suspect")
    await storage.close()


async def a_second_opener_is_refused(place: Place) -> None:
    """Check that only one node can open a storage at a time."""
    storage = place("locked")
    await storage.open(1)
    with refusing(Locked, what="opening what is open"):
        await place("locked").open(1)
    storage, _ = await _reopened(storage, place, "locked")
    await storage.close()


async def another_nodes_storage_is_refused(place: Place) -> None:
    """Check that only the node that created a storage can open it."""
    storage = place("mine")
    await storage.open(1)
    await storage.close()
    with refusing(WrongIdentity, what="opening another node's storage"):
        await place("mine").open(2)
    storage = place("mine")
    await storage.open(1)
    await storage.close()


async def closing_twice_is_fine(place: Place) -> None:
    """Check that `close` is idempotent and works on an unopened storage."""
    await place("never").close()
    storage = place("closed")
    await storage.open(1)
    await storage.close()
    await storage.close()


STORAGE_CHECKS: tuple[StorageCheck, ...] = (
    a_new_storage_is_empty_and_draws_an_incarnation,
    the_first_state_is_kept_with_the_cluster,
    frames_and_votes_are_read_back,
    a_vote_alone_is_kept,
    a_cut_replaces_exactly_what_it_names,
    compaction_forgets_only_what_it_may,
    a_snapshot_drops_a_log_that_ends_before_or_disagrees,
    an_older_snapshot_never_replaces_a_newer,
    a_snapshot_may_be_written_by_its_machine,
    a_snapshot_may_arrive_in_pieces,
    a_snapshot_that_is_there_stays,
    pruning_keeps_the_named_snapshot,
    trusting_what_was_never_suspect_changes_nothing,
    a_second_opener_is_refused,
    another_nodes_storage_is_refused,
    closing_twice_is_fine,
)


def _frame(first: int, count: int = 1, term: int = 1, text: str = "entry") -> Frame:
    payloads = [f"{text} {first + n}".encode() for n in range(count)]
    return Frame.build(LogIndex(first), Term(term), 1000 + first, EntryKind.COMMAND, payloads)


def _append(*frames: Frame, cut: int | None = None, snapshot: SnapshotMeta | None = None) -> Write:
    return Write(1, None, snapshot, None if cut is None else LogIndex(cut), frames)


def _meta(index: int, term: int) -> SnapshotMeta:
    return SnapshotMeta(LogIndex(index), Term(term), 5, _MEMBERS)


def _entries(stored: Stored) -> list[tuple[int, int, bytes]]:
    return [
        (entry.index, entry.term, entry.payload)
        for frame in stored.loaded.frames
        for entry in frame.entries()
    ]


async def _reopened(storage: LogStorage, place: Place, name: str) -> tuple[LogStorage, Stored]:
    await storage.close()
    storage = place(name)
    return storage, await storage.open(1)


async def _content(storage: LogStorage, meta: SnapshotMeta) -> bytes:
    with await storage.snapshots.open(meta) as snapshot:
        data = snapshot.file.read()
    expect(
        (snapshot.size, snapshot.digest), (len(data), hashlib.sha256(data).digest()), "size, hash"
    )
    return data
