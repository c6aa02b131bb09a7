"""One stream between a sidecar and a source.

The sidecar opens and revokes partitions, grants credit for the whole stream as absolute limits, and
reports committed positions. The source sends batches, and ends each partition with `revoked`,
`finished` or `failure`. `partition_stream.py` handles a single partition.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from itertools import islice
from typing import Any

from conveyor_sdk._runtime.sources.credit import Credit
from conveyor_sdk._runtime.sources.partition_stream import (
    PartitionStream,
    Write,
    failure_of,
)
from conveyor_sdk._runtime.sources.stream_writer import StreamWriter
from conveyor_sdk.context import Context
from conveyor_sdk.handlers.calls.failures import handler_errors, kind_of
from conveyor_sdk.handlers.sources import Source
from conveyor_sdk.positions.log_offsets import LOG_MARKER
from conveyor_sdk.process.cancellation import cancellations
from conveyor_sdk.wire import record_pb2, source_pb2, tables_pb2

STOP_WITHIN_S = 10.0
"""How long a generator's `finally` blocks may take when its partition is revoked."""

LEFT_WITHIN_S = 2.0
"""How long yielded records may wait for credit at shutdown. Unsent records are read again later."""

NAMES_S = 1.0
"""How long the list of partitions is cached for opening them."""

InThread = Callable[..., Awaitable[Any]]

_log = logging.getLogger("conveyor_sdk.source_stream")


class SourceStream:
    """Serves one source to one sidecar.

    Args:
        source: The source to read.
        context: The `ctx` of its generators.
        write: Sends a message.
        in_thread: Runs a function in a thread.
        at_once: Whether `write` sends the message before it awaits, so that it is safe to cancel.
            gRPC's `write` is not.
    """

    def __init__(
        self,
        source: Source,
        context: Context,
        write: Write,
        in_thread: InThread,
        *,
        at_once: bool = False,
    ) -> None:
        self._source = source
        self._context = context
        self._in_thread = in_thread
        self._writer = StreamWriter(write)
        self._write = write if at_once else self._writer.write
        self._credit = Credit()
        self._names: dict[str, None] = {}
        self._names_until = 0.0
        self._open: dict[str, tuple[PartitionStream, asyncio.Task[None]]] = {}
        self._ended: dict[str, bytes] = {}
        self._ended_ready = asyncio.Event()
        self._told: dict[str, bytes] = {}
        self._told_more = asyncio.Event()
        self._leaving = False
        self._is_closed = False
        self._table_output: int = tables_pb2.TABLE_OUTPUT_UNSPECIFIED
        self._understood: frozenset[int] = frozenset()

    async def run(self, requests: AsyncIterator[source_pb2.ReadRequest]) -> None:
        """Serve until the stream closes or this is cancelled. No write is left in progress."""
        try:
            async with asyncio.TaskGroup() as group:
                telling = group.create_task(self._tell_ended())
                async for request in requests:
                    await self._handle(request, group)
                for partition, task in self._open.values():
                    partition.stop()
                    task.cancel()
                # Cancelling the callback now could lose the last position, which is not repeated.
                self._is_closed = True
                self._ended_ready.set()
                await asyncio.wait({telling}, timeout=STOP_WITHIN_S)
                telling.cancel()
        finally:
            await self._writer.settle()

    async def leave(self) -> None:
        """Close the generators at shutdown, and send the records that they have yielded.

        If the source has an `ended` callback, wait until it has been called for everything that was
        sent, or until this is cancelled.
        """
        self._leaving = True
        partitions = list(self._open.values())
        for partition, _ in partitions:
            partition.finish()
        if partitions:
            await asyncio.wait({task for _, task in partitions}, timeout=LEFT_WITHIN_S)
        if self._source.on_ended is not None:
            sent = {one.name: one.position for one, _ in partitions if one.has_sent}
            while not all(self._was_told(name, position) for name, position in sent.items()):
                self._told_more.clear()
                await self._told_more.wait()

    def _was_told(self, partition: str, position: bytes) -> bool:
        """Return whether `ended` has reached `position`. After a gap it may be beyond it."""
        told = self._told.get(partition, b"")
        return told >= position if self._source.stable_offsets else told == position

    async def _handle(self, request: source_pb2.ReadRequest, group: asyncio.TaskGroup) -> None:
        if request.HasField("call"):
            self._table_output = request.call.table_output
            self._understood = frozenset(request.understands)
        match request.WhichOneof("message"):
            case "open":
                if not self._leaving:
                    await self._open_partition(request.open, group)
            case "credit":
                self._credit.grant(request.credit)
            case "revoke":
                await self._revoke(request.revoke.partition)
            case "ended":
                self._note_ended(request.ended.partition, request.ended.position)

    def _note_ended(self, partition: str, position: bytes) -> None:
        if self._source.on_ended is not None:
            self._ended[partition] = position
            self._ended_ready.set()

    async def _open_partition(
        self, request: source_pb2.OpenPartition, group: asyncio.TaskGroup
    ) -> None:
        name = request.partition
        await self._close(name)
        if problem := self._source.config_problem(self._context.config):
            await self._say(failure_of(name, *kind_of(problem)))
            return
        before = cancellations()
        try:
            known = await self._knows(name)
        except handler_errors(cancellations() > before) as error:
            kind, reason, after = kind_of(error)
            await self._say(failure_of(name, kind, f"partitions: {reason}", after))
            return
        if not known:
            there = ", ".join(islice(self._names, 20))
            reason = f"the source has no partition {name!r}; it has: {there}"
            await self._say(failure_of(name, record_pb2.FAILURE_KIND_REJECT, reason, None))
            return
        if request.committed:
            self._note_ended(name, request.committed)
        resume = b"" if request.from_start else request.resume
        if resume and request.log_identity:
            resume += LOG_MARKER + request.log_identity
        partition = PartitionStream(
            self._source,
            name,
            resume,
            self._credit,
            self._write,
            table_output=self._table_output,
            plan=request.cut_plan,
            understood=self._understood,
        )
        task = group.create_task(partition.run(self._context))
        self._open[name] = (partition, task)
        task.add_done_callback(lambda done: self._forget(name, done))

    async def _knows(self, name: str) -> bool:
        """Return whether a partition exists. Partitions opened together share one listing."""
        time = asyncio.get_running_loop().time
        if name not in self._names or time() > self._names_until:
            self._names = dict.fromkeys(await self._source.partition_names())
            self._names_until = time() + NAMES_S
        return name in self._names

    def _forget(self, name: str, task: asyncio.Task[None]) -> None:
        if name in self._open and self._open[name][1] is task:
            del self._open[name]

    async def _close(self, name: str) -> PartitionStream | None:
        """Stop a partition and return it once it has stopped, or None if it is not open."""
        if name not in self._open:
            return None
        partition, task = self._open[name]
        partition.stop()
        _, unfinished = await asyncio.wait({task}, timeout=STOP_WITHIN_S)
        if unfinished:
            _log.error(
                "source %s, partition %s: the generator did not stop within %s s; its further "
                "records are ignored",
                self._source.name,
                name,
                STOP_WITHIN_S,
            )
        return partition

    async def _revoke(self, name: str) -> None:
        partition = await self._close(name)
        position = partition.position if partition is not None else b""
        await self._say(
            source_pb2.ReadResponse(revoked=source_pb2.Revoked(partition=name, position=position))
        )

    async def _say(self, message: source_pb2.ReadResponse) -> None:
        await self._write(message.SerializeToString())

    async def _tell_ended(self) -> None:
        while self._ended or not self._is_closed:
            await self._ended_ready.wait()
            await self._tell_pending()

    async def _tell_pending(self) -> None:
        """Call the `ended` callback with the newest position of each partition."""
        self._ended_ready.clear()
        ended, self._ended = self._ended, {}
        tell = self._source.on_ended
        if tell is None:
            return
        asked = inspect.signature(tell).parameters.keys()
        takes_partition = len(asked - {"ctx", "config"}) == 2
        if "ctx" in asked:
            tell = partial(tell, ctx=self._context)
        if "config" in asked:
            if self._source.config_problem(self._context.config):
                return  # The position is repeated when the partition opens with a valid config.
            tell = partial(tell, **self._source.config_argument(self._context.config))
        for partition, position in ended.items():
            before = cancellations()
            try:
                decoded = self._source.positions.decode(position)
                arguments = (partition, decoded) if takes_partition else (decoded,)
                if inspect.iscoroutinefunction(tell):
                    await tell(*arguments)
                elif (raised := await self._in_thread(_raised_by, tell, *arguments)) is not None:
                    raise raised
            except handler_errors(cancellations() > before):
                _log.exception(
                    "source %s, partition %s: the ended callback failed; it will be called again "
                    "with the next position",
                    self._source.name,
                    partition,
                )
            self._told[partition] = position
        self._told_more.set()


def _raised_by(function: Callable[..., Any], *arguments: object) -> BaseException | None:
    """Return the exception that `function` raises; a future cannot carry `StopIteration`."""
    try:
        function(*arguments)
    except handler_errors() as error:
        return error
    return None
