"""A gRPC client for the store of a Raft group, for followers and external processes.

Invariants:

- A call tries the nodes in turn until one responds. Writes follow redirects to the leader.
- A write or delete that may have reached a node is never resent; the caller gets an error instead.
  Only calls that certainly changed nothing are retried.
- After `watch`, calls wait until the watch is established on a node, so no later change is missed.
"""

from __future__ import annotations

import asyncio
import builtins
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from types import TracebackType
from typing import TYPE_CHECKING, Self, TypeVar

import grpc

from conveyor_control.errors import NotTheLeader, StoreError, StoreUnavailable, UnknownOutcome
from conveyor_control.members import NodeId
from conveyor_control.peer_channels import PeerChannels
from conveyor_control.store.base import check_object
from conveyor_control.store.remote_errors import said
from conveyor_control.wire import store_pb2 as wire
from conveyor_control.wire.store_pb2_grpc import ObjectStoreStub
from conveyor_raft.core.types import Member

if TYPE_CHECKING:
    from conveyor_control.wire.store_pb2_grpc import ObjectStoreAsyncStub

T = TypeVar("T")

_PAUSE_SECONDS = 0.02
_WATCH_PAUSE_SECONDS = 0.5
_KEYS_AT_ONCE = 10_000


class RemoteStore:
    """A `ControlStore` client for nodes that run a `RemoteStoreService`.

    Close it with `async with` or `close`.

    ```python
    async with RemoteStore({1: "10.0.0.1:7100", 2: "10.0.0.2:7100"}) as store:
        await store.create("runs/000001", b"any bytes")
    ```
    """

    def __init__(
        self,
        nodes: Mapping[int, str],
        channels: PeerChannels | None = None,
        *,
        timeout: float = 12.0,
    ) -> None:
        """Create a client.

        Args:
            nodes: The `host:port` of each node, by node ID. A subset is enough: a leader that is
                not listed is called at its published `client_address`.
            channels: A shared channel pool, which the caller closes.
            timeout: Seconds per call. Keep it above the timeout of the served stores, so that their
                errors reach the client.
        """
        self._given = {NodeId(node): address for node, address in nodes.items()}
        self._nodes = dict(self._given)
        self._node = next(iter(self._nodes), None)
        self._own_channels = channels is None
        self._channels = channels or PeerChannels()
        self._timeout = timeout
        self._watches: set[asyncio.Task[None]] = set()
        self._beginning: set[asyncio.Future[None]] = set()

    def led_by(self, leader: Member) -> Self:
        """Try this leader first. Use as `RaftStore(node, leader_store=remote.led_by)`."""
        self._lead(NodeId(leader.node_id), leader.client_address)
        return self

    async def close(self) -> None:
        """Cancel all watches and close the connections that this store owns."""
        watches = list(self._watches)
        for watch in watches:
            watch.cancel()
        await asyncio.gather(*watches, return_exceptions=True)
        if self._own_channels:
            await self._channels.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self.close()

    # The `ControlStore` interface

    async def create(self, key: str, body: bytes) -> bool:
        """Create an object if it is absent. Return True if this call created it."""
        check_object(key, body)
        request = wire.CreateObjectRequest(key=key, body=bytes(body))
        answer = await self._write(lambda node, left: node.Create(request, timeout=left))
        return answer.created

    async def read(self, key: str) -> bytes | None:
        """Return an object's contents, or None if it does not exist."""
        request = wire.ReadObjectRequest(key=key)
        answer = await self._read(lambda node, left: node.Read(request, timeout=left))
        return answer.body if answer.HasField("body") else None

    async def list(self, prefix: str) -> builtins.list[str]:
        """Return the keys that start with `prefix`, sorted. The result is never stale."""

        async def keys(node: ObjectStoreAsyncStub, left: float) -> builtins.list[str]:
            pages = node.List(wire.ListObjectsRequest(prefix=prefix), timeout=left)
            return [key async for page in pages for key in page.keys]

        return await self._read(keys)

    async def delete(self, keys: Iterable[str]) -> None:
        """Delete objects, ignoring those that do not exist."""
        names = builtins.list(keys)
        for start in range(0, len(names), _KEYS_AT_ONCE):
            await self._delete(names[start : start + _KEYS_AT_ONCE])

    async def _delete(self, keys: builtins.list[str]) -> None:
        request = wire.DeleteObjectsRequest(keys=keys)
        try:
            await self._write(lambda node, left: node.Delete(request, timeout=left))
        except UnknownOutcome as error:
            raise StoreUnavailable(f"some objects may not have been deleted: {error}") from error

    def watch(self, prefix: str) -> asyncio.Event:
        """Return an event that is set at each change under `prefix`, and after a reconnect."""
        loop, event = asyncio.get_running_loop(), asyncio.Event()
        begun: asyncio.Future[None] = loop.create_future()
        self._beginning.add(begun)
        begun.add_done_callback(self._beginning.discard)
        watch = loop.create_task(self._watch(prefix, weakref.ref(event), begun))
        self._watches.add(watch)
        watch.add_done_callback(self._watches.discard)
        weakref.finalize(event, _cancel, loop, watch).atexit = False
        return event

    async def _watch(
        self, prefix: str, watched: weakref.ref[asyncio.Event], begun: asyncio.Future[None]
    ) -> None:
        """Stream change notifications from a node, failing over to the next one."""
        try:
            while True:
                node = self._node
                try:
                    async with self._connected(node, self._timeout) as stub:
                        async for _ in stub.Watch(wire.WatchObjectsRequest(prefix=prefix)):
                            if not begun.done():
                                begun.set_result(None)
                            elif event := watched():
                                event.set()
                                del event
                except (StoreError, grpc.aio.AioRpcError):
                    self._leave(node)
                if not begun.done():
                    begun.set_result(None)
                await asyncio.sleep(_WATCH_PAUSE_SECONDS)
        finally:
            begun.cancel()

    # Failover between nodes

    async def _read(self, call: Callable[[ObjectStoreAsyncStub, float], Awaitable[T]]) -> T:
        try:
            return await self._ask(call, again=StoreError)
        except UnknownOutcome as error:
            raise StoreUnavailable(str(error)) from error

    async def _write(self, call: Callable[[ObjectStoreAsyncStub, float], Awaitable[T]]) -> T:
        return await self._ask(call, again=StoreUnavailable)

    async def _ask(
        self, call: Callable[[ObjectStoreAsyncStub, float], Awaitable[T]], again: type[StoreError]
    ) -> T:
        """Try the nodes in turn until one responds. Retry only errors of the type `again`."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._timeout
        if self._beginning:
            await asyncio.wait(self._beginning, timeout=self._timeout)
        while True:
            node = self._node
            try:
                return await self._ask_node(node, call, deadline)
            except StoreError as error:
                if not isinstance(error, NotTheLeader):
                    self._leave(node)
                elif not self._lead(NodeId(error.leader_id), error.leader_address):
                    raise  # The leader's address is unknown.
                if not isinstance(error, again) or deadline - loop.time() <= _PAUSE_SECONDS:
                    raise
            await asyncio.sleep(_PAUSE_SECONDS)

    async def _ask_node(
        self,
        node: NodeId | None,
        call: Callable[[ObjectStoreAsyncStub, float], Awaitable[T]],
        end: float,
    ) -> T:
        loop = asyncio.get_running_loop()
        async with self._connected(node, end - loop.time()) as stub:
            try:
                return await call(stub, end - loop.time())
            except grpc.aio.AioRpcError as error:
                raise said(self._name(node), error) from error

    @asynccontextmanager
    async def _connected(
        self, node: NodeId | None, seconds: float
    ) -> AsyncIterator[ObjectStoreAsyncStub]:
        """Connect before sending, so that a failure here means that nothing was sent.

        Raises:
            StoreUnavailable: The node is unreachable.
        """
        if node is None:
            raise StoreUnavailable("no node of the group is known")
        async with self._channels.channel(node, self._nodes[node]) as channel:
            try:
                async with asyncio.timeout(seconds):
                    state = channel.get_state(try_to_connect=True)
                    while state is not grpc.ChannelConnectivity.READY:
                        if state is grpc.ChannelConnectivity.TRANSIENT_FAILURE:
                            raise StoreUnavailable(f"{self._name(node)} cannot be reached")
                        await channel.wait_for_state_change(state)
                        state = channel.get_state(try_to_connect=True)
            except TimeoutError:
                raise StoreUnavailable(f"{self._name(node)} is not responding") from None
            yield ObjectStoreStub(channel)

    def _lead(self, leader: NodeId, address: str) -> bool:
        """Direct further calls to this leader. Return False if its address is unknown."""
        if address and leader not in self._given:
            self._nodes[leader] = address
        if leader not in self._nodes:
            return False
        self._node = leader
        return True

    def _leave(self, node: NodeId | None) -> None:
        """Fail over from `node` to the next one, unless another call already has."""
        if node is not None and node == self._node:
            nodes = list(self._nodes)
            self._node = nodes[(nodes.index(node) + 1) % len(nodes)]

    def _name(self, node: NodeId | None) -> str:
        return f"node {node} at {self._nodes.get(node or NodeId(0))}"


def _cancel(loop: asyncio.AbstractEventLoop, watch: asyncio.Task[None]) -> None:
    """Cancel a watch whose event was garbage-collected. Safe to call from any thread."""
    if not loop.is_closed():
        loop.call_soon_threadsafe(watch.cancel)
