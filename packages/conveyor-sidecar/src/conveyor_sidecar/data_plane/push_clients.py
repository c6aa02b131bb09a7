"""The sidecar's state for each application that pushes records.

Sequence numbers increase within a stream, and a new stream starts with the lowest unacknowledged
one. A batch that is not open and not above the highest sequence seen was therefore already
acknowledged, and is acknowledged again without being reprocessed. Batches that are still queued
when their client disconnects are discarded. The client retains and resends them, and clients that
never return would otherwise fill the memory while a sink is slow.

The response to a repeated batch must not report a dead-lettered record as written. The outcomes of
recent batches that were not fully written are therefore kept, and older batches have an unknown
outcome.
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
"""The number of records that one client may have queued for the engine."""
DEAD_LETTERS_REMEMBERED_MAX = 2_000
"""How many indexes of dead-lettered records are kept per client, for repeated batches."""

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
    """The state of one push client.

    Attributes:
        open: Its unacknowledged batches, by sequence.
        stream: Its current stream.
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
        """Return whether a batch that is not open was acknowledged; if not, mark it seen."""
        ended = sequence <= self._highest and sequence not in self._taken_back
        self._highest = max(self._highest, sequence)
        self._taken_back.discard(sequence)
        return ended

    def outcome(self, sequence: int) -> PushResult:
        """Return the outcome of a batch that was acknowledged earlier."""
        return PushResult(self._outcomes.get(sequence, ()), sequence > self._unknown_up_to)

    def gone(self, take_back: Callable[[PushedBatch], bool]) -> None:
        """Handle a disconnect by discarding the batches that no stage has taken yet."""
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
    """A client's current stream, with its credit and pending responses."""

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
        """Whether the client may send another request."""
        return (
            self._records < self._taken_records + WINDOW_RECORDS
            and self._bytes < self._taken_bytes + self._window_bytes
        )

    def receive(self, sequence: int, records: int, size: int) -> None:
        """Charge a request against the credit."""
        self.last = sequence
        self._records += records
        self._bytes += size
        self._untaken[sequence] = (records, size)

    def taken(self, sequence: int) -> None:
        """Return a request's credit, because the engine has taken its records."""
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
        """Write responses and credit until `is_over` holds and none are pending."""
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
                # A started write cannot be cancelled, and must finish before the stream ends.
                self._writing = asyncio.ensure_future(context.write(response.SerializeToString()))
                await asyncio.shield(self._writing)
            if not is_over():
                await self._changed.wait()

    async def settle(self) -> None:
        """Wait for the current write, if any, to finish or fail."""
        if self._writing is not None:
            await asyncio.wait({self._writing})
            if not self._writing.cancelled():
                self._writing.exception()  # The reader reports a broken stream.

    def wake(self) -> None:
        """Wake the writer to check whether the stream is complete."""
        self._changed.set()
