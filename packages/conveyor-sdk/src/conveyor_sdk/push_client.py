"""`PushClient`, with which an application pushes records to its local sidecar.

The client limits the records in flight to what the pipeline acknowledges well within the timeout.
When a pipeline is slow, most records that time out were therefore never sent (`PushError.sent`) and
can safely be pushed again.
"""

from __future__ import annotations

import asyncio
import logging
import os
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
from conveyor_sdk.process.backoff import Backoff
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
"""The limit on records in flight until the client has measured the acknowledgement latency."""
QUICK, SLOW = 1 / 60, 1 / 8
"""Fractions of the timeout. A latency below `QUICK` doubles the window; above `SLOW` halves it."""

_OPTIONS = {
    "grpc.enable_retries": 0,
    "grpc.keepalive_time_ms": 10_000,
    "grpc.keepalive_timeout_ms": 5_000,
}

_log = logging.getLogger(__name__)

Method = grpc.aio.StreamStreamMultiCallable[ingress_pb2.PushRequest, ingress_pb2.PushResponse]
Stream = grpc.aio.StreamStreamCall[ingress_pb2.PushRequest, ingress_pb2.PushResponse]


def sidecar_address(environ: Mapping[str, str]) -> str:
    """Return the local sidecar's address, from `SIDECAR_ENDPOINT` or `GRPC_PORT`."""
    port = port_or_default(environ.get("GRPC_PORT"), SIDECAR_PORT)
    return environ.get("SIDECAR_ENDPOINT") or f"127.0.0.1:{port}"


class _Item:
    """A pushed record and the future that receives its outcome."""

    __slots__ = ("ended", "record", "sent", "size")

    def __init__(self, record: record_pb2.Record, size: int) -> None:
        self.record = record
        self.size = size
        self.sent = False
        self.ended: asyncio.Future[PushOutcome] = asyncio.get_running_loop().create_future()


class PushClient:
    """Pushes records into a pipeline through a sidecar and waits for their acknowledgement.

    Use it as an async context manager. Leaving the block waits for outstanding records.

    ```python
    async with PushClient("orders") as orders:
        outcome = await orders.push({"id": 17, "qty": 3})
    ```

    Concurrent pushes are sent in batches. The client retains each record until it is acknowledged
    and resends it after a reconnect. The sidecar recognizes resent records unless it has restarted;
    in that case a record may be written twice. No record is lost while this process is running.

    If the sidecar is unavailable, is draining, or runs no pipeline for the source, the client
    retries until the timeout.

    Args:
        source: The service name that the pipeline's source stage refers to.
        pipeline: Push only to this pipeline. By default, records go to every pipeline that reads
            the source.
        sidecar: The sidecar's `host:port`, or a function that returns it before each connection.
            Defaults to `SIDECAR_ENDPOINT`, or else port `GRPC_PORT` (9091) on this machine.
        timeout: The seconds that `push` waits for an acknowledgement. Defaults to 60.
        token: The token for a sidecar on this machine. Defaults to the one configured by
            `CONVEYOR_LOCAL_TOKEN`.
        patience: The former name of `timeout`.

    Raises:
        SdkError: The source name or `CONVEYOR_LOCAL_TOKEN` is invalid.
        TypeError: Both `timeout` and `patience` were passed.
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
        # `patience` is compared by identity, to detect an explicit value that equals the default.
        if timeout is not None and patience is not TIMEOUT_S:
            raise TypeError(both_names("PushClient", "timeout", "patience"))
        if not NAME_PATTERN.fullmatch(source):
            raise SdkError(f"{source!r} is not a valid source name; use a-z, 0-9 and -")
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
        self._trouble = "the sidecar has not responded"
        self._changed = asyncio.Event()
        self._running: asyncio.Task[None] | None = None

    async def __aenter__(self) -> PushClient:
        """Start connecting in the background. The sidecar need not be running yet."""
        self._running = asyncio.create_task(self._run(), name=f"push to {self.source}")
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Wait for outstanding records, unless the block raised, and then disconnect."""
        assert self._running is not None
        try:
            while kind is None and self._kept_records and not self._running.done():
                await self._changed.wait()
        finally:
            self._running.cancel()
            await asyncio.wait({self._running})
            for item in [*self._waiting, *(item for sent in self._sent.values() for item in sent)]:
                if not item.ended.done():
                    item.ended.set_exception(
                        PushError("the client was closed before the record was acknowledged")
                    )
                    item.ended.exception()  # Mark it as retrieved, in case no caller is waiting.

    async def push(self, value: object) -> PushOutcome:
        """Push a value or a `Record`, and wait until it is acknowledged.

        Returns:
            Whether the record was written or dead-lettered, at any stage of any pipeline.

        Raises:
            Reject: The record was rejected, for example because it is too large.
            CodecError: The value cannot be encoded.
            PushError: The record was not acknowledged in time. It may still be written.
        """
        if self._running is None:
            raise SdkError("the client is not open; use it in `async with`")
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
                f"a record for {self.source!r} was not acknowledged within {self._timeout_s:g} s: "
                f"{self._trouble}{'' if sent else '; it was never sent'}",
                sent=sent,
            ) from None

    def _add(self, item: _Item) -> _Item:
        self._keep(item, 1)
        self._waiting.append(item)
        self._notify()
        return item

    def _leave(self, item: _Item) -> None:
        """Drop a record whose caller has stopped waiting, unless it was already sent."""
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
        """Keep a connection open, reconnecting with exponential backoff."""
        backoff = Backoff(RETRY_MIN_S, RETRY_MAX_S, jitter=0.25)
        while True:
            self._credit.Clear()
            trouble, address = "the sidecar closed the stream", "an unknown address"
            try:
                address = self._sidecar if isinstance(self._sidecar, str) else self._sidecar()
                with own_connection(address):
                    await self._converse(address)
            except grpc.aio.AioRpcError as error:
                trouble = f"{error.code().name}: {error.details()}"
            # This includes errors from the user's `sidecar` function.
            except handler_errors() as error:
                if cancellations():
                    raise
                trouble = kind_of(error)[1]
            if trouble != self._trouble:
                _log.warning("cannot push to %s at %s, retrying: %s", self.source, address, trouble)
            self._trouble = trouble
            if self._credit.records_limit:
                backoff.reset()
            await asyncio.sleep(backoff.delay())

    async def _converse(self, address: str) -> None:
        """Push records over one connection until it ends.

        Raises:
            grpc.aio.AioRpcError: The connection broke, or the sidecar rejected the call.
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
        """Identify the client, resend unacknowledged batches, then send new ones."""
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
                continue  # The batch was acknowledged on this connection in the meantime.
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
        """Form a batch from the queued records and return its sequence number."""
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
        """Update the credit and resolve the futures of the acknowledged records."""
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
        """Adjust the window of records in flight to a batch's acknowledgement latency."""
        full = self._under_way >= self._window
        self._under_way -= records
        if took_s > SLOW * self._timeout_s:
            self._window = max(1, self._window // 2)
        elif took_s < QUICK * self._timeout_s and full:
            self._window = min(2 * self._window, KEPT_RECORDS_MAX)


def _end_without_writer(call: Stream, writing: asyncio.Task[None]) -> None:
    """Cancel a call whose writer has failed; otherwise its reader would wait forever."""
    error = None if writing.cancelled() else writing.exception()
    if error is not None and not call.done():  # The reader reports a broken stream.
        _log.error("cannot push a batch; it will be resent", exc_info=error)
        call.cancel()
