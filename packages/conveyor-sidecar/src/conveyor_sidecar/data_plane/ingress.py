"""`Ingress.Push`, through which applications push records to their local sidecar.

A request gets its response once its records, and all records derived from them, are acknowledged:
written, filtered or dead-lettered. Until then the application retains them, and after a broken
stream it resends them with the same sequence numbers. The sidecar stores nothing durably.

`push_clients.py` holds the per-client state. A restarted sidecar has none and treats resent records
as new, so delivery is at least once.

The following are bounded: the number of streams, the credit of each stream (a share of
`WINDOWS_BYTES`; records inside the engine count against its limits), the records per request, and
the number of tracked clients.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from typing import Any

import grpc
import grpc.aio
from google.protobuf.message import DecodeError

from conveyor_registry.model import is_name
from conveyor_sdk.carrier import RECORD_BYTES_MAX, push_records
from conveyor_sdk.wire import closed_pb2, record_pb2
from conveyor_sidecar.data_plane.push_clients import ClientStream, Context, PushingClient
from conveyor_sidecar.routing.services.pushed_sources import (
    PushedBatch,
    PushedSources,
    TooManySources,
)

logger = logging.getLogger(__name__)

INGRESS_SERVICE = "conveyor.service.v1.Ingress"
RUNNING_WITHIN_S = 5.0
"""How long a push waits for a matching pipeline to run before it is rejected."""
WINDOW_BYTES = 1024 * 1024
WINDOWS_BYTES = 16 * 1024 * 1024
REQUEST_RECORDS_MAX = 10_000
CLIENTS_REMEMBERED_MAX = 4_096
CLIENT_ID_CHARACTERS_MAX = 128


class PushRejected(Exception):  # noqa: N818
    """Aborts a push stream with this status."""

    def __init__(self, code: grpc.StatusCode, text: str) -> None:
        super().__init__(text)
        self.code = code
        self.text = text


class Ingress:
    """Serves `Ingress.Push`.

    Args:
        sources: Receives the records.
        register: Called when a new pushed source must be registered with the routers.
        streams_max: The maximum number of streams; further ones are rejected.
    """

    def __init__(
        self, sources: PushedSources, register: Callable[[], None], *, streams_max: int = 1_024
    ) -> None:
        self._sources = sources
        self._register = register
        self.streams_max = streams_max
        self._clients: dict[tuple[str, str, str], PushingClient] = {}
        self._names: dict[ClientStream, str] = {}
        self._streams = 0
        self._leaving = False

    @property
    def streams(self) -> int:
        """The number of open push streams."""
        return self._streams

    @property
    def connected(self) -> set[str]:
        """The names of the sources that have open push streams."""
        return set(self._names.values())

    def leave(self) -> None:
        """Start draining: complete the records in flight, and accept no new ones."""
        self._leaving = True
        for stream in self._names:
            stream.wake()

    async def push(self, requests: object, context: Context) -> None:
        """Serve one push stream."""
        self._streams += 1
        try:
            await self._serve(context)
        except PushRejected as refusal:
            logger.info("rejected a push from %s: %s", context.peer(), refusal.text)
            await context.abort(refusal.code, refusal.text)
        finally:
            self._streams -= 1

    async def _serve(self, context: Context) -> None:
        if self._leaving:
            raise _drained()
        if self._streams > self.streams_max:
            raise PushRejected(
                grpc.StatusCode.RESOURCE_EXHAUSTED,
                f"this sidecar already has the maximum of {self.streams_max} push streams",
            )
        first = _parsed(await context.read())
        if first is None:
            return
        source, pipeline = first.source, first.pipeline
        if not is_name(source) or not 0 < len(first.client_id) <= CLIENT_ID_CHARACTERS_MAX:
            raise _invalid("the first request must set a valid source and client_id")
        await self._until_running(source, pipeline)
        client = self._client(first)
        share = max(1, min(WINDOW_BYTES, WINDOWS_BYTES // self._streams))
        if client.stream is not None and not client.stream.broken.done():
            text = f"client {first.client_id!r} has opened another stream, which replaces this one"
            client.stream.broken.set_exception(PushRejected(grpc.StatusCode.ABORTED, text))
        client.stream = stream = ClientStream(share)
        self._names[stream] = source
        try:
            await self._carry(context, first, client, stream)
        finally:
            del self._names[stream]
            if client.stream is stream:
                client.gone(self._sources.take_back)

    async def _carry(
        self,
        context: Context,
        first: closed_pb2.ClosedPushRequest,
        client: PushingClient,
        stream: ClientStream,
    ) -> None:
        """Read requests and write responses concurrently until both are complete.

        Raises:
            PushRejected: The stream is aborted before that.
        """
        source, pipeline = first.source, first.pipeline

        async def read_all() -> None:
            request: closed_pb2.ClosedPushRequest | None = first
            while request is not None:
                self._take(request, client, stream, source, pipeline)
                request = _parsed(await context.read())

        def is_over() -> bool:
            if self._leaving:
                return all(batch.due == batch.queued for batch in client.open.values())
            return reading.done() and not client.open

        reading = asyncio.create_task(read_all())
        reading.add_done_callback(lambda _: stream.wake())
        writing = asyncio.create_task(stream.write_answers(context, is_over))
        watching = asyncio.create_task(self._watch(source, pipeline))
        tasks: tuple[asyncio.Future[None], ...] = (reading, writing, watching, stream.broken)
        try:
            while not writing.done():
                pending = [task for task in tasks if not task.done()]
                done, _ = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    task.result()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            await stream.settle()
        if self._leaving:
            raise _drained()

    def _take(
        self,
        request: closed_pb2.ClosedPushRequest,
        client: PushingClient,
        stream: ClientStream,
        source: str,
        pipeline: str,
    ) -> None:
        """Queue a request's records, unless they are already in flight or acknowledged."""
        sequence, records = request.sequence, request.records
        if not sequence and not records:
            return
        if sequence <= stream.last:
            raise _invalid(
                f"sequence {sequence} came after {stream.last}; sequences must increase within a "
                "stream"
            )
        if request.source not in ("", source) or request.pipeline not in ("", pipeline):
            raise _invalid(
                "a stream pushes to one source; open another stream for a different source or "
                "pipeline"
            )
        if len(records) > REQUEST_RECORDS_MAX:
            raise _invalid(f"a request may have at most {REQUEST_RECORDS_MAX} records")
        if not stream.has_credit:
            raise _invalid("a request was sent without credit; wait for more credit before sending")
        stages = self._sources.stages(source, pipeline)
        if not stages:  # A batch queued for no stage would never be delivered.
            text = f"no pipeline reads source {source!r} at the moment; retry the push"
            raise PushRejected(grpc.StatusCode.UNAVAILABLE, text)
        stream.receive(sequence, len(records), sum(map(len, records)))
        if (known := client.open.get(sequence)) is not None:
            self._sources.repeat(known, stages)
            if not known.queued:
                stream.taken(sequence)
            return
        failures = _refused(records)
        if client.has_ended(sequence) or len(failures) == len(records):
            stream.answer(sequence, failures, client.outcome(sequence))
            return
        for failure in reversed(failures):
            del records[failure.index]
        body, lengths = push_records(request)
        batch = PushedBatch(client, sequence, body, lengths, failures)
        client.open[sequence] = batch
        self._sources.add(batch, stages)

    async def _until_running(self, source: str, pipeline: str) -> None:
        try:
            if self._sources.want(source):
                self._register()
        except TooManySources as error:
            raise PushRejected(grpc.StatusCode.RESOURCE_EXHAUSTED, str(error)) from None
        try:
            async with asyncio.timeout(RUNNING_WITHIN_S):
                await self._sources.until_running(source, pipeline)
        except TimeoutError:
            if self._leaving:
                raise _drained() from None
            wanted = f"pipeline {pipeline!r}" if pipeline else "a pipeline"
            raise PushRejected(
                grpc.StatusCode.NOT_FOUND,
                f"{wanted} that reads source {source!r} does not run here; apply one, or run "
                "`conveyor describe pipeline` to see what it is waiting for",
            ) from None

    async def _watch(self, source: str, pipeline: str) -> None:
        """Check that a pipeline reads the source for as long as the stream is open.

        Raises:
            PushRejected: No pipeline reads it any more.
        """
        while True:
            await self._sources.until_running(source, pipeline, running=False)
            if self._leaving:
                return  # Records in the engine still complete.
            await self._until_running(source, pipeline)

    def _client(self, first: closed_pb2.ClosedPushRequest) -> PushingClient:
        """Return a client's state, evicting the least recently used idle client if needed."""
        key = (first.client_id, first.source, first.pipeline)
        client = self._clients.pop(key, None) or PushingClient()
        self._clients[key] = client
        if len(self._clients) > CLIENTS_REMEMBERED_MAX:
            idle = (n for n, one in self._clients.items() if one.stream is None and not one.open)
            self._clients.pop(next(idle, ("", "", "")), None)
        return client


def add_ingress(ingress: Ingress, server: grpc.aio.Server) -> None:
    """Register the service with a handler for serialized messages."""
    handler: grpc.RpcMethodHandler[bytes, bytes] = grpc.stream_stream_rpc_method_handler(
        ingress.push
    )
    server.add_generic_rpc_handlers(
        (grpc.method_handlers_generic_handler(INGRESS_SERVICE, {"Push": handler}),)
    )


def _parsed(data: Any) -> closed_pb2.ClosedPushRequest | None:
    """Parse a request, or return None at the end of the stream."""
    if not isinstance(data, bytes):
        return None
    try:
        return closed_pb2.ClosedPushRequest.FromString(data)
    except DecodeError as error:
        raise _invalid("the request is not a valid PushRequest") from error


def _refused(records: Sequence[bytes]) -> list[record_pb2.Failure]:
    """Return a failure for each record that is too large or malformed."""
    failures = []
    for index, record in enumerate(records):
        reason = ""
        if len(record) > RECORD_BYTES_MAX:
            reason = f"a record has {len(record)} bytes; the limit is {RECORD_BYTES_MAX}"
        else:
            try:
                record_pb2.Record.FromString(record)
            except DecodeError:
                reason = "it is not a valid Record"
        if reason:
            kind = record_pb2.FAILURE_KIND_REJECT
            failures.append(record_pb2.Failure(index=index, kind=kind, reason=reason))
    return failures


def _invalid(text: str) -> PushRejected:
    return PushRejected(grpc.StatusCode.INVALID_ARGUMENT, text)


def _drained() -> PushRejected:
    text = "this sidecar is stopping; resend unacknowledged records to its replacement"
    return PushRejected(grpc.StatusCode.UNAVAILABLE, text)
