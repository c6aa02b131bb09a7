"""Write-once commit decisions for checkpoint epochs.

This is the decision step of two-phase commit. Once all participants have prepared, either every
sink commits or none does, regardless of crashes, pauses and partitions. The outcome is therefore
stored in an object (a *cell*) before any node acts on it. Both Commit and Abort are written with
create-if-absent, and the first write wins.

Invariants:

- A leader or participant that wants an outcome writes it, and then obeys the stored decision, which
  may be the opposite.
- A missing cell means undecided. A participant that times out writes Abort; it never infers Abort
  from a timeout or an error. After a write with an unknown outcome, the cell is read back.
- An epoch is committed at most once: attempt 2 can commit only after attempt 1 was aborted.
- Cells are pruned after all participants have acknowledged them, and their verdicts are summarised
  in a low-water mark. A process that was frozen during pruning and finds its cell missing gets the
  verdict from the mark. A cell is valid only if the mark, read within `write_seconds` of it, is
  below its epoch.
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
from conveyor_sdk.process.backoff import Backoff

T = TypeVar("T")

EPOCH_MAX = 10**16 - 1
ATTEMPT_MAX = 9_999
PRUNED_AT_ONCE = 1_000
"""The maximum number of cells that one call of `prune_before` prunes."""
_AT_ONCE = 32
"""The number of cells that are read or written concurrently."""
_PAUSE_SECONDS = 0.05
_PAUSE_SECONDS_MAX = 2.0


class Verdict(StrEnum):
    """The outcome of an epoch: Commit or Abort."""

    Commit = "Commit"
    Abort = "Abort"


class Decision(NamedTuple):
    """The verdict on one attempt of an epoch, and the node that wrote it."""

    epoch: int
    verdict: Verdict
    attempt: int = 1
    """The attempt number, starting at 1."""
    checkpoint_id: int = 0
    assignment_version: int = 0
    token: int = 0
    """The writer's fencing token, or 0 if the writer was not the leader."""
    decided_by: NodeId = UNASSIGNED
    participants: tuple[NodeId, ...] = ()
    """The nodes that must acknowledge the decision before it can be pruned."""
    final: bool = False
    """Whether later attempts of this epoch are also prevented from committing."""
    reason: str = ""
    decided_at_ms: int = 0
    """The writer's wall-clock time, for information only."""

    @property
    def committed(self) -> bool:
        """Whether the epoch is committed."""
        return self.verdict is Verdict.Commit

    def encode(self) -> bytes:
        """Serialise to JSON. Node IDs are strings, since some parsers lack 64-bit integers."""
        nodes = {"decided_by": str(self.decided_by), "participants": [*map(str, self.participants)]}
        return json.dumps({**self._asdict(), **nodes}).encode()

    @classmethod
    def decode(cls, body: bytes, where: str) -> Decision:
        """Parse a stored decision. `where` names it in error messages.

        Raises:
            UnreadableObject: The object is damaged or was written by a newer release.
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
    """Stores one write-once Commit or Abort decision per epoch and attempt.

    The first decision written for an attempt wins. Always act on the decision that `decide`
    returns, not on the one you proposed.

    ```python
    decisions = CheckpointDecisionStore(store)
    decision = await decisions.decide(Decision(epoch, Verdict.Commit))
    if decision.committed:
        ...
    ```
    """

    def __init__(
        self,
        store: ControlStore,
        *,
        prefix: str = "checkpoint-decisions",
        clock: Clock = SYSTEM_CLOCK,
        timeout: float | None = None,
        keep_seconds: float = 600.0,
        write_seconds: float = 30.0,
        patience: float = 30.0,
    ) -> None:
        """Open the decisions under `prefix` in `store`.

        Args:
            store: The store that holds the decisions.
            prefix: The key prefix of this checkpoint sequence.
            clock: The clock for timeouts.
            timeout: Seconds for which a failing store is retried before a call raises, and for
                which `wait` waits before it writes `abort`. The default is 30.
            keep_seconds: The store's listings must lag by less than this, as in `NumberedObjects`.
            write_seconds: How long a reading of the low-water mark stays valid.
            patience: The former name of `timeout`, used if that is None.
        """
        self._store = store
        self._clock = clock
        self._timeout = patience if timeout is None else timeout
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
        self._closed_since = (0, 0.0)  # The mark's `closed` and when it was first seen.

    # Deciding and reading

    async def decide(self, wanted: Decision) -> Decision:
        """Write a decision unless one exists, and return the decision that is in effect.

        Raises:
            DecisionError: The outcome is unknown. Neither commit nor abort; retry with the same
                arguments.
            ValueError: The epoch or attempt is out of range.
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
        """Return the decision, or None if the attempt is still undecided.

        Raises:
            DecisionError: The decision could not be read. This does not mean Abort.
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
        """Wait for a decision and return it, retrying through store outages.

        If `abort` is given and there is no decision after `timeout` seconds, `abort` is proposed.

        Raises:
            DecisionError.Json: This release cannot read the decision.
        """
        changed = self._store.watch(self._cells)
        deadline = self._clock.elapsed() + self._timeout
        backoff = Backoff(_PAUSE_SECONDS, _PAUSE_SECONDS_MAX)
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
                async with asyncio.timeout(backoff.delay()):
                    await (changed or asyncio.Event()).wait()

    async def record_committed(self, epoch: int) -> bool:
        """Commit an epoch. Return True if this call committed it, False if it already was.

        Raises:
            DecisionError: The epoch was aborted, or the outcome is unknown.
        """
        this_call = f"recorded by call {secrets.token_hex(8)}"
        wanted = Decision(epoch, Verdict.Commit, reason=this_call)
        found = await self.decide(wanted)
        if not found.committed:
            raise DecisionError(f"epoch {epoch} was aborted: {found.reason or 'no reason given'}")
        return found.reason == this_call

    async def is_committed(self, epoch: int) -> bool:
        """Return whether the epoch's first attempt is committed.

        False can mean undecided, so use `wait` if you need to act on the result.
        """
        found = await self.read(epoch)
        return found is not None and found.committed

    async def settle(self, first: int, before: int, by: Decision) -> Decision | None:
        """Abort the undecided epochs in `range(first, before)`; return the newest commit.

        A new leader calls this. Afterwards no further epoch in the range can be committed, even by
        a predecessor that resumes much later. `by` supplies the writer and reason of the aborts.

        Raises:
            DecisionError: The outcome is unknown. Retry before starting any new epoch.
        """
        newest = None
        for start in range(first, before, _AT_ONCE):
            epochs = range(start, min(start + _AT_ONCE, before))
            for found in await asyncio.gather(*(self._end(epoch, by) for epoch in epochs)):
                newest = found if found.committed else newest
        return newest

    async def _end(self, epoch: int, by: Decision) -> Decision:
        """Return the committed attempt of an epoch, or its final abort."""
        attempt = 1
        while True:
            ended = by._replace(epoch=epoch, attempt=attempt, verdict=Verdict.Abort, final=True)
            found = await self.decide(ended)
            if found.committed or found.final:
                return found
            attempt += 1

    # Pruning

    async def acknowledge(self, member: NodeId, through: int) -> None:
        """Record that a member has carried out all decisions up to epoch `through`.

        Another node may acknowledge on behalf of a member that was permanently removed.

        Raises:
            DecisionError: The acknowledgement may not have been written. Retry the call.
        """
        self._key(through, 1)  # Raises if the epoch is out of range.
        said = f"{self._acknowledged}{member}/"
        key = f"{said}{through:016}"
        await self._ask(f"write {key}", lambda: self._store.create(key, b""))
        with suppress(StoreError):  # Leftover older acknowledgements are harmless.
            await self._store.delete([old for old in await self._store.list(said) if old < key])

    async def prune_before(self, before: int, members: Collection[NodeId] = ()) -> int:
        """Prune the decisions below an epoch, and return how many were deleted.

        A decision is pruned only after its participants and `members` have acknowledged it.
        Deletion happens in a later call, once the store's listings are certain to be current, so
        call this periodically.

        Raises:
            DecisionError: The store is unavailable. The next call prunes the rest.
        """
        try:
            await self._look_at_mark()
            if self._mark.closed > self._mark.resolved:
                return await self._resolve()
            await self._close(min(before, EPOCH_MAX), members)
        except StoreError as error:
            raise DecisionError.Io(f"cannot prune decisions: {error}") from error
        return 0

    async def _close(self, before: int, members: Collection[NodeId]) -> None:
        """Close the epochs that all members have acknowledged to new decisions."""
        acknowledged = await self._acknowledgements()
        before = min([before, *(acknowledged.get(member, -1) + 1 for member in members)])
        # A cell below the mark was written too late and has no effect.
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
        """Record the final verdicts, once listings include every cell written before closing."""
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
        return dict(pairs)  # Sorting leaves each member's highest epoch.

    async def _listed_cells(self, before: int) -> list[tuple[int, int]]:
        names = map(self._cell_name.fullmatch, await self._store.list(self._cells))
        cells = ((int(name[1]), int(name[2])) for name in names if name)
        return sorted(cell for cell in cells if cell[0] < before)

    # Internals

    async def _after_earlier_attempt(self, wanted: Decision) -> Decision:
        """Abort the previous attempt. If it committed or was final, this one must abort."""
        reason = f"attempt {wanted.attempt} has begun"
        ended = wanted._replace(attempt=wanted.attempt - 1, verdict=Verdict.Abort, reason=reason)
        earlier = await self.decide(ended._replace(final=False))
        if not earlier.committed and not earlier.final:
            return wanted
        reason = f"attempt {earlier.attempt} was the last one: {earlier.verdict}"
        return wanted._replace(verdict=Verdict.Abort, reason=reason, final=True)

    async def _put_away(self, epoch: int, attempt: int) -> Decision | None:
        """Return the verdict from the low-water mark, or None if the epoch is not below it."""
        if not self._mark_is_fresh():
            await self._ask("read the low-water mark", self._look_at_mark)
        mark = self._mark
        if epoch >= mark.closed:
            return None
        if epoch < mark.known_from:
            raise DecisionError(
                f"the decision on epoch {epoch} is no longer retained; restore from epoch "
                f"{mark.known_from} or later"
            )
        committed = mark.committed_attempt(epoch)
        if committed is None and epoch >= mark.resolved:
            found = await self._read_cell(epoch, attempt)
            if found is not None and not found.committed:
                return found
            raise DecisionError.Io(
                f"epoch {epoch} is being pruned and its verdict is not final yet; retry in "
                f"{self._keep_seconds:.0f} s"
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
            raise DecisionError.Json(f"{error}; try reading it with a newer release") from error

    async def _read_cells(
        self, keys: Sequence[tuple[int, int]]
    ) -> AsyncGenerator[tuple[tuple[int, int], Decision]]:
        """Yield the decisions that exist, ordered by epoch and attempt."""
        for start in range(0, len(keys), _AT_ONCE):
            some = keys[start : start + _AT_ONCE]
            cells = await asyncio.gather(*(self._read_cell(*key) for key in some))
            for key, cell in zip(some, cells, strict=True):
                if cell is not None:
                    yield key, cell

    async def _ask(self, what: str, call: Callable[[], Awaitable[T]]) -> T:
        """Call the store, retrying with backoff for up to `timeout` seconds."""
        deadline = self._clock.elapsed() + self._timeout
        backoff = Backoff(_PAUSE_SECONDS, _PAUSE_SECONDS_MAX)
        while True:
            try:
                return await call()
            except UnreadableObject as error:
                raise DecisionError.Json(str(error)) from error
            except (StoreUnavailable, UnknownOutcome) as error:
                pause = backoff.delay()
                if self._clock.elapsed() + pause > deadline:
                    raise DecisionError.Io(f"cannot {what}; retry later: {error}") from error
            await asyncio.sleep(pause)

    def _key(self, epoch: int, attempt: int) -> str:
        if not (0 <= epoch <= EPOCH_MAX and 1 <= attempt <= ATTEMPT_MAX):
            raise ValueError(
                f"the epoch must be 0 to {EPOCH_MAX} and the attempt 1 to {ATTEMPT_MAX}, not "
                f"{epoch}, {attempt}"
            )
        return f"{self._cells}{epoch:016}.{attempt:04}.json"
