"""Pushing: an application hands records to the sidecar beside it and hears when they have ended.

    async with PushClient("orders") as orders:
        outcome = await orders.push({"id": 17, "qty": 3})  # written, or dead-lettered

Records that are pushed side by side travel in batches. The client keeps each until the sidecar says
that it has ended (written, filtered, or a dead letter, with everything made of it). When the
connection breaks it repeats what has no answer, by client and sequence, so that a sidecar that has
it still does not process it twice. A sidecar that was restarted knows nothing of before: then a
record may be written twice, and is never lost, as long as this process lives.

A sidecar that is not there, drains, or runs no pipeline for the source is tried again. Only when a
record has found no end for `patience` seconds does `push` give up, and says why and what is known.

The client sends no more than what ends well within that time. So when a pipeline is slow, most of
what is given up has never been sent (`PushError.sent`), and can be pushed again without harm.
"""

from __future__ import annotations

import asyncio
import logging
import os
import random
import time
import uuid
from collections import deque
from collections.abc import Callable, Mapping
from types import TracebackType

import grpc
import grpc.aio

from conveyor_sdk.carrier import FRAME_BYTES_TARGET, FRAME_RECORDS_MAX, RECORD_BYTES_MAX
from conveyor_sdk.errors import PushError, Reject, SdkError, both_names
from conveyor_sdk.handlers.calls.failures import handler_errors, kind_of, too_large
from conveyor_sdk.handlers.definition import NAME_PATTERN
from conveyor_sdk.process.cancellation import cancellations
from conveyor_sdk.process.channels import open_channel
from conveyor_sdk.process.forks import own_connection
from conveyor_sdk.process.local_token import bearer, local_token, token_for
from conveyor_sdk.process.ports import port_or_default
from conveyor_sdk.push_outcome import PushOutcome, outcomes_of
from conveyor_sdk.record import to_wire
from conveyor_sdk.wire import ingress_pb2, record_pb2

TIMEOUT_S = 60.0
KEPT_RECORDS_MAX = 10_000
KEPT_BYTES_MAX = 32 * 1024 * 1024
SIDECAR_PORT = 9091
RETRY_MIN_S, RETRY_MAX_S = 0.05, 2.0
PUSH_METHOD = "/conveyor.service.v1.Ingress/Push"

FIRST_RECORDS = 16
"""So many records are under way at most, until it is known how quickly they end."""
QUICK, SLOW = 1 / 60, 1 / 8
"""Shares of the patience: what ends in the first one may be twice as much, in the other half."""

_OPTIONS = {
    "grpc.enable_retries": 0,
    "grpc.keepalive_time_ms": 10_000,
    "grpc.keepalive_timeout_ms": 5_000,
}

_log = logging.getLogger(__name__)

Method = grpc.aio.StreamStreamMultiCallable[ingress_pb2.PushRequest, ingress_pb2.PushResponse]
Stream = grpc.aio.StreamStreamCall[ingress_pb2.PushRequest, ingress_pb2.PushResponse]


def sidecar_address(environ: Mapping[str, str]) -> str:
    """Return where the sidecar beside this process listens: `SIDECAR_ENDPOINT`, or `GRPC_PORT`."""
    port = port_or_default(environ.get("GRPC_PORT"), SIDECAR_PORT)
    return environ.get("SIDECAR_ENDPOINT") or f"127.0.0.1:{port}"


class _Item:
    """One record and whoever waits for its end."""

    __slots__ = ("ended", "record", "sent", "size")

    def __init__(self, record: record_pb2.Record, size: int) -> None:
        self.record = record
        self.size = size
        self.sent = False
        self.ended: asyncio.Future[PushOutcome] = asyncio.get_running_loop().create_future()


class PushClient:
    """Hands records to the sidecar; an async context manager, which waits for them at its end.

    Args:
        source: The name that the pipeline's source stage refers to.
        pipeline: Only to this one, of those that read the source.
        sidecar: `host:port`; by default `SIDECAR_ENDPOINT`, or port `GRPC_PORT` (9091) of this
            machine. A function is asked before each connection.
        patience: Seconds after which `push` gives up.
        token: Shown to a sidecar on this machine; by default that of `CONVEYOR_LOCAL_TOKEN`.

    Raises:
        SdkError: The source has an impossible name, or `CONVEYOR_LOCAL_TOKEN` gives no token.
    """

    def __init__(
        self,
        source: str,
        *,
        pipeline: str = "",
        sidecar: str | Callable[[], str] | None = None,
        timeout: float | None = None,
        token: str | None = None,
        patience: float = TIMEOUT_S,
    ) -> None:
        if timeout is not None and patience is not TIMEOUT_S:  # Identity detects any given value.
            raise TypeError(both_names("PushClient", "timeout", "patience"))
        if not NAME_PATTERN.fullmatch(source):
            raise SdkError(f"{source!r} is not the name of a source: use a-z, 0-9 and -")
        self.source = source
        self.client_id = uuid.uuid4().hex
        self._pipeline = pipeline
        self._sidecar = sidecar or sidecar_address(os.environ)
        self._timeout_s = patience if timeout is None else timeout
        self._token = local_token(os.environ) if token is None else token
        self._waiting: deque[_Item] = deque()
        self._sent: dict[int, list[_Item]] = {}
        self._sent_at: dict[int, float] = {}
        self._under_way = 0
        self._window = FIRST_RECORDS
        self._kept_records = self._kept_bytes = 0
        self._sequence = 0
        self._credit = record_pb2.Credit()
        self._trouble = "the sidecar has not answered"
        self._changed = asyncio.Event()
        self._running: asyncio.Task[None] | None = None

    async def __aenter__(self) -> PushClient:
        """Begin to connect; the sidecar need not be there yet."""
        self._running = asyncio.create_task(self._run(), name=f"push to {self.source}")
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Wait for what was pushed and has no answer, unless an exception ends the block."""
        assert self._running is not None
        try:
            while kind is None and self._kept_records and not self._running.done():
                await self._changed.wait()
        finally:
            self._running.cancel()
            await asyncio.wait({self._running})
            for item in [*self._waiting, *(item for sent in self._sent.values() for item in sent)]:
                if not item.ended.done():
                    item.ended.set_exception(PushError("the client was closed before its end"))
                    item.ended.exception()  # seen, if nobody waits for it

    async def push(self, value: object) -> PushOutcome:
        """Push a value or a `Record`, and wait until it is acknowledged.

        Returns:
            Whether the record was written or dead-lettered, at any stage of any pipeline.

        Raises:
            Reject: The sidecar refuses the record, for instance because it is too large.
            CodecError: The value has no payload form.
            PushError: It has not ended in time. It may still be written.
        """
        if self._running is None:
            raise SdkError("use the client in `async with`")
        record = to_wire(value)
        size = record.ByteSize()
        if size > RECORD_BYTES_MAX:
            raise too_large(size)
        item: _Item | None = None
        try:
            async with asyncio.timeout(self._timeout_s):
                while self._kept_records >= KEPT_RECORDS_MAX or self._kept_bytes >= KEPT_BYTES_MAX:
                    await self._changed.wait()
                item = self._add(_Item(record, size))
                try:
                    return await item.ended
                finally:
                    self._leave(item)
        except TimeoutError:
            sent = item is not None and item.sent
            raise PushError(
                f"a record for {self.source!r} has not ended within {self._timeout_s:g} s: "
                f"{self._trouble}{'' if sent else '; it was never sent'}",
                sent=sent,
            ) from None

    def _add(self, item: _Item) -> _Item:
        self._keep(item, 1)
        self._waiting.append(item)
        self._notify()
        return item

    def _leave(self, item: _Item) -> None:
        """Nobody waits for it any more: if it was not sent yet, it never will be."""
        if not item.sent and item in self._waiting:
            self._waiting.remove(item)
            self._keep(item, -1)
            self._notify()

    def _keep(self, item: _Item, sign: int) -> None:
        self._kept_records += sign
        self._kept_bytes += sign * item.size

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    async def _run(self) -> None:
        """Connect, again and again."""
        pause = RETRY_MIN_S
        while True:
            self._credit.Clear()
            trouble, address = "the sidecar ended the stream", "an unknown address"
            try:
                address = self._sidecar if isinstance(self._sidecar, str) else self._sidecar()
                with own_connection(address):
                    await self._converse(address)
            except grpc.aio.AioRpcError as error:
                trouble = f"{error.code().name}: {error.details()}"
            except handler_errors() as error:  # of the function that says where the sidecar is, too
                if cancellations():
                    raise
                trouble = kind_of(error)[1]
            if trouble != self._trouble:
                _log.warning("cannot push to %s at %s now: %s", self.source, address, trouble)
            self._trouble = trouble
            pause = RETRY_MIN_S if self._credit.records_limit else min(2 * pause, RETRY_MAX_S)
            await asyncio.sleep(pause * random.uniform(0.75, 1.25))

    async def _converse(self, address: str) -> None:
        """Push over one connection for as long as it lasts.

        Raises:
            grpc.aio.AioRpcError: It broke, or the sidecar refuses.
        """
        async with open_channel(address, _OPTIONS) as channel:
            push: Method = channel.stream_stream(
                PUSH_METHOD,
                request_serializer=ingress_pb2.PushRequest.SerializeToString,
                response_deserializer=ingress_pb2.PushResponse.FromString,
            )
            call = push(metadata=bearer(token_for(address, self._token)))
            writing = asyncio.create_task(self._write_all(call))
            writing.add_done_callback(lambda _: _end_without_writer(call, writing))
            try:
                while isinstance(response := await call.read(), ingress_pb2.PushResponse):
                    self._take(response)
            finally:
                writing.cancel()
                await asyncio.wait({writing})

    async def _write_all(self, call: Stream) -> None:
        """Say who pushes, repeat what has no answer, and go on with what is new."""
        await call.write(
            ingress_pb2.PushRequest(
                pipeline=self._pipeline, source=self.source, client_id=self.client_id
            )
        )
        records = size = 0
        unanswered = deque(self._sent)
        while True:
            credit = self._credit
            has_credit = records < credit.records_limit and size < credit.bytes_limit
            new = bool(self._waiting) and self._under_way < self._window
            if not has_credit or not (unanswered or new):
                await self._changed.wait()
                continue
            sequence = unanswered.popleft() if unanswered else self._next_batch()
            items = self._sent.get(sequence)
            if items is None:
                continue  # it ended meanwhile, and this connection has brought the answer
            records += len(items)
            size += sum([item.size for item in items])
            batch = [item.record for item in items]
            await call.write(
                ingress_pb2.PushRequest(
                    source=self.source,
                    pipeline=self._pipeline,
                    client_id=self.client_id,
                    sequence=sequence,
                    records=batch,
                )
            )

    def _next_batch(self) -> int:
        """Make a batch of what waits; return its sequence."""
        items: list[_Item] = []
        size = 0
        records_max = min(FRAME_RECORDS_MAX, self._window - self._under_way)
        while self._waiting and len(items) < records_max:
            if items and size + self._waiting[0].size > FRAME_BYTES_TARGET:
                break
            item = self._waiting.popleft()
            item.sent = True
            items.append(item)
            size += item.size
        self._sequence += 1
        self._sent[self._sequence] = items
        self._sent_at[self._sequence] = time.monotonic()
        self._under_way += len(items)
        return self._sequence

    def _take(self, response: ingress_pb2.PushResponse) -> None:
        """Take credit, and let everybody know whose records have ended."""
        if response.HasField("credit"):
            self._credit = response.credit
        failures = {failure.index: failure.reason for failure in response.failures}
        items = self._sent.pop(response.sequence, ())
        if items:
            self._learn(len(items), time.monotonic() - self._sent_at.pop(response.sequence))
        outcomes = outcomes_of(response, len(items))
        for index, item in enumerate(items):
            self._keep(item, -1)
            if item.ended.done():
                continue
            if index in failures:
                item.ended.set_exception(Reject(failures[index]))
            else:
                item.ended.set_result(outcomes[index])
        self._notify()

    def _learn(self, records: int, took_s: float) -> None:
        """Have more or less under way, by how long it took until a batch had ended."""
        full = self._under_way >= self._window
        self._under_way -= records
        if took_s > SLOW * self._timeout_s:
            self._window = max(1, self._window // 2)
        elif took_s < QUICK * self._timeout_s and full:
            self._window = min(2 * self._window, KEPT_RECORDS_MAX)


def _end_without_writer(call: Stream, writing: asyncio.Task[None]) -> None:
    """End a call whose writer has failed, or its reader would wait for ever."""
    error = None if writing.cancelled() else writing.exception()
    if error is not None and not call.done():  # of a broken stream the reader tells
        _log.error("a batch could not be pushed; it comes again", exc_info=error)
        call.cancel()
