"""`CheckpointDecisionStore`: whether an epoch is committed. One cell for each, written once.

What for: the last step of two-phase commit. All have prepared; now either every sink commits, or
none does, whoever dies, sleeps or is cut off in between. So the outcome is an object that exists
before anybody acts on it: Commit and Abort are both written by create-if-absent, and the first one
counts.

Rules kept:

* Who wants an outcome, whether leader or participant, writes it and then does what the cell says,
  which may be the opposite.
* No cell means that nothing is decided. A participant that has waited long enough writes Abort; it
  never infers it, and neither from an error. A write whose outcome is unclear is read again.
* An epoch is committed at most once: its attempt 2 can only commit after attempt 1 was aborted.
* Cells go when all who took part have acknowledged them, and what they said stays in a low-water
  mark. A process that was frozen over this, and finds its cell free again, is told the mark's
  answer: a cell counts only if the mark, as seen within `write_seconds` of it, is below.
"""

from __future__ import annotations

import asyncio
import json
import re
import secrets
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Sequence
from contextlib import aclosing, suppress
from enum import StrEnum
from typing import NamedTuple, TypeVar

from conveyor_control.clock import SYSTEM_CLOCK, Clock
from conveyor_control.core.json_object import JsonObject
from conveyor_control.core.low_water_mark import LowWaterMark
from conveyor_control.errors import (
    DecisionError,
    StoreError,
    StoreUnavailable,
    UnknownOutcome,
    UnreadableObject,
)
from conveyor_control.members import UNASSIGNED, NodeId
from conveyor_control.store.base import ControlStore
from conveyor_control.store.numbered import NumberedObjects

T = TypeVar("T")

EPOCH_MAX = 10**16 - 1
ATTEMPT_MAX = 9_999
PRUNED_AT_ONCE = 1_000
"""How many cells one call of `prune_before` puts away."""
_AT_ONCE = 32
"""How many cells are read or written side by side."""
_PAUSE_SECONDS = 0.05
_PAUSE_SECONDS_MAX = 2.0


class Verdict(StrEnum):
    """What is decided on an epoch."""

    Commit = "Commit"
    Abort = "Abort"


class Decision(NamedTuple):
    """What a cell says, and who wrote it."""

    epoch: int
    verdict: Verdict
    attempt: int = 1
    """How often this epoch was begun, from 1."""
    checkpoint_id: int = 0
    assignment_version: int = 0
    token: int = 0
    """The fencing token under which the writer acted; 0 if it did not lead."""
    decided_by: NodeId = UNASSIGNED
    participants: tuple[NodeId, ...] = ()
    """Who has to know of it before the cell may go."""
    final: bool = False
    """Whether no later attempt of this epoch can commit, either."""
    reason: str = ""
    decided_at_ms: int = 0
    """The writer's wall clock, for people to read."""

    @property
    def committed(self) -> bool:
        """Whether the epoch is committed."""
        return self.verdict is Verdict.Commit

    def encode(self) -> bytes:
        """Return the cell's text; nodes are texts, as not every reader has 64 bits for a number."""
        nodes = {"decided_by": str(self.decided_by), "participants": [*map(str, self.participants)]}
        return json.dumps({**self._asdict(), **nodes}).encode()

    @classmethod
    def decode(cls, body: bytes, where: str) -> Decision:
        """Read a cell.

        Raises:
            UnreadableObject: it is none, or one of a newer release.
        """
        found = JsonObject(body, where)
        verdict = found.text("verdict")
        if verdict not in {*Verdict}:
            raise UnreadableObject(f"{where}: 'verdict' is {verdict!r:.40}, not Commit or Abort")
        return cls(
            found.integer("epoch"),
            Verdict(verdict),
            found.integer("attempt"),
            found.integer("checkpoint_id", 0),
            found.integer("assignment_version", 0),
            found.integer("token", 0),
            NodeId(found.integer("decided_by", 0)),
            tuple(map(NodeId, found.integers("participants"))),
            found.flag("final", False),
            found.text("reason", ""),
            found.integer("decided_at_ms", 0),
        )


class CheckpointDecisionStore:
    """The decisions of one checkpoint sequence, below `prefix` in a store."""

    def __init__(
        self,
        store: ControlStore,
        *,
        prefix: str = "checkpoint-decisions",
        clock: Clock = SYSTEM_CLOCK,
        patience: float = 30.0,
        keep_seconds: float = 600.0,
        write_seconds: float = 30.0,
    ) -> None:
        """Look at the decisions in `store`.

        A store that fails is asked again for `patience` seconds before a call raises. The store's
        lists may be behind by almost `keep_seconds`, as in `NumberedObjects`.
        """
        self._store = store
        self._clock = clock
        self._patience = patience
        self._keep_seconds = keep_seconds
        self._write_seconds = write_seconds
        self._cells = f"{prefix}/epochs/"
        self._cell_name = re.compile(re.escape(self._cells) + r"(\d{16})\.(\d{4})\.json")
        self._acknowledged = f"{prefix}/acknowledged/"
        self._acknowledged_name = re.compile(re.escape(self._acknowledged) + r"(\d{1,20})/(\d{16})")
        self._marks = NumberedObjects(
            store,
            f"{prefix}/low-water-mark",
            clock=clock,
            keep_seconds=keep_seconds,
            write_seconds=write_seconds,
            auto_prune=True,
        )
        self._mark = LowWaterMark()
        self._mark_number = 0
        self._mark_seen_at = float("-inf")
        self._closed_since = (0, 0.0)  # the mark's `closed`, and when this process saw it first

    # ------------------------------------------------------------------ decide and ask

    async def decide(self, wanted: Decision) -> Decision:
        """Write a decision unless there is one, and return the one in force. Do what it says.

        Raises:
            DecisionError: it is not known which is in force, ours or another. Hold what waits for
                it, and call this again with the same arguments.
            ValueError: the epoch or attempt is out of range.
        """
        key = self._key(wanted.epoch, wanted.attempt)
        if wanted.attempt > 1:
            wanted = await self._after_earlier_attempt(wanted)
        wanted = wanted._replace(decided_at_ms=wanted.decided_at_ms or self._clock.wall_ms())
        body = wanted.encode()
        while True:
            put_away = await self._put_away(wanted.epoch, wanted.attempt)
            if put_away is not None:
                return put_away
            created = await self._ask(f"write {key}", lambda: self._store.create(key, body))
            found = wanted if created else await self._read_cell(wanted.epoch, wanted.attempt)
            if found is not None and self._mark_is_fresh():
                return found

    async def read(self, epoch: int, attempt: int = 1) -> Decision | None:
        """Return what is decided, or None: nothing is, and either may come.

        Raises:
            DecisionError: the store does not tell. That is no Abort.
        """
        while True:
            put_away = await self._put_away(epoch, attempt)
            if put_away is not None:
                return put_away
            found = await self._read_cell(epoch, attempt)
            if self._mark_is_fresh():
                return found

    async def wait(
        self, epoch: int, attempt: int = 1, *, abort: Decision | None = None
    ) -> Decision:
        """Wait until it is decided, however long the store is away, and return the decision.

        With `abort` there is a limit, the store's `patience`: after it that decision is written,
        unless there is one by then.

        Raises:
            DecisionError.Json: the cell cannot be read by this release.
        """
        changed = self._store.watch(self._cells)
        deadline = self._clock.elapsed() + self._patience
        pause = _PAUSE_SECONDS
        while True:
            if changed is not None:
                changed.clear()
            with suppress(DecisionError.Io):
                found = await self.read(epoch, attempt)
                if found is None and abort is not None and self._clock.elapsed() >= deadline:
                    found = await self.decide(abort)
                if found is not None:
                    return found
            with suppress(TimeoutError):
                async with asyncio.timeout(pause):
                    await (changed or asyncio.Event()).wait()
            pause = min(pause * 2, _PAUSE_SECONDS_MAX)

    async def record_committed(self, epoch: int) -> bool:
        """Commit an epoch; True: this call did, False: it was committed before.

        Raises:
            DecisionError: it is not known, or somebody has aborted the epoch.
        """
        this_call = f"recorded by call {secrets.token_hex(8)}"
        wanted = Decision(epoch, Verdict.Commit, reason=this_call)
        found = await self.decide(wanted)
        if not found.committed:
            raise DecisionError(f"epoch {epoch} was aborted: {found.reason or 'no reason given'}")
        return found.reason == this_call

    async def is_committed(self, epoch: int) -> bool:
        """Whether the epoch's first attempt is committed. False may change; use `wait` to act."""
        found = await self.read(epoch)
        return found is not None and found.committed

    async def settle(self, first: int, before: int, by: Decision) -> Decision | None:
        """Abort whatever is undecided from epoch `first` on, and return the newest committed one.

        For a new leader: afterwards nobody can commit an epoch in this range that is not committed
        now, however late a predecessor wakes up. `by` says who does it, and why.

        Raises:
            DecisionError: it is not known; begin nothing, and call it again.
        """
        newest = None
        for start in range(first, before, _AT_ONCE):
            epochs = range(start, min(start + _AT_ONCE, before))
            for found in await asyncio.gather(*(self._end(epoch, by) for epoch in epochs)):
                newest = found if found.committed else newest
        return newest

    async def _end(self, epoch: int, by: Decision) -> Decision:
        """Return the attempt that was committed, or after which none can be."""
        attempt = 1
        while True:
            ended = by._replace(epoch=epoch, attempt=attempt, verdict=Verdict.Abort, final=True)
            found = await self.decide(ended)
            if found.committed or found.final:
                return found
            attempt += 1

    # ------------------------------------------------------------------ put away

    async def acknowledge(self, member: NodeId, through: int) -> None:
        """Say that a member has done what is decided up to an epoch, and has nothing open there.

        For a member that was removed for good, somebody else may say it.

        Raises:
            DecisionError: it may not be written; say it again.
        """
        self._key(through, 1)  # refuses what is out of range
        said = f"{self._acknowledged}{member}/"
        key = f"{said}{through:016}"
        await self._ask(f"write {key}", lambda: self._store.create(key, b""))
        with suppress(StoreError):  # Older ones are no harm.
            await self._store.delete([old for old in await self._store.list(said) if old < key])

    async def prune_before(self, before: int, members: Collection[NodeId] = ()) -> int:
        """Put decisions below an epoch away, and return how many cells have gone.

        Only those go that all participants, and `members`, have acknowledged, and not before the
        store's lists are surely up to date: call it now and then.

        Raises:
            DecisionError: the store does not answer; what is left is taken next time.
        """
        try:
            await self._look_at_mark()
            if self._mark.closed > self._mark.resolved:
                return await self._resolve()
            await self._close(min(before, EPOCH_MAX), members)
        except StoreError as error:
            raise DecisionError.Io(f"no decisions were put away: {error}") from error
        return 0

    async def _close(self, before: int, members: Collection[NodeId]) -> None:
        """Take no new decision on epochs that all have acknowledged."""
        acknowledged = await self._acknowledgements()
        before = min([before, *(acknowledged.get(member, -1) + 1 for member in members)])
        # What lies below the mark was written too late, and nobody has to know of it.
        listed = [c for c in await self._listed_cells(before) if c[0] >= self._mark.closed]
        if len(listed) > PRUNED_AT_ONCE:
            before = listed[PRUNED_AT_ONCE][0]
        commits: list[tuple[int, int]] = []
        async with aclosing(self._read_cells(listed[:PRUNED_AT_ONCE])) as cells:
            async for key, cell in cells:
                if any(acknowledged.get(member, -1) < key[0] for member in cell.participants):
                    before = min(before, key[0])
                    break
                if cell.committed:
                    commits.append(key)
        if before > self._mark.closed:
            commits = [(epoch, attempt) for epoch, attempt in commits if epoch < before]
            await self._raise_mark(self._mark.close(before, commits))

    async def _resolve(self) -> int:
        """Write down the final answers, once no list can lack a cell that was there at closing."""
        closed, since = self._closed_since
        if self._clock.elapsed() - since < self._keep_seconds:
            return 0
        listed = await self._listed_cells(closed)
        commits = [key async for key, cell in self._read_cells(listed) if cell.committed]
        if not await self._raise_mark(self._mark.resolve(commits)):
            return 0
        await self._store.delete([self._key(epoch, attempt) for epoch, attempt in listed])
        return len(listed)

    async def _raise_mark(self, mark: LowWaterMark) -> bool:
        body = mark.encode(secrets.token_hex(8))
        taken = await self._marks.append(self._mark_number, body)
        await self._look_at_mark()
        return taken is None

    async def _acknowledgements(self) -> dict[NodeId, int]:
        names = map(self._acknowledged_name.fullmatch, await self._store.list(self._acknowledged))
        pairs = sorted((NodeId(int(name[1])), int(name[2])) for name in names if name)
        return dict(pairs)  # the last, and so the highest, of each

    async def _listed_cells(self, before: int) -> list[tuple[int, int]]:
        names = map(self._cell_name.fullmatch, await self._store.list(self._cells))
        cells = ((int(name[1]), int(name[2])) for name in names if name)
        return sorted(cell for cell in cells if cell[0] < before)

    # ------------------------------------------------------------------ single steps

    async def _after_earlier_attempt(self, wanted: Decision) -> Decision:
        """End the attempt before; if it was committed, this one can only be aborted."""
        reason = f"attempt {wanted.attempt} has begun"
        ended = wanted._replace(attempt=wanted.attempt - 1, verdict=Verdict.Abort, reason=reason)
        earlier = await self.decide(ended._replace(final=False))
        if not earlier.committed and not earlier.final:
            return wanted
        reason = f"attempt {earlier.attempt} was the last one: {earlier.verdict}"
        return wanted._replace(verdict=Verdict.Abort, reason=reason, final=True)

    async def _put_away(self, epoch: int, attempt: int) -> Decision | None:
        """Return what the low-water mark says; None if the epoch is not below it."""
        if not self._mark_is_fresh():
            await self._ask("read the low-water mark", self._look_at_mark)
        mark = self._mark
        if epoch >= mark.closed:
            return None
        if epoch < mark.known_from:
            raise DecisionError(
                f"epoch {epoch} is so old that nobody knows what was decided; the oldest answer is"
                f" that on epoch {mark.known_from}. Restore from a newer one"
            )
        committed = mark.committed_attempt(epoch)
        if committed is None and epoch >= mark.resolved:
            found = await self._read_cell(epoch, attempt)
            if found is not None and not found.committed:
                return found
            raise DecisionError.Io(
                f"epoch {epoch} is being put away, and it is not yet known whether it was decided"
                f" before; ask again in {self._keep_seconds:.0f} s"
            )
        verdict = Verdict.Commit if committed == attempt else Verdict.Abort
        return Decision(epoch, verdict, attempt, final=True, reason="from the low-water mark")

    async def _look_at_mark(self) -> None:
        began = self._clock.elapsed()
        newest = await self._marks.newest()
        if newest is not None and newest.number != self._mark_number:
            self._mark = LowWaterMark.decode(newest.body, self._marks.key(newest.number))
            self._mark_number = newest.number
        self._mark_seen_at = began
        if self._closed_since[0] != self._mark.closed:
            self._closed_since = (self._mark.closed, self._clock.elapsed())

    def _mark_is_fresh(self) -> bool:
        return self._clock.elapsed() - self._mark_seen_at < self._write_seconds

    async def _read_cell(self, epoch: int, attempt: int) -> Decision | None:
        key = self._key(epoch, attempt)
        body = await self._ask(f"read {key}", lambda: self._store.read(key))
        try:
            return None if body is None else Decision.decode(body, key)
        except UnreadableObject as error:
            raise DecisionError.Json(f"{error}; let a newer release read it") from error

    async def _read_cells(
        self, keys: Sequence[tuple[int, int]]
    ) -> AsyncGenerator[tuple[tuple[int, int], Decision]]:
        """Yield the decisions that are there, in the order of their epochs and attempts."""
        for start in range(0, len(keys), _AT_ONCE):
            some = keys[start : start + _AT_ONCE]
            cells = await asyncio.gather(*(self._read_cell(*key) for key in some))
            for key, cell in zip(some, cells, strict=True):
                if cell is not None:
                    yield key, cell

    async def _ask(self, what: str, call: Callable[[], Awaitable[T]]) -> T:
        """Ask the store until it answers, for `patience` seconds."""
        deadline = self._clock.elapsed() + self._patience
        pause = _PAUSE_SECONDS
        while True:
            try:
                return await call()
            except UnreadableObject as error:
                raise DecisionError.Json(str(error)) from error
            except (StoreUnavailable, UnknownOutcome) as error:
                if self._clock.elapsed() + pause > deadline:
                    raise DecisionError.Io(f"could not {what}; ask again later: {error}") from error
            await asyncio.sleep(pause)
            pause = min(pause * 2, _PAUSE_SECONDS_MAX)

    def _key(self, epoch: int, attempt: int) -> str:
        if not (0 <= epoch <= EPOCH_MAX and 1 <= attempt <= ATTEMPT_MAX):
            raise ValueError(
                f"epochs go from 0 to {EPOCH_MAX} and attempts from 1 to {ATTEMPT_MAX},"
                f" not {epoch}, {attempt}"
            )
        return f"{self._cells}{epoch:016}.{attempt:04}.json"
