"""`RaftTransportService`: the receiving side of the gRPC transport.

A stream's first message names the sender, the recipient and the cluster. If any is wrong, the
stream is rejected with a descriptive status before more is read. With mutual TLS, a sender must
hold the certificate of the node that it claims to be, and the stream ends when that certificate
becomes invalid.

One snapshot is received at a time, into a spool that the receiver provides, so it is never held in
memory as a whole. Partial data survives a broken stream, and the next stream resumes from there.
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
    """The gRPC service that receives Raft messages for one node on a `grpc.aio` server."""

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
        """Close all peers' streams, so that the server can stop cleanly."""
        self._stopping.set()

    async def Hello(self, request: pb.HelloRequest, context: _Hello) -> pb.HelloReply:  # noqa: N802
        """Identify this node."""
        await self._check_certificate(NodeId(request.member.node_id), context)
        asker = decode_member(request.member)
        answer = self._receiver.hello(asker, joining=request.joining)
        if answer is None:
            await context.abort(grpc.StatusCode.UNAVAILABLE, "the node has not started yet")
        return encode_answer(answer)

    async def Exchange(  # noqa: N802
        self, request_iterator: AsyncIterator[pb.Packet], context: _Exchange
    ) -> AsyncIterator[pb.Welcome]:
        """Receive one peer's messages until its stream ends."""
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
                    forwarding=True,
                )
                await self._take(packets, greeting, admission, certificate, context)
            except (asyncio.CancelledError, GeneratorExit):
                # gRPC rejected something or the connection broke, possibly during the welcome.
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
        """Receive messages until the stream ends or has to be closed."""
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
        """Deliver messages until the stream ends. Return the error if it is corrupt."""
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
        """Receive one snapshot."""
        chunks = aiter(request_iterator)
        header = (await self._soon(chunks, pb.SnapshotChunk(), context)).header
        certificate = await self._check(header.greeting, context)
        if header.size > _SNAPSHOT_BYTES_MAX:
            await context.abort(
                grpc.StatusCode.RESOURCE_EXHAUSTED,
                f"the snapshot has {header.size} bytes, but the limit is {_SNAPSHOT_BYTES_MAX}",
            )
        if self._receiving.locked():
            await context.abort(grpc.StatusCode.UNAVAILABLE, "another snapshot is being received")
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
                if certificate is not None:  # The sender may have been revoked meanwhile.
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
        """Return the next item, with a timeout so that a silent sender cannot block others."""
        try:
            async with asyncio.timeout(_SILENCE_SECONDS):
                return await anext(stream, end)
        except TimeoutError:
            self.counters["streams_silent"] += 1
            await context.abort(
                grpc.StatusCode.DEADLINE_EXCEEDED, f"no data received for {_SILENCE_SECONDS:g} s"
            )

    async def _add(self, name: SnapshotName, offset: int, data: bytes) -> None:
        """Store a chunk in a thread. On cancellation, wait for that thread to finish."""
        work = asyncio.ensure_future(asyncio.to_thread(self._incoming.add, name, offset, data))
        try:
            await asyncio.shield(work)
        except asyncio.CancelledError:
            await asyncio.wait([work])
            raise

    async def AskSnapshotOffset(  # noqa: N802
        self, request: pb.SnapshotHeader, context: _Offset
    ) -> pb.SnapshotReceipt:
        """Return how much of a snapshot an interrupted stream has already delivered."""
        await self._check(request.greeting, context)
        try:
            _, name = _named(request)
        except Corrupt as error:
            await context.abort(grpc.StatusCode.DATA_LOSS, str(error))
        offset = self._incoming.offset(name)
        self.counters["snapshots_resumed"] += offset > 0
        return pb.SnapshotReceipt(offset=offset)

    async def _check(self, greeting: pb.Greeting, context: _Context) -> NodeCertificate | None:
        """Reject a sender that does not match its greeting or does not belong here."""
        certificate = await self._check_certificate(NodeId(greeting.sender), context)
        if problem := self._problem(greeting):
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, problem)
        return certificate

    async def _check_certificate(
        self, claimed: NodeId, context: _Context
    ) -> NodeCertificate | None:
        """Reject a sender that lacks the certificate of the node that it claims to be."""
        if self._credentials is None:
            return None
        try:
            certificate = self._credentials.peer(context.auth_context())
        except ValueError as error:
            self.counters["refused_certificate"] += 1
            await refuse_caller(context, error)
        if certificate.node_id != claimed:
            self.counters["refused_certificate"] += 1
            problem = (
                f"the caller claims to be node {claimed}, but has node {certificate.node_id}'s "
                "certificate"
            )
            await context.abort(grpc.StatusCode.PERMISSION_DENIED, problem)
        return certificate

    async def _until_distrusted(self, certificate: NodeCertificate | None) -> str:
        if self._credentials is None or certificate is None:
            await asyncio.Event().wait()
            raise AssertionError("unreachable: this event is never set")
        return await self._credentials.until_distrusted(certificate)

    def _problem(self, greeting: pb.Greeting) -> str:
        """Return why a stream is rejected, or an empty string."""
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
    """Return the counter name and the reason for rejecting a greeting, or None to accept."""
    if greeting.protocol != PROTOCOL_VERSION:
        return "refused_protocol", (
            f"this node uses protocol version {PROTOCOL_VERSION}, not {greeting.protocol}"
        )
    if greeting.cluster_id != identity.cluster_id:
        return "refused_foreign", (
            f"this is node {identity.node_id} of cluster {identity.cluster_id.hex()[:12]}, not of "
            f"cluster {greeting.cluster_id.hex()[:12]}"
        )
    if greeting.to != identity.node_id:
        return "refused_addressee", f"this is node {identity.node_id}, not node {greeting.to}"
    if greeting.sender == identity.node_id:
        return "refused_sender", (
            f"the sender and this node both have the node ID {greeting.sender}"
        )
    return None


def _named(header: pb.SnapshotHeader) -> tuple[Message, SnapshotName]:
    """Decode a snapshot header, or raise `Corrupt` if it is not one."""
    message = decode_message(header.message, header.greeting)
    if not isinstance(message.body, InstallSnapshot):
        raise Corrupt("the header does not describe a snapshot")
    return message, SnapshotName(message.body.meta.last_id, header.size, header.digest)
