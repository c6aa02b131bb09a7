"""Generates a sequence of storage operations and the expected state after each.

A crash check needs to know what was acknowledged. A seed determines steps in an order that a Raft
node could produce: votes, frames of all sizes, truncation of uncommitted entries, local and
installed snapshots, compaction, maintenance and restarts.
"""

from __future__ import annotations

import random
import zlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.loading import first_state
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
from conveyor_raft.storage.base import LogStorage, Stored

NODE = 1
CLUSTER = ClusterId(b"c" * 32)
MEMBERS = Membership(tuple(Member(NodeId(n), f"n{n}:1") for n in (1, 2, 3)))


_NOTHING = HardState(Term(0), None)


@dataclass(frozen=True, slots=True)
class State:
    """The expected state. `entries` maps an index to its term and payload CRC.

    Entries at or below the snapshot's index are optional.
    """

    cluster_id: ClusterId | None = None
    hard_state: HardState = _NOTHING
    snapshot: SnapshotMeta | None = None
    entries: dict[int, tuple[int, int]] = field(default_factory=dict)

    @property
    def last_index(self) -> int:
        """The end of the log."""
        return max(self.entries, default=0 if self.snapshot is None else self.snapshot.index)


Act = Callable[[LogStorage], Awaitable[object]]


@dataclass(frozen=True, slots=True)
class Step:
    """One step: `act` operates on the storage, and `restarts` reopens it afterward."""

    name: str
    state: State
    act: Act
    restarts: bool = False


def state_of(stored: Stored) -> State:
    """Return the state that a storage reports when it is opened."""
    loaded = stored.loaded
    return State(stored.cluster_id, loaded.hard_state, loaded.snapshot, _entries(loaded.frames))


def make_plan(seed: int, length: int) -> list[Step]:
    """Return a plan with the given number of steps."""
    return list(_Planner(random.Random(seed)).steps(length))


class _Planner:
    def __init__(self, chance: random.Random) -> None:
        self._chance = chance
        self._state = State()
        self._committed = 1
        self._clock = 1000

    def steps(self, length: int) -> list[Step]:
        """Return the step that forms the cluster, followed by random steps."""
        steps = [self._found()]
        kinds = [
            (self._append, 12),
            (self._vote, 3),
            (self._replace, 3),
            (self._snapshot, 2),
            (self._install, 1),
            (self._compact, 2),
            (self._maintain, 4),
            (self._restart, 1),
        ]
        makers = [maker for maker, weight in kinds for _ in range(weight)]
        while len(steps) < length:
            step = self._chance.choice(makers)()
            if step is not None:
                steps.append(step)
                self._state = step.state
        return steps

    def _found(self) -> Step:
        first = first_state(MEMBERS)
        self._state = State(CLUSTER, first.hard_state, None, _entries(first.frames))
        return Step("form", self._state, lambda storage: storage.form(CLUSTER, first))

    def _append(self) -> Step:
        return self._write("append", *self._frames(self._state.last_index + 1))

    def _vote(self) -> Step:
        term = Term(self._state.hard_state.term + self._chance.randint(0, 2))
        free = self._state.hard_state.voted_for is None or term > self._state.hard_state.term
        voted = NodeId(self._chance.randint(1, 3)) if free else self._state.hard_state.voted_for
        frames = self._frames(self._state.last_index + 1) if self._chance.random() < 0.3 else []
        return self._write("vote", *frames, hard_state=HardState(term, voted))

    def _replace(self) -> Step | None:
        """Replace uncommitted entries with those of another leader."""
        last = self._state.last_index
        if last <= self._committed + 1 or last not in self._state.entries:
            return None
        cut = LogIndex(self._chance.randint(self._committed + 1, last))
        hard_state = HardState(Term(self._state.hard_state.term + 1), None)
        self._state = replace(self._state, hard_state=hard_state)
        frames = self._frames(cut) if self._chance.random() < 0.8 else []
        return self._write("replace", *frames, hard_state=hard_state, cut=cut)

    def _snapshot(self) -> Step | None:
        state = self._state
        oldest = 0 if state.snapshot is None else state.snapshot.index
        if state.last_index <= oldest + 2 or state.last_index not in state.entries:
            return None
        index = self._chance.randint(oldest + 1, state.last_index)
        self._committed = max(self._committed, index)
        return self._keep("snapshot", index, state.entries[index][0])

    def _install(self) -> Step:
        index = self._state.last_index + self._chance.randint(1, 50)
        self._committed = index
        self._state = replace(self._state, entries={})
        return self._keep("install", index, self._state.hard_state.term)

    def _keep(self, name: str, index: int, term: int) -> Step:
        meta = SnapshotMeta(LogIndex(index), Term(term), self._clock, MEMBERS)
        data = self._chance.randbytes(self._chance.choice([0, 100, 3000, 20_000]))

        async def act(storage: LogStorage) -> None:
            await storage.snapshots.put(meta, data)
            await storage.write(Write(0, None, meta, None, ()))
            await storage.snapshots.prune(meta)

        return Step(name, replace(self._state, snapshot=meta), act)

    def _compact(self) -> Step | None:
        snapshot = self._state.snapshot
        if snapshot is None:
            return None

        async def act(storage: LogStorage) -> None:
            while await storage.compact(snapshot.index):
                pass

        entries = {i: entry for i, entry in self._state.entries.items() if i > snapshot.index}
        return Step("compact", replace(self._state, entries=entries), act)

    def _maintain(self) -> Step:
        idle = self._chance.random() < 0.6
        return Step("maintain", self._state, lambda storage: storage.maintain(idle=idle))

    def _restart(self) -> Step:
        return Step("restart", self._state, lambda storage: storage.close(), restarts=True)

    def _write(
        self,
        name: str,
        *frames: Frame,
        hard_state: HardState | None = None,
        cut: LogIndex | None = None,
    ) -> Step:
        state = self._state
        entries = {i: entry for i, entry in state.entries.items() if cut is None or i < cut}
        state = replace(
            state,
            hard_state=hard_state or state.hard_state,
            entries=entries | _entries(frames),
        )
        write = Write(0, hard_state, None, cut, frames)
        return Step(name, state, lambda storage: storage.write(write))

    def _frames(self, first: int) -> list[Frame]:
        frames = []
        for _ in range(self._chance.choice([1, 1, 1, 2, 3])):
            count = self._chance.choice([1, 1, 2, 10, 60])
            size = self._chance.choice([0, 20, 200, 200, 4000 if count < 10 else 300])
            self._clock += 1
            payloads = [self._chance.randbytes(size) for _ in range(count)]
            term = Term(max(1, self._state.hard_state.term))
            kind = EntryKind.COMMAND
            frames.append(Frame.build(LogIndex(first), term, self._clock, kind, payloads))
            first += count
        return frames


def _entries(frames: object) -> dict[int, tuple[int, int]]:
    assert isinstance(frames, list | tuple)
    return {
        entry.index: (entry.term, zlib.crc32(entry.payload))
        for frame in frames
        for entry in frame.entries()
    }


NEW = State()
"""The state of an empty storage."""
