"""`RaftTransportService`: the receiving half of the gRPC transport.

Rules kept: a stream says in its first message who speaks, to whom, and in which cluster, and is
refused with a status that says what is wrong before anything else of it is read; with credentials,
nobody speaks for a node but whoever has its certificate, for as long as that is valid.

One snapshot is received at a time, into the room that the receiver makes for it, and never as a
whole in memory; what has arrived of it outlives its stream, and the next one goes on from there.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any, TypeVar

import grpc

from conveyor_raft.core.incoming import Incoming, Pieces, SnapshotName
from conveyor_raft.core.messages import InstallSnapshot, Message
from conveyor_raft.core.types import Identity, Incarnation, Member, NodeId
from conveyor_raft.errors import Corrupt, RaftError
from conveyor_raft.transport.base import EntryTrace, Receiver
from conveyor_raft.transport.codec import (
    PROTOCOL_VERSION,
    decode_member,
    decode_message,
    decode_traces,
    encode_answer,
)
from conveyor_raft.transport.rpc_errors import refuse_caller
from conveyor_raft.transport.tcp import Admission, TcpListener
from conveyor_raft.wire import raft_pb2 as pb
from conveyor_raft.wire import raft_pb2_grpc

if TYPE_CHECKING:
    from conveyor_raft.transport.certificates import NodeCertificate
    from conveyor_raft.transport.credentials import Credentials

T = TypeVar("T")
E = TypeVar("E")

_SNAPSHOT_BYTES_MAX = 1 << 40
_SILENCE_SECONDS = 10.0

_Exchange = grpc.aio.ServicerContext[pb.Packet, pb.Welcome]
_Snapshot = grpc.aio.ServicerContext[pb.SnapshotChunk, pb.SnapshotReceipt]
_Offset = grpc.aio.ServicerContext[pb.SnapshotHeader, pb.SnapshotReceipt]
_Context = grpc.aio.ServicerContext[Any, Any]
_Hello = grpc.aio.ServicerContext[pb.HelloRequest, pb.HelloReply]


class RaftTransportService(raft_pb2_grpc.RaftServicer):
    """Serves the raft port of one node; register it on a `grpc.aio` server."""

    def __init__(
        self,
        receiver: Receiver,
        called_by: Callable[[Member], AbstractContextManager[None]] = lambda member: nullcontext(),
        credentials: Credentials | None = None,
        tcp: TcpListener | None = None,
    ) -> None:
        self._receiver = receiver
        self._tcp = tcp or TcpListener()
        self._credentials = credentials
        self._called_by = called_by
        self._receiving = asyncio.Lock()
        self._incoming = Incoming[Pieces](receiver.spool)
        self.counters: Counter[str] = Counter()
        self._stopping = asyncio.Event()

    def hang_up(self) -> None:
        """End the streams of all peers, so that the server can stop without breaking them."""
        self._stopping.set()

    async def Hello(self, request: pb.HelloRequest, context: _Hello) -> pb.HelloReply:  # noqa: N802
        """Say who this node is."""
        await self._check_certificate(NodeId(request.member.node_id), context)
        asker = decode_member(request.member)
        answer = self._receiver.hello(asker, joining=request.joining)
        if answer is None:
            await context.abort(grpc.StatusCode.UNAVAILABLE, "the node has not started yet")
        return encode_answer(answer)

    async def Exchange(  # noqa: N802
        self, request_iterator: AsyncIterator[pb.Packet], context: _Exchange
    ) -> AsyncIterator[pb.Welcome]:
        """Take the messages of one peer for as long as it keeps the stream."""
        packets = aiter(request_iterator)
        greeting = (await self._soon(packets, pb.Packet(), context)).greeting
        certificate = await self._check(greeting, context)
        identity = self._receiver.identity()
        assert identity is not None
        caller = Member(
            NodeId(greeting.sender),
            greeting.raft_address,
            incarnation=Incarnation(greeting.incarnation),
        )
        admission = self._tcp.admit(greeting, self._hand_over)
        with self._called_by(caller):
            try:
                yield pb.Welcome(
                    node_id=identity.node_id,
                    incarnation=identity.incarnation,
                    tcp=self._tcp.offer(admission),
                )
                await self._take(packets, greeting, admission, certificate, context)
            except (asyncio.CancelledError, GeneratorExit):
                # gRPC itself has refused something, or the line broke, perhaps under the welcome.
                self.counters["streams_broken"] += 1
                raise
            finally:
                self._tcp.dismiss(admission)

    async def _take(
        self,
        packets: AsyncIterator[pb.Packet],
        greeting: pb.Greeting,
        admission: Admission,
        certificate: NodeCertificate | None,
        context: _Exchange,
    ) -> None:
        """Take messages until the stream ends, or must."""
        async with asyncio.TaskGroup() as group:
            reading = group.create_task(self._read(packets, greeting))
            stopping = group.create_task(self._stopping.wait())
            expiring = group.create_task(self._until_distrusted(certificate))
            tasks = (reading, stopping, expiring)
            await asyncio.wait((*tasks, admission.corrupt), return_when=asyncio.FIRST_COMPLETED)
            for task in tasks:
                task.cancel()
        problem = "" if reading.cancelled() else reading.result()
        if admission.corrupt.done():
            self.counters["refused_corrupt"] += 1
            problem = admission.corrupt.result()
        if problem:
            await context.abort(grpc.StatusCode.DATA_LOSS, problem)
        if not expiring.cancelled():
            self.counters["refused_certificate"] += 1
            await context.abort(grpc.StatusCode.UNAUTHENTICATED, expiring.result())

    async def _read(self, packets: AsyncIterator[pb.Packet], greeting: pb.Greeting) -> str:
        """Hand over what arrives until the stream ends; return why it must not go on."""
        async for packet in packets:
            try:
                messages = [decode_message(wire, greeting) for wire in packet.messages]
            except Corrupt as error:
                self.counters["refused_corrupt"] += 1
                return str(error)
            traces = [trace for wire in packet.messages for trace in decode_traces(wire)]
            self._hand_over(messages, traces)
        return ""

    def _hand_over(self, messages: Sequence[Message], traces: Sequence[EntryTrace]) -> None:
        self.counters["messages_received"] += len(messages)
        self._receiver.receive(messages, traces)

    async def SendSnapshot(  # noqa: N802
        self, request_iterator: AsyncIterator[pb.SnapshotChunk], context: _Snapshot
    ) -> pb.SnapshotReceipt:
        """Take one whole snapshot."""
        chunks = aiter(request_iterator)
        header = (await self._soon(chunks, pb.SnapshotChunk(), context)).header
        certificate = await self._check(header.greeting, context)
        if header.size > _SNAPSHOT_BYTES_MAX:
            await context.abort(
                grpc.StatusCode.RESOURCE_EXHAUSTED,
                f"the snapshot has {header.size} bytes, at most {_SNAPSHOT_BYTES_MAX} are taken",
            )
        if self._receiving.locked():
            await context.abort(grpc.StatusCode.UNAVAILABLE, "another snapshot is arriving")
        async with self._receiving:
            try:
                message, name = _named(header)
                offset = header.offset
                while (chunk := await self._soon(chunks, None, context)) is not None:
                    await self._add(name, offset, chunk.data)
                    offset += len(chunk.data)
                    if offset > header.size:
                        break
                if offset != header.size:
                    raise Corrupt(f"the stream ended at byte {offset} of {header.size}")
                if certificate is not None:  # its sender may have been refused meanwhile
                    await self._check_certificate(certificate.node_id, context)
                await self._receiver.receive_snapshot(message, self._incoming.take(name))
            except Corrupt as error:
                self.counters["refused_corrupt"] += 1
                await context.abort(grpc.StatusCode.DATA_LOSS, str(error))
            except OSError as error:
                self.counters["refused_no_room"] += 1
                await context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, str(error))
            except RaftError as error:
                await context.abort(grpc.StatusCode.FAILED_PRECONDITION, str(error))
        self.counters["snapshots_received"] += 1
        return pb.SnapshotReceipt()

    async def _soon(self, stream: AsyncIterator[T], end: E, context: _Context) -> T | E:
        """Return what comes next; refuse to wait for it for ever: others may want to send."""
        try:
            async with asyncio.timeout(_SILENCE_SECONDS):
                return await anext(stream, end)
        except TimeoutError:
            self.counters["streams_silent"] += 1
            await context.abort(
                grpc.StatusCode.DEADLINE_EXCEEDED, f"nothing has come for {_SILENCE_SECONDS:g} s"
            )

    async def _add(self, name: SnapshotName, offset: int, data: bytes) -> None:
        """Keep a piece, in a thread; a stream that ends meanwhile leaves nobody at work behind."""
        work = asyncio.ensure_future(asyncio.to_thread(self._incoming.add, name, offset, data))
        try:
            await asyncio.shield(work)
        except asyncio.CancelledError:
            await asyncio.wait([work])
            raise

    async def AskSnapshotOffset(  # noqa: N802
        self, request: pb.SnapshotHeader, context: _Offset
    ) -> pb.SnapshotReceipt:
        """Say how much of a snapshot is here, from a stream that broke."""
        await self._check(request.greeting, context)
        try:
            _, name = _named(request)
        except Corrupt as error:
            await context.abort(grpc.StatusCode.DATA_LOSS, str(error))
        offset = self._incoming.offset(name)
        self.counters["snapshots_resumed"] += offset > 0
        return pb.SnapshotReceipt(offset=offset)

    async def _check(self, greeting: pb.Greeting, context: _Context) -> NodeCertificate | None:
        """Refuse who is not what the greeting says, or has nothing to say here."""
        certificate = await self._check_certificate(NodeId(greeting.sender), context)
        if problem := self._problem(greeting):
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, problem)
        return certificate

    async def _check_certificate(
        self, claimed: NodeId, context: _Context
    ) -> NodeCertificate | None:
        """Refuse who claims to be a node and has not its certificate."""
        if self._credentials is None:
            return None
        try:
            certificate = self._credentials.peer(context.auth_context())
        except ValueError as error:
            self.counters["refused_certificate"] += 1
            await refuse_caller(context, error)
        if certificate.node_id != claimed:
            self.counters["refused_certificate"] += 1
            problem = f"node {claimed} is claimed with node {certificate.node_id}'s certificate"
            await context.abort(grpc.StatusCode.PERMISSION_DENIED, problem)
        return certificate

    async def _until_distrusted(self, certificate: NodeCertificate | None) -> str:
        if self._credentials is None or certificate is None:
            await asyncio.Event().wait()
            raise AssertionError("unreachable: nobody sets this event")
        return await self._credentials.until_distrusted(certificate)

    def _problem(self, greeting: pb.Greeting) -> str:
        """Return why this stream is refused, or nothing."""
        identity = self._receiver.identity()
        if identity is None:
            return "this node has no cluster yet"
        refusal = refuse(greeting, identity)
        if refusal is None:
            return ""
        counter, problem = refusal
        self.counters[counter] += 1
        return problem


def refuse(greeting: pb.Greeting, identity: Identity) -> tuple[str, str] | None:
    """Return why a node takes no stream with this greeting, and what to count; None: it does."""
    if greeting.protocol != PROTOCOL_VERSION:
        return "refused_protocol", (
            f"this node speaks version {PROTOCOL_VERSION} of the protocol, not {greeting.protocol}"
        )
    if greeting.cluster_id != identity.cluster_id:
        return "refused_foreign", (
            f"this is node {identity.node_id} of the cluster {identity.cluster_id.hex()[:12]},"
            f" not of {greeting.cluster_id.hex()[:12]}"
        )
    if greeting.to != identity.node_id:
        return "refused_addressee", f"this is node {identity.node_id}, not node {greeting.to}"
    if greeting.sender == identity.node_id:
        return "refused_sender", (
            f"node {greeting.sender} is this node itself; another has the same id"
        )
    return None


def _named(header: pb.SnapshotHeader) -> tuple[Message, SnapshotName]:
    """Return what a header announces; raise `Corrupt` if that is no snapshot."""
    message = decode_message(header.message, header.greeting)
    if not isinstance(message.body, InstallSnapshot):
        raise Corrupt("the header announces no snapshot")
    return message, SnapshotName(message.body.meta.last_id, header.size, header.digest)
