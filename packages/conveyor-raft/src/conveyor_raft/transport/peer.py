"""`Peer`: the outgoing connection to one member, which reconnects automatically.

Each peer has its own task, channel and bounded outbox, so a slow or unavailable peer does not
affect the others. Both ends check each other's identity before any message passes.

gRPC's back-off is tuned for the internet, so it is replaced with a jittered back-off of at most one
second. A member that connects to this node is dialed immediately. After a certificate renewal, the
old connection stays in use until its successor is ready, so no heartbeat is lost.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial

import grpc
import tenacity

from conveyor_raft.core.messages import Message
from conveyor_raft.core.types import Member, NodeId
from conveyor_raft.transport.base import EntryTrace, Receiver
from conveyor_raft.transport.codec import encode_message
from conveyor_raft.transport.outbox import Outbox
from conveyor_raft.transport.tcp import Secured, SendingConnection, connect
from conveyor_raft.wire import raft_pb2 as pb
from conveyor_raft.wire import raft_pb2_grpc

_logger = logging.getLogger(__name__)

_PACKET_BYTES = 1024 * 1024
_CONNECT_SECONDS = 2.0
_RETIRE_SECONDS = 0.1
_BACK_OFF_SECONDS = 0.05
_BACK_OFF_SECONDS_MAX = 1.0
_NO_WAY_SECONDS = 30.0

_Stream = grpc.aio.StreamStreamCall[pb.Packet, pb.Welcome]


class _RefusedError(Exception):
    """The connection attempt failed or reached the wrong node, and should be retried."""


class _Connection:
    """One channel and its stream.

    `tcp` is the direct TCP connection, if there is one. A `retired` connection takes no more
    writes.
    """

    def __init__(
        self,
        stream: _Stream,
        resources: AsyncExitStack,
        offer: pb.TcpOffer | None = None,
        tcp: SendingConnection | None = None,
    ) -> None:
        self.stream = stream
        self.offer = offer or pb.TcpOffer()
        self.tcp = tcp
        self.retired = False
        self._resources = resources

    async def close(self) -> None:
        """Close the stream and its channel."""
        if self.tcp is not None:
            self.tcp.close()
        await self._resources.aclose()


class Peer:
    """The outgoing side of this node's communication with one member.

    `dial` opens a channel, `greet` creates the stream's first message, and `secure` returns the TLS
    settings for the direct TCP connection, if any.
    """

    def __init__(
        self,
        member: Member,
        receiver: Receiver,
        outbox: Outbox,
        *,
        dial: Callable[[Member], grpc.aio.Channel],
        greet: Callable[[Member], pb.Greeting],
        secure: Callable[[NodeId], Secured | None] = lambda to: None,
    ) -> None:
        self.member = member
        self.outbox = outbox
        self.messages_sent = 0
        self.packets_sent = 0
        self.lacks_forwarding = False
        """Whether the member was last seen running a release that cannot decode `Forward`."""
        self._receiver = receiver
        self._dial = dial
        self._greeting = greet
        self._secure = partial(secure, member.node_id)
        self.place = member
        """The member, with the address at which it was last reached."""
        self._met = member.raft_address
        self._refused_at = ""
        self._told: dict[str, str] = {}
        self._no_way = False
        """Whether the last direct TCP attempt failed. If so, the next stream does not wait for
        one.
        """
        self._line: _Connection | None = None
        self._next: _Connection | None = None
        self._stopping = False
        self._nudged = asyncio.Event()
        self._renewal = asyncio.Event()
        self._task = asyncio.get_running_loop().create_task(
            self._run(), name=f"raft peer {member.node_id}"
        )
        self._task.add_done_callback(self._ended)

    def send(self, message: Message, traces: Sequence[EntryTrace] = ()) -> None:
        """Send a message immediately if possible, or else put it in the outbox."""
        tcp = None if self._line is None else self._line.tcp
        if tcp is None or not tcp.is_free or self.outbox:
            self.outbox.put(message, traces)
            return
        try:
            tcp.send(message, traces)
        except Exception as error:
            self._receiver.transport_failed(error)
            return
        self.messages_sent += 1
        self.packets_sent += 1

    def stop(self) -> asyncio.Task[None]:
        """Start closing the connection, and return the task to await.

        If the connection breaks at the same moment, the task group reports that error instead of
        the cancellation. The `_stopping` flag covers that case.
        """
        self._stopping = True
        self._task.cancel()
        return self._task

    def nudge(self, address: str = "") -> None:
        """Skip the current back-off, because the member is up, possibly at a new address."""
        if address and address != self._met:
            self._met = address
            self._told.clear()
        self._nudged.set()

    def renew(self) -> None:
        """Open a new channel and switch to it once it is ready."""
        self._renewal.set()

    def _ended(self, task: asyncio.Task[None]) -> None:
        """Stop the node if the task fails, since the peer would never be contacted again."""
        if not task.cancelled() and (error := task.exception()) is not None:
            self._receiver.transport_failed(error)

    async def _run(self) -> None:
        node_id = self.member.node_id
        while not self._stopping:
            line: _Connection | None = await self._connect()
            self.outbox.connected = True
            self._receiver.peer_changed(node_id, up=True)
            try:
                while line is not None and not self._stopping:
                    await self._use(line)
                    line, self._next = self._next, None
            finally:
                self.outbox.connected = False
                self.outbox.clear()
                self._receiver.peer_changed(node_id, up=False)
                if self._next is not None:
                    await self._next.close()

    async def _use(self, line: _Connection) -> None:
        """Write to a connection until it ends or its successor is ready."""
        self._line = line
        try:
            async with asyncio.TaskGroup() as group:
                successor = group.create_task(self._make_successor())
                writer = group.create_task(self._write(line))
                beside = group.create_task(self._keep_tcp(line))
                # The peer sends nothing more, so this read returns when the stream ends.
                reader = group.create_task(line.stream.read())
                await asyncio.wait((successor, reader), return_when=asyncio.FIRST_COMPLETED)
                if successor.done() and not reader.done():
                    line.retired = True
                    self.outbox.rouse()
                    await asyncio.wait((reader,), timeout=_RETIRE_SECONDS)
                for task in (successor, writer, beside, reader):
                    task.cancel()
        except* (grpc.aio.AioRpcError, asyncio.InvalidStateError) as error:
            _logger.info(
                "the stream to node %s ended: %s",
                self.member.node_id,
                reason_of(error.exceptions[0]),
            )
        finally:
            self._line = None
            self._forget_cancellation()
            await line.close()

    def _forget_cancellation(self) -> None:
        """Clear a cancellation request that the task group left on this task.

        That happens when the group's last task fails while the group is exiting. The next timeout
        in this task would then be mistaken for a cancellation, and the peer would never reconnect.
        """
        task = asyncio.current_task()
        while task is not None and task.cancelling() and not self._stopping:
            task.uncancel()

    async def _keep_tcp(self, line: _Connection) -> None:
        """Maintain a direct TCP connection next to the stream, whenever one is possible."""
        while True:
            if line.tcp is not None:
                await line.tcp.ended.wait()
                line.tcp = None
            await asyncio.sleep(_NO_WAY_SECONDS if self._no_way else _BACK_OFF_SECONDS_MAX)
            line.tcp = await connect(self.place.raft_address, line.offer, self._secure)
            self._no_way = line.tcp is None

    async def _make_successor(self) -> None:
        await self._renewal.wait()
        self._next = await self._connect()

    async def _connect(self) -> _Connection:
        """Connect to the member, retrying until it succeeds."""
        async for attempt in tenacity.AsyncRetrying(
            retry=tenacity.retry_if_exception_type(_RefusedError),
            wait=tenacity.wait_random_exponential(_BACK_OFF_SECONDS, _BACK_OFF_SECONDS_MAX),
            sleep=self._pause,
        ):
            with attempt:
                place = self._choose()
                # Use a new channel per attempt, to bypass gRPC's own back-off.
                async with AsyncExitStack() as resources:
                    self._renewal.clear()
                    channel = self._dial(place)
                    await resources.enter_async_context(channel)
                    stream, offer = await self._greet(raft_pb2_grpc.RaftStub(channel), place)
                    resources.callback(stream.cancel)
                    # Connect before the stream is used, or TCP messages could overtake its
                    # messages.
                    tcp = None
                    if not self._no_way:
                        tcp = await connect(place.raft_address, offer, self._secure)
                        self._no_way = tcp is None
                    self.place, self._refused_at = place, ""
                    self._told.clear()
                    return _Connection(stream, resources.pop_all(), offer, tcp)
        raise AssertionError("unreachable: the attempts never end")

    def _choose(self) -> Member:
        """Alternate between the member's last seen address and its address in the log."""
        if self._refused_at == self._met:
            return self.member
        return self.member._replace(raft_address=self._met)

    async def _pause(self, seconds: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._nudged.wait()
        self._nudged.clear()

    async def _greet(
        self, stub: raft_pb2_grpc.RaftAsyncStub, place: Member
    ) -> tuple[_Stream, pb.TcpOffer]:
        stream: _Stream = stub.Exchange()
        try:
            async with asyncio.timeout(_CONNECT_SECONDS):
                await stream.write(pb.Packet(greeting=self._greeting(self.member)))
                welcome = await stream.read()
        except (TimeoutError, grpc.aio.AioRpcError, asyncio.InvalidStateError) as error:
            raise self._refused(place, reason_of(error)) from error
        known = self.member.incarnation
        if not isinstance(welcome, pb.Welcome):
            raise self._refused(place, "it closed the stream")
        if welcome.node_id != self.member.node_id or known not in {b"", welcome.incarnation}:
            raise self._refused(
                place, f"node {welcome.node_id} responds there with another data directory"
            )
        self.lacks_forwarding = not welcome.forwarding
        return stream, welcome.tcp

    def _refused(self, place: Member, reason: str) -> _RefusedError:
        self._refused_at = place.raft_address
        if reason != self._told.get(place.raft_address):
            self._told[place.raft_address] = reason
            _logger.info(
                "cannot connect to node %s at %s yet: %s",
                self.member.node_id,
                place.raft_address,
                reason,
            )
        return _RefusedError(reason)

    async def _write(self, line: _Connection) -> None:
        """Send the outbox's messages until the connection is retired."""
        outbox, stream = self.outbox, line.stream
        while not line.retired:
            batch = await outbox.take(_PACKET_BYTES)
            if line.tcp is not None and await line.tcp.drained():
                for message, traces in batch:
                    line.tcp.send(message, traces)
                self.messages_sent += len(batch)
                self.packets_sent += 1
                continue
            messages = [encode_message(message, traces) for message, traces in batch]
            if messages:
                await stream.write(pb.Packet(messages=messages))
                self.messages_sent += len(messages)
                self.packets_sent += 1
        if line.tcp is not None:
            await line.tcp.finish()
        await stream.done_writing()


def reason_of(error: BaseException) -> str:
    """Return a one-line reason for a failed call."""
    if isinstance(error, grpc.aio.AioRpcError):
        # gRPC nests its reasons, and the last one is the most useful.
        details = error.details() or ""
        if "Hostname Verification Check failed" in details:
            return (
                "the server's certificate belongs to another node, or to no node of this trust "
                "domain"
            )
        if error.code() is grpc.StatusCode.UNAVAILABLE:
            details = details.rpartition(": ")[2]
        return f"{error.code().name}: {details}"
    return str(error) or type(error).__name__
