"""Dead letters waiting to be stored. Their records end only once they are on disk.

A failed write is retried indefinitely. Its records stay unacknowledged in the meantime, which
eventually stops the source. A full disk therefore causes backpressure and never data loss.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Protocol

from conveyor_sdk.carrier.frame import Frame, merge_frames
from conveyor_sidecar.core.context import EngineContext
from conveyor_sidecar.core.effects import StoreDeadLetter
from conveyor_sidecar.core.events import Failure, FailureKind, Oversize
from conveyor_sidecar.core.journal.journal import Ids, StageJournal, ids_of
from conveyor_sidecar.core.lanes.ack_tracking import PendingAck, TrackedFrame
from conveyor_sidecar.core.lanes.record_index import index_of
from conveyor_sidecar.core.source.batches import ids_only
from conveyor_sidecar.core.stage.bad_rows import rows_frame, without_rows
from conveyor_sidecar.core.stage.stored_dead_letters import StoredDeadLetters
from conveyor_sidecar.core.table import InstanceKey

SAID_AGAIN_MS = 60_000
"""The minimum interval between a stage's storage warnings, as the log may be on the same disk."""


class DeadLetterOwner(Protocol):
    """An instance that dead-letters records."""

    key: InstanceKey
    term: int
    service_id: str
    journal: StageJournal

    def keeps_ids(self, frame: Frame) -> bool:
        """Return whether these records may be redriven under their original IDs.

        They may not if their source's sidecar sends no commit marks. Services could then skip the
        replay of a dead-lettered record, and an upgraded source would report it as complete.
        """
        ...


class _Then(PendingAck):
    """Calls a function when its records have ended."""

    __slots__ = ("_then",)

    def __init__(self, then: Callable[[], None]) -> None:
        super().__init__()
        self._then = then

    def on_end(self) -> None:
        """Call the function."""
        self._then()


class PendingDeadLetters:
    """The dead letters of all instances that are not on disk yet."""

    def __init__(self, context: EngineContext) -> None:
        self._context = context
        self._letters: dict[int, tuple[StoreDeadLetter, TrackedFrame, DeadLetterOwner]] = {}
        self._refused: set[int] = set()
        self._said_ms: dict[InstanceKey, int] = {}
        self._stored = StoredDeadLetters()

    def __len__(self) -> int:
        return len(self._letters)

    def pending(self, instance: InstanceKey) -> bool:
        """Return whether an instance has dead letters that are not on disk yet."""
        return any(owner.key == instance for _, _, owner in self._letters.values())

    def held(self, instance: InstanceKey) -> Iterator[tuple[str, str, Ids]]:
        """Yield an instance's pending dead letters, in the form of `OutEdges.held`."""
        for letter, _, owner in self._letters.values():
            if owner.key == instance:
                frame, consumer = _traced(letter, owner)
                yield "storing", consumer, ids_of(frame)

    def refused(self, instance: InstanceKey) -> int:
        """Return how many of an instance's records have a dead letter that failed to store."""
        letters = [self._letters[letter_id] for letter_id in self._refused]
        return sum([max(1, one.frame.rows) for one, _, owner in letters if owner.key == instance])

    def add(
        self,
        owner: DeadLetterOwner,
        tracked: TrackedFrame,
        failures: tuple[Failure, ...],
        tombstone: Oversize | None = None,
        stage: str = "",
    ) -> None:
        """Store the records of `tracked` as dead letters, and only then end them.

        `stage` names the consumer stage if the records are dead-lettered because it never accepted
        them.
        """
        letter = StoreDeadLetter(
            next(self._context.numbers),
            owner.key._replace(stage=stage) if stage else owner.key,
            owner.term,
            "" if stage else owner.service_id,
            tracked.frame,
            failures,
            tracked.attempt,
            tombstone,
            owner.keeps_ids(tracked.frame) or any(one.row is not None for one in failures),
        )
        self._letters[letter.letter_id] = (letter, tracked, owner)
        self._context.budget.bytes += _size(letter)
        self._context.emit(letter)

    def add_rows(
        self,
        owner: DeadLetterOwner,
        table: TrackedFrame,
        failure: Failure,
        then: Callable[[], None],
    ) -> None:
        """Store the bad rows of one table as dead letters; then call `then` and release `table`."""

        def stored() -> None:
            rows = {bad.row for bad in failure.rows}
            self._stored.remember_rows(owner.key, table, rows, self._context.now_ms)
            then()
            table.release()

        table.report(index_of(table.frame).source_records())
        failures = [
            Failure(place, FailureKind.REJECT, bad.reason, bad.detail, row=bad.row)
            for place, bad in enumerate(failure.rows)
        ]
        frame = rows_frame(table.frame, failure.rows)
        self.add(owner, TrackedFrame(frame, (_Then(stored),), table.attempt), tuple(failures))

    def on_stored(self, letter_id: int) -> None:
        """Release the records of a dead letter that is now on disk."""
        found = self._letters.pop(letter_id, None)
        self._refused.discard(letter_id)
        if found is None:
            return
        letter, tracked, owner = found
        frame, consumer = _traced(letter, owner)
        owner.journal.add(self._context.now_ms, "dead-lettered", frame, about=consumer)
        records = tracked.frame.rows if letter.tombstone is None else 1
        self._context.counters(letter.instance).dead += records
        self._context.budget.bytes -= _size(letter)
        tracked.report(index_of(tracked.frame).source_records())
        if letter.tombstone is not None:
            tracked.report({(tracked.frame.origins[0], letter.tombstone.ordinal)})
        tracked.release()
        self._stored.remember(letter.instance, tracked, self._context.now_ms)

    def has_stored(self, instance: InstanceKey) -> bool:
        """Return whether `without_stored` may omit records of this stage."""
        return self._stored.has_some(instance)

    def without_stored(
        self, instance: InstanceKey, frame: Frame, ack: PendingAck | TrackedFrame
    ) -> Frame:
        """Omit redelivered records and rows that already have a stored dead letter."""
        places = self._stored.places(instance, frame, self._context.now_ms)
        if places:
            self._context.counters(instance).duplicates += frame.rows_at(places)
            ack.report(index_of(frame.select(places)).source_records())
            frame = frame.select(sorted(set(range(frame.count)).difference(places)))
        return self._without_stored_rows(instance, frame, ack) if frame.rows_column else frame

    def _without_stored_rows(
        self, instance: InstanceKey, frame: Frame, ack: PendingAck | TrackedFrame
    ) -> Frame:
        skipped = self._stored.skipped_rows(instance, frame)
        if not skipped:
            return frame
        ack.report(index_of(frame.select(sorted(skipped))).source_records())
        records = [frame.select([place]) for place in range(frame.count)]
        left = [
            without_rows(record, skipped[place]) if place in skipped else record
            for place, record in enumerate(records)
        ]
        rest = merge_frames([record for record in left if record] or [frame.select(())])
        self._context.counters(instance).duplicates += frame.rows - rest.rows
        return rest

    def on_failed(self, letter_id: int, reason: str) -> None:
        """Schedule a retry of a dead letter that could not be stored."""
        found = self._letters.get(letter_id)
        if found is None:
            return
        self._say(found[0].instance, reason)
        self._refused.add(letter_id)
        due = self._context.now_ms + self._context.options.dead_letter_retry_ms
        self._context.timers.at(due, lambda: self._again(letter_id))

    def forget(self, instance: InstanceKey) -> None:
        """Drop a closed instance's dead letters; upstream redelivers their records."""
        self._said_ms.pop(instance, None)
        for letter_id, (letter, _, owner) in list(self._letters.items()):
            if owner.key == instance:
                del self._letters[letter_id]
                self._refused.discard(letter_id)
                self._context.budget.bytes -= _size(letter)

    def _say(self, stage: InstanceKey, reason: str) -> None:
        now_ms = self._context.now_ms
        said_ms = self._said_ms.get(stage)
        if said_ms is not None and now_ms - said_ms < SAID_AGAIN_MS:
            return
        self._said_ms[stage] = now_ms
        self._context.note(
            "cannot store dead letters; their records stay unacknowledged until this succeeds",
            stage=stage.stage,
            pipeline=stage.pipeline,
            reason=reason,
        )

    def _again(self, letter_id: int) -> None:
        found = self._letters.get(letter_id)
        if found is not None:
            self._context.emit(found[0])


def _traced(letter: StoreDeadLetter, owner: DeadLetterOwner) -> tuple[Frame, str]:
    """Return a dead letter's records, and the consumer if an edge has dead-lettered them."""
    if letter.tombstone is not None:
        return ids_only(letter.frame.origins[0], [letter.tombstone.ordinal]), ""
    return letter.frame, "" if letter.instance == owner.key else letter.instance.stage


def _size(letter: StoreDeadLetter) -> int:
    return len(letter.frame.body) + (len(letter.tombstone.record) if letter.tombstone else 0)
