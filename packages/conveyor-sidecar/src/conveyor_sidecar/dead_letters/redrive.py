"""Redrive: sends this sidecar's dead letters through their pipeline again.

Each dead letter goes to a sidecar that runs its stage, possibly this one. That sidecar responds
once the record and all records derived from it are acknowledged, and only then is the dead letter
removed. Before sending, dead letters are durably marked with the replay ID. If this process dies,
the next redrive reuses that ID, so a sink can deduplicate.

A dead letter that cannot be delivered stays in the store, and the reason is reported. Records
already sent are awaited even if the client disconnects. After `QUESTIONS_MAX` requests for one
record time out, its dead letter stays, still marked, and the redrive sends no more.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence

import grpc
import grpc.aio

from conveyor_grpc.wire import dead_letters_pb2 as wire
from conveyor_grpc.wire.dead_letters_pb2_grpc import DeadLettersStub
from conveyor_sdk.carrier import record_field
from conveyor_sdk.process.backoff import Backoff
from conveyor_sidecar.core.stage.quarantine import fingerprints
from conveyor_sidecar.dead_letters.dead_letter import DeadLetter
from conveyor_sidecar.dead_letters.selection import Selection
from conveyor_sidecar.dead_letters.store import DeadLetterStore, KeptLetter
from conveyor_sidecar.errors import DeadLetterError
from conveyor_sidecar.routing.client_pool import ClientPool
from conveyor_sidecar.routing.routing_table import RoutingTable

logger = logging.getLogger(__name__)

UNDER_WAY_MAX = 32
PLACE_BYTES = 1024 * 1024
"""A record takes one more in-flight slot for each multiple of this size."""
ATTEMPTS = 10
"""About 25 s in total, enough for a completed pipeline to have its stages reassigned."""
ANSWER_TIMEOUT_S = 50.0
QUESTIONS_MAX = 12
"""How many requests for one record may time out, which takes 10 minutes."""
_PAUSE_MIN_S, _PAUSE_MAX_S = 0.1, 5.0
_UNFIT = frozenset({"oversize"})

Release = Callable[[str, Iterable[bytes]], Awaitable[None]]


class Redrive:
    """One redrive of one pipeline's dead letters on this sidecar.

    Attributes:
        progress: The results so far.
    """

    def __init__(
        self,
        request: wire.RedriveRequest,
        store: DeadLetterStore,
        table: RoutingTable,
        peers: ClientPool,
        release: Release,
        *,
        sidecar_id: str,
    ) -> None:
        self.progress = wire.RedriveProgress()
        self._request = request
        self._selection = Selection(request.selection)
        self._store = store
        self._table = table
        self._peers = peers
        self._release = release
        self._sidecar_id = sidecar_id
        self._stopping = False
        self._unanswered = False
        self._ended: list[KeptLetter] = []
        self._places = asyncio.Semaphore(UNDER_WAY_MAX)
        self._next_s = 0.0

    def stop(self) -> None:
        """Stop sending further dead letters."""
        self._stopping = True

    async def run(self) -> None:
        """Send the selected dead letters and await them. Errors are reported in `progress`.

        A dry run takes the same path but only counts.
        """
        # Exclude records that are dead-lettered again during this redrive.
        end = self._store.next_number(self._selection.pipeline)
        try:
            async with asyncio.TaskGroup() as group:
                async for page, _ in self._selection.of(self._store):
                    await self._send([kept for kept in page if kept.number < end], group)
                    await self._remove_ended()
                    if self._stopping or self._unanswered or (page and page[-1].number >= end):
                        break
            await self._remove_ended()
        except* DeadLetterError as errors:
            self.progress.reason = str(errors.exceptions[0])
            logger.warning("redrive aborted: %s", self.progress.reason)
        self.progress.done = not self._stopping

    async def _send(self, page: list[KeptLetter], group: asyncio.TaskGroup) -> None:
        pipeline, replay = self._selection.pipeline, self._request.replay
        fit = self._fit(page)
        if self._request.dry_run:
            self.progress.sent += _rows(fit)
            self.progress.repeated += _rows([kept for kept in fit if kept.replay])
            return
        if not fit:
            return
        poison = {
            one for kept in fit if kept.letter.kind == "poison" for one in _fingerprints(kept)
        }
        if poison:
            await self._release(pipeline, poison)
        await self._store.mark_sent(
            pipeline, [kept.number for kept in fit if not kept.replay], replay
        )
        below = {
            one: self._store.sent_before(pipeline, one)
            for one in {kept.replay or replay for kept in fit}
        }
        for kept in fit:
            for _ in range(_places(kept)):
                await self._places.acquire()
            await self._keep_rate(kept.letter.rows)
            if self._stopping or self._unanswered:
                return
            self.progress.sent += kept.letter.rows
            self.progress.repeated += kept.letter.rows if kept.replay else 0
            group.create_task(self._see_through(kept, below[kept.replay or replay]))

    def _fit(self, page: list[KeptLetter]) -> list[KeptLetter]:
        """Return the dead letters that can be sent, and count the others."""
        whole = [kept for kept in page if kept.letter.record and kept.letter.kind not in _UNFIT]
        self.progress.unfit += _rows(page) - _rows(whole)
        stages = self._request.stages
        fit = [kept for kept in whole if not stages or self._stage(kept) in stages]
        self.progress.stray += _rows(whole) - _rows(fit)
        return fit

    def _stage(self, kept: KeptLetter) -> str:
        """Return the stage at which a dead letter re-enters the pipeline."""
        return self._request.to_stage or kept.letter.stage

    async def _see_through(self, kept: KeptLetter, ended_below: int) -> None:
        try:
            reason = await self._deliver(kept, ended_below)
        finally:
            for _ in range(_places(kept)):
                self._places.release()
        if reason:
            self.progress.failed += kept.letter.rows
            self.progress.reason = reason[:1_024]
            return
        self._ended.append(kept)
        if len(self._ended) >= UNDER_WAY_MAX:
            await self._remove_ended()

    async def _remove_ended(self) -> None:
        ended, self._ended = self._ended, []
        if ended:
            await self._store.remove(self._selection.pipeline, [kept.number for kept in ended])
            self.progress.ended += _rows(ended)

    async def _keep_rate(self, rows: int) -> None:
        if self._request.rate > 0:
            loop = asyncio.get_running_loop()
            self._next_s = max(self._next_s, loop.time())
            await asyncio.sleep(self._next_s - loop.time())
            self._next_s += rows / self._request.rate

    async def _deliver(self, kept: KeptLetter, ended_below: int) -> str:
        """Deliver a dead letter. Return the reason for a failure, or an empty string."""
        letter = kept.letter
        stage = self._stage(kept)
        request = wire.RedeliverRequest(
            pipeline=self._selection.pipeline,
            stage=stage,
            replay=kept.replay or self._request.replay,
            holder=self._sidecar_id,
            number=kept.number,
            ended_below=ended_below,
            record=letter.record,
            traceparent=letter.traceparent,
            original=_original_id(letter) if stage == letter.stage else None,
        )
        if letter.unedited:
            request.unedited_record, request.edit.by = letter.unedited, letter.edited_by
            request.edit.at.FromMilliseconds(letter.edited_at_ms)
        attempt, questions, reason = 0, 0, ""
        backoff = Backoff(_PAUSE_MIN_S, _PAUSE_MAX_S)
        while attempt < ATTEMPTS:
            endpoints = self._endpoints(stage)
            reason = f"this sidecar knows of no running instance of stage {stage}"
            if endpoints:
                endpoint = endpoints[(kept.number + attempt) % len(endpoints)]
                stub = DeadLettersStub(self._peers.channel(endpoint))
                try:
                    await stub.Redeliver(request, timeout=ANSWER_TIMEOUT_S)
                except asyncio.CancelledError:
                    # gRPC raises this, too, when a new table closes the channel during the call.
                    task = asyncio.current_task()
                    if task is not None and task.cancelling():
                        raise
                    reason = f"the connection to {endpoint} was closed"
                except grpc.aio.AioRpcError as error:
                    reason = error.details() or str(error.code())
                    if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
                        questions += 1
                        if questions < QUESTIONS_MAX:
                            continue  # It is still in flight there, so keep waiting.
                        self._unanswered = True
                        waited_s = QUESTIONS_MAX * ANSWER_TIMEOUT_S
                        return f"{endpoint} did not acknowledge the record within {waited_s:g} s"
                else:
                    return ""
            attempt += 1
            await asyncio.sleep(backoff.delay())
        return reason

    def _endpoints(self, stage: str) -> Sequence[str]:
        """Return a stage's endpoints from the routing table, or else from the request."""
        return self._table.endpoints(self._selection.pipeline, stage) or [
            instance.sidecar_endpoint
            for instance in self._request.instances
            if instance.stage == stage
        ]


def _original_id(letter: DeadLetter) -> wire.OriginalId | None:
    if letter.incarnation is None:
        return None
    return wire.OriginalId(
        incarnation=letter.incarnation,
        source_stage=letter.source_stage,
        partition=letter.partition,
        term=letter.origin_term,
        offset=letter.ordinal,
        path=letter.path,
    )


def _rows(letters: Iterable[KeptLetter]) -> int:
    return sum([kept.letter.rows for kept in letters])


def _places(kept: KeptLetter) -> int:
    size = len(kept.letter.record) + len(kept.letter.unedited)
    return min(1 + size // PLACE_BYTES, UNDER_WAY_MAX)


def _fingerprints(kept: KeptLetter) -> tuple[bytes, ...]:
    return fingerprints(record_field(kept.letter.record))
