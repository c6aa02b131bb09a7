"""`GrpcTransport`: one long-lived gRPC stream in each direction between two nodes.

A stream message costs a third of a unary call, and streams preserve order and allow pipelining.
Messages that accumulate during a write are sent together, so a slow link gets larger packets
instead of a longer queue.

Invariants:

* `grpc.so_reuseport` is off. Otherwise two nodes could bind the same port without an error and each
  receive part of the messages.
* Both ends of a stream check each other's identity before any message passes, by certificate if
  there are credentials.
* An unavailable or slow peer does not delay the others (see `peer`).
* A member that has moved is also dialed at the last address from which it called or responded to
  `hello`, until its entry in the membership changes.
* Each snapshot has its own connection, so heartbeats never queue behind its chunks. The number of
  concurrent snapshots and their rate are limited.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import grpc

from conveyor_raft.bootstrap.formation import Answer
from conveyor_raft.core.messages import Message
from conveyor_raft.core.types import Identity, Member, NodeId
from conveyor_raft.errors import ListenError
from conveyor_raft.storage.snapshots import OpenSnapshot
from conveyor_raft.support.forks import disown_port, own_port
from conveyor_raft.support.shielded_tasks import spare_grpc_servers
from conveyor_raft.transport.base import EntryTrace, Receiver
from conveyor_raft.transport.channels import make_server, open_channel
from conveyor_raft.transport.codec import (
    decode_answer,
    encode_greeting,
    encode_member,
    encode_message,
)
from conveyor_raft.transport.outbox import Outbox
from conveyor_raft.transport.peer import Peer, reason_of
from conveyor_raft.transport.rate_limiter import RateLimiter
from conveyor_raft.transport.service import RaftTransportService
from conveyor_raft.transport.tcp import Secured, TcpListener
from conveyor_raft.wire import raft_pb2 as pb
from conveyor_raft.wire import raft_pb2_grpc

if TYPE_CHECKING:
    from conveyor_raft.transport.credentials import Credentials

Check = Callable[[grpc.aio.ServicerContext[Any, Any]], str | None]
"""Authorizes a call, or raises `ValueError` with the reason.

Returns the caller's name for the audit log, or None if callers are not authenticated.
"""

_MESSAGE_BYTES_MAX = 16 * 1024 * 1024
_HELLO_SECONDS = 1.0
_SNAPSHOT_SECONDS = 60.0
_SNAPSHOT_BYTES_PER_SECOND_MIN = 1024 * 1024
_CALLERS_MAX = 64
_SNAPSHOTS_AT_ONCE = 2
_STOP_SECONDS = 0.5
_COMMON_OPTIONS = {
    "grpc.max_send_message_length": _MESSAGE_BYTES_MAX,
    "grpc.max_receive_message_length": _MESSAGE_BYTES_MAX,
    # Keepalives let both ends detect a silently dead connection, as in a network partition.
    "grpc.keepalive_time_ms": 2_000,
    "grpc.keepalive_timeout_ms": 3_000,
    "grpc.http2.max_pings_without_data": 0,
}
_SERVER_OPTIONS = (
    *_COMMON_OPTIONS.items(),
    ("grpc.so_reuseport", 0),
    ("grpc.server_handshake_timeout_ms", 5_000),
    ("grpc.max_concurrent_streams", 32),
    # A node that was frozen receives all its peers' pings at once and must not disconnect them.
    ("grpc.http2.max_ping_strikes", 0),
    ("grpc.keepalive_permit_without_calls", 1),
)
_CLIENT_OPTIONS = {**_COMMON_OPTIONS, "grpc.min_reconnect_backoff_ms": 2_000}


class GrpcTransport:
    """The default `RaftTransport`, which uses gRPC.

    Args:
        listen: The address to bind.
        advertise: The address that peers should use. Defaults to the bound address.
        credentials: Enables mutual TLS. Without it, traffic is plaintext and unauthenticated.
        outbox_bytes_max: The maximum number of bytes queued for one peer.
        chunk_bytes: The chunk size of snapshot transfers.
        snapshot_rate_bytes: The maximum bytes per second of all snapshot transfers together.
    """

    def __init__(
        self,
        listen: str,
        *,
        advertise: str | None = None,
        credentials: Credentials | None = None,
        outbox_bytes_max: int = 16 * 1024 * 1024,
        chunk_bytes: int = 256 * 1024,
        snapshot_rate_bytes: int = 64 * 1024 * 1024,
    ) -> None:
        self._listen = listen
        self._credentials = credentials
        self._offered: list[Callable[[grpc.aio.Server, Check], None]] = []
        self._watching: asyncio.Task[None] | None = None
        self._known: dict[str, NodeId] = {}
        self._advertise = advertise
        self._outbox_bytes_max = outbox_bytes_max
        self._chunk_bytes = chunk_bytes
        self._pace = RateLimiter(snapshot_rate_bytes)
        self._sending = asyncio.Semaphore(_SNAPSHOTS_AT_ONCE)
        self._server: grpc.aio.Server | None = None
        self._service: RaftTransportService | None = None
        self._tcp = TcpListener()
        self._receiver: Receiver | None = None
        self._identity: Identity | None = None
        self._address = ""
        self._port = 0
        self._members: dict[NodeId, Member] = {}
        self._callers: dict[NodeId, Member] = {}
        self._peers: dict[NodeId, Peer] = {}
        self._leaving: set[asyncio.Task[None]] = set()
        self._counters: Counter[str] = Counter()

    def offer(self, register: Callable[[grpc.aio.Server, Check], None]) -> None:
        """Register another service for `start` to serve on the same port."""
        self._offered.append(register)

    async def start(self, receiver: Receiver) -> str:
        """Bind the port and start serving."""
        server = make_server(_SERVER_OPTIONS)
        try:
            if self._credentials is None:
                port = server.add_insecure_port(self._listen)
            else:
                port = server.add_secure_port(self._listen, self._credentials.server())
        except RuntimeError as error:
            await server.stop(None)
            raise ListenError(
                f"cannot listen on {self._listen}: another process is using the port, or the "
                "address does not belong to this machine; stop the other process or choose "
                "another address"
            ) from error
        self._receiver = receiver
        await self._listen_beside(port)
        self._service = RaftTransportService(
            receiver, self._called_by, self._credentials, self._tcp
        )
        raft_pb2_grpc.add_RaftServicer_to_server(self._service, server)
        for register in self._offered:
            register(server, self._check)
        spare_grpc_servers()
        await server.start()
        self._server, self._port = server, port
        own_port(port)
        if self._credentials is not None:
            renewing = self._renew_for_ever(self._credentials)
            self._watching = asyncio.get_running_loop().create_task(renewing, name="raft tls")
            self._watching.add_done_callback(self._watching_ended)
        self._address = self._advertise or f"{self._listen.rpartition(':')[0]}:{port}"
        return self._address

    async def hello(self, address: str, own: Member, *, joining: bool = False) -> Answer:
        """Ask the node at an address to identify itself, over a separate connection."""
        request = pb.HelloRequest(member=encode_member(own), joining=joining)
        try:
            expected = await self._expected_at(address)
            async with self._channel(address, expected) as channel:
                stub = raft_pb2_grpc.RaftStub(channel)
                answer = decode_answer(await stub.Hello(request, timeout=_HELLO_SECONDS))
        except grpc.aio.AioRpcError as error:
            self._known.pop(address, None)
            raise ConnectionError(reason_of(error)) from error
        if expected not in {None, answer.member.node_id}:
            raise ConnectionError(
                f"node {answer.member.node_id} responds there with node {expected}'s certificate"
            )
        if self._identity is not None and answer.cluster_id == self._identity.cluster_id:
            self._meet(answer.member, address)
        return answer

    def connect(self, identity: Identity, members: Sequence[Member]) -> None:
        """Maintain a stream to each of these members."""
        self._identity = identity
        self._members = {m.node_id: m for m in members if m.node_id != identity.node_id}
        self._reconnect()

    def send(self, message: Message, traces: Sequence[EntryTrace] = ()) -> None:
        """Queue a message for its recipient."""
        peer = self._peers.get(message.to)
        if peer is None or not _is_meant(message, peer.member):
            self._counters["messages_dropped"] += 1
        else:
            peer.send(message, traces)

    def lacks_forwarding(self, peer: NodeId) -> bool:
        """Return whether a peer runs a release that does not accept forwarded commands."""
        return peer in self._peers and self._peers[peer].lacks_forwarding

    async def send_snapshot(self, message: Message, snapshot: OpenSnapshot) -> None:
        """Stream a snapshot to its recipient, resuming an interrupted transfer."""
        peer = self._peers.get(message.to)
        if peer is None or not _is_meant(message, peer.member):
            raise ConnectionError(f"node {message.to} is not a peer of this node")
        header = pb.SnapshotHeader(
            greeting=self._greeting(peer.member),
            message=encode_message(message),
            size=snapshot.size,
            digest=snapshot.digest,
        )
        timeout = _SNAPSHOT_SECONDS + snapshot.size / _SNAPSHOT_BYTES_PER_SECOND_MIN
        async with self._sending, self._dial(peer.place) as channel:
            stub = raft_pb2_grpc.RaftStub(channel)
            try:
                receipt = await stub.AskSnapshotOffset(header, timeout=_HELLO_SECONDS)
                header.offset = min(receipt.offset, snapshot.size)
                await stub.SendSnapshot(self._chunks(header, snapshot), timeout=timeout)
            except grpc.aio.AioRpcError as error:
                raise ConnectionError(reason_of(error)) from error
        self._counters["snapshots_sent"] += 1

    async def renew(self) -> bool:
        """Reload the certificate files, and return whether they had changed."""
        if self._credentials is None or not await self._credentials.reload():
            return False
        await self._listen_beside(self._port)
        for peer in self._peers.values():
            peer.renew()
        return True

    def refuse(self, node_ids: frozenset[int]) -> None:
        """Reject the certificates of these nodes and close their streams."""
        if self._credentials is not None:
            self._credentials.refuse(node_ids)

    async def close(self) -> None:
        """Stop listening and close all connections."""
        if self._watching is not None:
            self._watching.cancel()
            self._leaving.add(self._watching)
        for peer in self._peers.values():
            self._leaving.add(peer.stop())
        self._peers.clear()
        if self._leaving:
            await asyncio.gather(*self._leaving, return_exceptions=True)
            self._leaving.clear()
        server, self._server = self._server, None
        if server is not None and self._service is not None:
            self._service.hang_up()
            self._tcp.close()
            await server.stop(_STOP_SECONDS)
            disown_port(self._port)

    def statistics(self) -> Mapping[str, int]:
        """Return the transport's counters."""
        total = self._counters.copy()
        if self._service is not None:
            total.update(self._service.counters)
        if self._credentials is not None:
            total.update(self._credentials.counters)
            total["tls_expires_at"] = int(self._credentials.expires_at)
        for peer in self._peers.values():
            total.update(_counted(peer))
        return dict(total)

    async def _listen_beside(self, port: int) -> None:
        """Start a TCP listener for streams that are opened from now on."""
        credentials = self._credentials
        await self._tcp.start(
            self._listen.rpartition(":")[0],
            port,
            lambda: None if credentials is None else credentials.tcp_server(),
        )

    def _secure(self, to: NodeId) -> Secured | None:
        return None if self._credentials is None else self._credentials.tcp_client(to)

    async def _renew_for_ever(self, credentials: Credentials) -> None:
        while True:
            await asyncio.sleep(credentials.reload_seconds)
            await self.renew()
            credentials.warn_if_old()

    def _watching_ended(self, task: asyncio.Task[None]) -> None:
        """Stop the node if the renewal task fails, since the certificate would expire."""
        if not task.cancelled() and (error := task.exception()) is not None:
            assert self._receiver is not None
            self._receiver.transport_failed(error)

    async def _expected_at(self, address: str) -> NodeId | None:
        """Return the ID in the certificate at an address, which the channel then verifies."""
        if self._credentials is None:
            return None
        if address not in self._known:
            self._known[address] = await self._credentials.identify(address)
        return self._known[address]

    def _dial(self, member: Member) -> grpc.aio.Channel:
        return self._channel(member.raft_address, member.node_id)

    def _channel(self, address: str, to: NodeId | None) -> grpc.aio.Channel:
        if self._credentials is None or to is None:
            return open_channel(address, _CLIENT_OPTIONS)
        return self._credentials.channel(address, to, _CLIENT_OPTIONS)

    def _check(self, context: grpc.aio.ServicerContext[Any, Any]) -> str | None:
        """With mutual TLS, reject a caller that has no node certificate."""
        if self._credentials is None:
            return None
        return f"node {self._credentials.peer(context.auth_context()).node_id}"

    def _greeting(self, to: Member) -> pb.Greeting:
        assert self._identity is not None
        return encode_greeting(self._identity, to.node_id, to.incarnation, self._address)

    @contextmanager
    def _called_by(self, caller: Member) -> Iterator[None]:
        """Keep a return connection to a caller for as long as its stream is open."""
        self._meet(caller, caller.raft_address)
        if caller.raft_address and len(self._callers) < _CALLERS_MAX:
            self._callers[caller.node_id] = caller
            self._reconnect()
        try:
            yield
        finally:
            if self._callers.get(caller.node_id) is caller:
                del self._callers[caller.node_id]
                self._reconnect()

    def _meet(self, node: Member, address: str) -> None:
        """Give the connection to a node its latest known address."""
        peer = self._peers.get(node.node_id)
        if peer is not None and peer.member.incarnation in {b"", node.incarnation}:
            peer.nudge(address)

    def _reconnect(self) -> None:
        """Maintain a `Peer` for each member, and for each caller not reachable as one."""
        if self._identity is None or self._receiver is None or self._server is None:
            return
        wanted = dict(self._members)
        for node_id, caller in self._callers.items():
            if not self._reaches(wanted.get(node_id), caller):
                wanted[node_id] = caller
        for node_id, peer in list(self._peers.items()):
            if wanted.get(node_id) != peer.member:
                del self._peers[node_id]
                self._counters.update(_counted(peer))
                leaving = peer.stop()
                self._leaving.add(leaving)
                leaving.add_done_callback(self._leaving.discard)
        for node_id, member in wanted.items():
            if node_id not in self._peers:
                outbox = Outbox(self._outbox_bytes_max)
                self._peers[node_id] = Peer(
                    member,
                    self._receiver,
                    outbox,
                    dial=self._dial,
                    greet=self._greeting,
                    secure=self._secure,
                )
                if (met := self._callers.get(node_id)) is not None:
                    self._meet(met, met.raft_address)

    def _reaches(self, member: Member | None, caller: Member) -> bool:
        """Return whether the connection to a member reaches, or will reach, the caller."""
        if member is None:
            return False
        if member.incarnation in {b"", caller.incarnation}:
            return True
        peer = self._peers.get(member.node_id)
        return peer is not None and peer.member == member and peer.outbox.connected

    async def _chunks(
        self, header: pb.SnapshotHeader, snapshot: OpenSnapshot
    ) -> AsyncIterator[pb.SnapshotChunk]:
        yield pb.SnapshotChunk(header=header)
        snapshot.file.seek(header.offset)
        clock = asyncio.get_running_loop().time
        while data := await asyncio.to_thread(snapshot.file.read, self._chunk_bytes):
            await asyncio.sleep(self._pace.delay(len(data), clock()))
            yield pb.SnapshotChunk(data=data)


def _is_meant(message: Message, member: Member) -> bool:
    """Return whether a message is addressed to this incarnation of the member."""
    return message.to_incarnation in {b"", member.incarnation} or not member.incarnation


def _counted(peer: Peer) -> dict[str, int]:
    """Return the counters of one peer."""
    return {
        "messages_dropped": peer.outbox.dropped,
        "messages_sent": peer.messages_sent,
        "packets_sent": peer.packets_sent,
    }
