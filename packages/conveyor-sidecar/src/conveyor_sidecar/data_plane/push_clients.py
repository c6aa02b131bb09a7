"""Applications that push, as the sidecar beside them remembers them.

Sequences grow on a stream, and a new stream begins with the lowest that has no answer. So a batch
that is not above the highest and not open has ended, and is answered again without being processed
again. What still waits for a pipeline when its application leaves is let go: the application has it
and repeats it, and those that never come back would fill the memory behind a slow sink.

The response to a repeated batch must not call a dead-lettered record written. So the outcomes of
recent batches that were not fully written are kept, and older batches have an unknown outcome.
"""

from __future__ import annotations

import asyncio
from array import array
from collections.abc import Callable, Sequence
from typing import NamedTuple

import grpc
import grpc.aio

from conveyor_sdk.wire import ingress_pb2, record_pb2
from conveyor_sidecar.routing.services.pushed_sources import PushedBatch

WINDOW_RECORDS = 1_000
"""Records that one application may have on their way to the engine."""
DEAD_LETTERS_REMEMBERED_MAX = 2_000
"""Indexes of dead-lettered records that are kept for one application's repeated batches."""

Context = grpc.aio.ServicerContext[bytes, bytes]
Failures = Sequence[record_pb2.Failure]


class PushResult(NamedTuple):
    """See `PushResponse`; the default is a fully written batch."""

    dead_lettered: Sequence[int] = ()
    others_written: bool = True


WRITTEN, UNKNOWN = PushResult(), PushResult(others_written=False)


def _outcome_of(batch: PushedBatch) -> PushResult:
    """Translate indexes in the body to those in the request, which also had rejected records."""
    if not batch.dead_lettered:
        return UNKNOWN if batch.outcome_unknown else WRITTEN
    rejected = {failure.index for failure in batch.failures}
    requested = range(len(batch.lengths) // 4 + len(rejected))
    accepted = [index for index in requested if index not in rejected]
    indexes = array("I", [accepted[place] for place in sorted(batch.dead_lettered)])
    return PushResult(indexes, not batch.outcome_unknown)


class PushingClient:
    """What is remembered of one application.

    Attributes:
        open: Its batches that have not ended, by sequence.
        stream: Its present connection.
    """

    def __init__(self) -> None:
        self.open: dict[int, PushedBatch] = {}
        self.stream: ClientStream | None = None
        self._highest = 0
        self._taken_back: set[int] = set()
        self._outcomes: dict[int, Sequence[int]] = {}
        """By sequence, the dead-lettered indexes of acknowledged batches that had any."""
        self._remembered = 0
        self._unknown_up_to = 0

    def has_ended(self, sequence: int) -> bool:
        """Whether a batch that is not open has ended before; if not, it is new from now on."""
        ended = sequence <= self._highest and sequence not in self._taken_back
        self._highest = max(self._highest, sequence)
        self._taken_back.discard(sequence)
        return ended

    def outcome(self, sequence: int) -> PushResult:
        """Return the outcome of a batch that was acknowledged earlier."""
        return PushResult(self._outcomes.get(sequence, ()), sequence > self._unknown_up_to)

    def gone(self, take_back: Callable[[PushedBatch], bool]) -> None:
        """The application has left: let go of what nobody has taken yet, if it can be had back."""
        self.stream = None
        for sequence, batch in list(self.open.items()):
            if take_back(batch):
                del self.open[sequence]
                self._taken_back.add(sequence)

    def taken(self, batch: PushedBatch) -> None:
        """See `pushed_sources.Pusher`."""
        if self.stream is not None:
            self.stream.taken(batch.sequence)

    def returned(self, batch: PushedBatch) -> None:
        """See `pushed_sources.Pusher`."""
        if self.stream is not None:
            self.stream.wake()

    def ended(self, batch: PushedBatch) -> None:
        """See `pushed_sources.Pusher`."""
        del self.open[batch.sequence]
        outcome = _outcome_of(batch)
        if outcome is not WRITTEN:
            self._remember(batch.sequence, outcome)
        if self.stream is not None:
            self.stream.answer(batch.sequence, batch.failures, outcome)

    def _remember(self, sequence: int, outcome: PushResult) -> None:
        if not outcome.others_written:
            self._unknown_up_to = max(self._unknown_up_to, sequence)
        if outcome.dead_lettered:
            self._outcomes[sequence] = outcome.dead_lettered
            self._remembered += len(outcome.dead_lettered)
        while self._remembered > DEAD_LETTERS_REMEMBERED_MAX:
            oldest = next(iter(self._outcomes))
            self._remembered -= len(self._outcomes.pop(oldest))
            self._unknown_up_to = max(self._unknown_up_to, oldest)


class ClientStream:
    """The present connection of an application: its credit and its answers."""

    def __init__(self, window_bytes: int) -> None:
        self._window_bytes = window_bytes
        self._untaken: dict[int, tuple[int, int]] = {}
        self._records = self._bytes = 0
        self._taken_records = self._taken_bytes = 0
        self._answers: dict[int, tuple[Failures, PushResult]] = {}
        self._credit_due = True
        self._changed = asyncio.Event()
        self._writing: asyncio.Future[None] | None = None
        self.last = 0
        self.broken: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    @property
    def has_credit(self) -> bool:
        """Whether another request may come."""
        return (
            self._records < self._taken_records + WINDOW_RECORDS
            and self._bytes < self._taken_bytes + self._window_bytes
        )

    def receive(self, sequence: int, records: int, size: int) -> None:
        """Count a request."""
        self.last = sequence
        self._records += records
        self._bytes += size
        self._untaken[sequence] = (records, size)

    def taken(self, sequence: int) -> None:
        """What was received is on its way: as much again may come."""
        records, size = self._untaken.pop(sequence, (0, 0))
        self._taken_records += records
        self._taken_bytes += size
        self._credit_due = self._credit_due or bool(records)
        self._changed.set()

    def answer(self, sequence: int, failures: Failures, outcome: PushResult = UNKNOWN) -> None:
        """Acknowledge a request, with the records that were rejected or dead-lettered."""
        self.taken(sequence)
        self._answers[sequence] = failures, outcome
        self._changed.set()

    async def write_answers(self, context: Context, is_over: Callable[[], bool]) -> None:
        """Write what there is to say until it is over and everything is said."""
        while not (is_over() and not self._answers):
            self._changed.clear()
            while self._answers or self._credit_due:
                sequence = next(iter(self._answers), 0)
                failures, outcome = self._answers.pop(sequence, ((), UNKNOWN))
                response = ingress_pb2.PushResponse(
                    sequence=sequence,
                    failures=failures,
                    dead_lettered=outcome.dead_lettered,
                    others_written=outcome.others_written,
                )
                response.credit.records_limit = self._taken_records + WINDOW_RECORDS
                response.credit.bytes_limit = self._taken_bytes + self._window_bytes
                self._credit_due = False
                # A write that has begun cannot be called back, and must end before the stream may.
                self._writing = asyncio.ensure_future(context.write(response.SerializeToString()))
                await asyncio.shield(self._writing)
            if not is_over():
                await self._changed.wait()

    async def settle(self) -> None:
        """Wait until no write is under way, however it ends."""
        if self._writing is not None:
            await asyncio.wait({self._writing})
            if not self._writing.cancelled():
                self._writing.exception()  # a broken stream is told by its reader

    def wake(self) -> None:
        """Look again whether everything is said."""
        self._changed.set()
