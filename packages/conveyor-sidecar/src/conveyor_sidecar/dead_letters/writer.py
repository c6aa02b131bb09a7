"""Writes the engine's dead letters to the store, one entry per record, and confirms.

The engine passes a numbered request with the failed frame. The frame is split into records, which
is affordable because failures are rare, stored with fsync, and confirmed. A storage failure
produces `DeadLetterFailed`; the engine then logs it, retains the records and retries.

A broken service dead-letters every record, so the log gets one line per stage every few seconds,
with the count and the latest reason. Each dead letter keeps its own reason on disk.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Sequence
from dataclasses import replace

from conveyor_sdk.carrier import LINEAGE_BYTES
from conveyor_sdk.wire import closed_pb2
from conveyor_sidecar.core.effects import StoreDeadLetter
from conveyor_sidecar.core.events import (
    DeadLetterFailed,
    DeadLetterStored,
    Event,
    Failure,
    Oversize,
)
from conveyor_sidecar.core.redrive_ids import unwrapped
from conveyor_sidecar.dead_letters import DeadLetter, DeadLetterStore
from conveyor_sidecar.dead_letters.redelivery_requests import RedeliveryRequests
from conveyor_sidecar.errors import DeadLetterError
from conveyor_sidecar.owned_tasks import OwnedTasks
from conveyor_sidecar.routing.routing_table import RoutingTable

logger = logging.getLogger(__name__)

REPORT_INTERVAL_S = 5.0


class DeadLetterWriter:
    """Performs `StoreDeadLetter`.

    Attributes:
        problems: Why dead letters cannot be stored, by (pipeline, stage).
    """

    def __init__(
        self,
        store: DeadLetterStore,
        table: RoutingTable,
        post: Callable[[Event], None],
        redriven: RedeliveryRequests | None = None,
    ) -> None:
        self._store = store
        self._table = table
        self._post = post
        self._redriven = redriven
        self._tasks = OwnedTasks()
        self._report = _Report()
        self.problems: dict[tuple[str, str], str] = {}

    def start(self, effect: StoreDeadLetter) -> None:
        """Start storing; `DeadLetterStored` or `DeadLetterFailed` follows."""
        self._tasks.start(self._run(effect), f"dead letter {effect.letter_id}")

    async def close(self) -> None:
        """Stop. A write in progress finishes, and queued writes are cancelled."""
        await self._tasks.close()
        self._report.finish()

    async def _run(self, effect: StoreDeadLetter) -> None:
        pipeline = effect.instance.pipeline
        limits = self._table.routes.dead_letters.get(pipeline)
        facts = self._table.routes.stages.get((pipeline, effect.instance.stage))
        incarnation = facts.incarnation if facts is not None and effect.keeps_ids else None
        letters = letters_of(effect, time.time_ns() // 1_000_000, incarnation)
        if self._redriven is not None:
            letters = self._redriven.with_originals(effect.frame, letters)
        if facts is not None and facts.identity:  # `Selection` maps it to the current ID.
            letters = [replace(letter, stage=facts.identity) for letter in letters]
        try:
            await self._store.append(pipeline, letters, limits=limits)
        except DeadLetterError as error:
            self.problems[pipeline, effect.instance.stage] = f"blocked: {error}"
            self._post(DeadLetterFailed(effect.letter_id, str(error)))
            return
        self.problems.pop((pipeline, effect.instance.stage), None)
        self._report.add(pipeline, effect.instance.stage, letters)
        self._post(DeadLetterStored(effect.letter_id))


class _Report:
    """Logs dead letters: the first immediately, and later ones at a limited rate."""

    def __init__(self) -> None:
        self._unsaid: dict[tuple[str, str], int] = {}
        self._said_s: dict[tuple[str, str], float] = {}

    def add(self, pipeline: str, stage: str, letters: Sequence[DeadLetter]) -> None:
        """Count a stage's dead letters, and log them unless the stage was just logged."""
        place = (pipeline, stage)
        count = self._unsaid.pop(place, 0) + sum([letter.rows for letter in letters])
        now_s = time.monotonic()
        if now_s - self._said_s.get(place, -REPORT_INTERVAL_S) < REPORT_INTERVAL_S:
            self._unsaid[place] = count
            return
        self._said_s[place] = now_s
        reason = letters[-1].reason if letters else "no reason is known"
        _warn(place, count, f"latest reason: {reason}" if count > 1 else reason)

    def finish(self) -> None:
        """Log the counts that have not been logged yet."""
        for place, count in self._unsaid.items():
            _warn(place, count, "see the dead letters for the reasons")
        self._unsaid.clear()


def _warn(place: tuple[str, str], count: int, why: str) -> None:
    fields = {"pipeline": place[0], "stage": place[1]}
    noun = "record was dead-lettered" if count == 1 else "records were dead-lettered"
    logger.warning(
        "%d %s at stage %s of %s: %s", count, noun, place[1], place[0], why, extra=fields
    )


def _kind_of(tombstone: Oversize | None, failure: Failure | None) -> str:
    if tombstone is not None and not tombstone.reason:
        return "oversize"
    return failure.kind.value if failure else "reject"


def letters_of(
    effect: StoreDeadLetter, now_ms: int, incarnation: int | None = None
) -> list[DeadLetter]:
    """Return one dead letter per record of the frame, or one for a tombstone."""
    frame = replace(effect.frame, origins=tuple(map(unwrapped, effect.frame.origins)))
    records = closed_pb2.ClosedRequest.FromString(frame.body).records
    lineage = frame.lineage()
    failures = {failure.index: failure for failure in effect.failures}
    indexes, offsets, paths = frame.origin_indexes, frame.offsets, frame.paths
    letters: list[DeadLetter] = []
    for place in range(max(frame.count, 1 if effect.tombstone is not None else 0)):
        failure = failures.get(place) or (effect.failures[0] if effect.failures else None)
        known = place < frame.count
        origin = None
        if frame.origins:
            origin = frame.origins[indexes[place] if known else 0]
        tombstone = effect.tombstone
        record = tombstone.record if tombstone else bytes(records[place])
        letters.append(
            DeadLetter(
                pipeline=effect.instance.pipeline,
                stage=effect.instance.stage,
                reason=failure.reason if failure else "no reason is known",
                at_ms=now_ms,
                kind=_kind_of(tombstone, failure),
                detail=failure.detail if failure else "",
                attempts=effect.attempts,
                source_stage=origin.stage if origin else "",
                partition=origin.partition if origin else "",
                replay_id=origin.replay_id if origin else 0,
                origin_term=origin.term if origin else 0,
                ordinal=offsets[place] if known else tombstone.ordinal if tombstone else 0,
                path=paths[place] if known else 0,
                lineage=lineage[place * LINEAGE_BYTES : (place + 1) * LINEAGE_BYTES].hex(),
                size=tombstone.size if tombstone and not record else len(record),
                sha256=tombstone.sha256.hex() if tombstone else "",
                service=effect.service_id,
                traceparent=frame.traceparent,
                record=record,
                incarnation=incarnation if origin and not origin.replay_id else None,
                rows=frame.rows_at([place]) if known else 1,
                row=failure.row if failure else None,
            )
        )
    return letters
