"""The gRPC service that exposes this node's store to other nodes and clients."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import grpc

from conveyor_control.errors import NotTheLeader, StoreError, StoreUnavailable, UnknownOutcome
from conveyor_control.store.base import ControlStore
from conveyor_control.store.remote_errors import refuse
from conveyor_control.tls import ClusterTls, calling_node
from conveyor_control.wire import store_pb2 as wire
from conveyor_control.wire.store_pb2_grpc import (
    ObjectStoreServicer,
    add_ObjectStoreServicer_to_server,
)

_KEYS_AT_ONCE = 10_000

Context = grpc.aio.ServicerContext[Any, Any]


class RemoteStoreService(ObjectStoreServicer):
    """The server side of `RemoteStore`. With TLS, only nodes of the cluster may call it."""

    def __init__(
        self, store: ControlStore, tls: ClusterTls | None = None, *, watches_max: int = 1_024
    ) -> None:
        """Serve `store`, normally a `RaftStore` without `leader_store`.

        Clients find the leader themselves. Any other store with change notifications also works.
        """
        self._store = store
        self._tls = tls
        self._free = watches_max

    def add_to(self, server: grpc.aio.Server) -> None:
        """Add this service to a gRPC server."""
        add_ObjectStoreServicer_to_server(self, server)

    async def Create(  # noqa: N802 - gRPC's name
        self, request: wire.CreateObjectRequest, context: Context
    ) -> wire.CreateObjectResponse:
        """Create an object if it is absent."""
        await calling_node(context, self._tls)
        try:
            created = await self._store.create(request.key, request.body)
        except (StoreError, ValueError) as error:
            await refuse(context, error)
        return wire.CreateObjectResponse(created=created)

    async def Read(  # noqa: N802 - gRPC's name
        self, request: wire.ReadObjectRequest, context: Context
    ) -> wire.ReadObjectResponse:
        """Return an object's contents, if it exists."""
        await calling_node(context, self._tls)
        try:
            return wire.ReadObjectResponse(body=await self._store.read(request.key))
        except StoreError as error:
            await refuse(context, error)

    async def List(  # noqa: N802 - gRPC's name
        self, request: wire.ListObjectsRequest, context: Context
    ) -> AsyncIterator[wire.ListObjectsResponse]:
        """Stream the matching keys in pages."""
        await calling_node(context, self._tls)
        try:
            keys = await self._store.list(request.prefix)
        except StoreError as error:
            await refuse(context, error)
        for start in range(0, len(keys), _KEYS_AT_ONCE):
            yield wire.ListObjectsResponse(keys=keys[start : start + _KEYS_AT_ONCE])

    async def Delete(  # noqa: N802 - gRPC's name
        self, request: wire.DeleteObjectsRequest, context: Context
    ) -> wire.DeleteObjectsResponse:
        """Delete objects."""
        await calling_node(context, self._tls)
        try:
            await self._store.delete(request.keys)
        except NotTheLeader as error:
            await refuse(context, error)
        except StoreUnavailable as error:  # A partial delete must not be retried.
            await refuse(context, UnknownOutcome(str(error)))
        return wire.DeleteObjectsResponse()

    async def Watch(  # noqa: N802 - gRPC's name
        self, request: wire.WatchObjectsRequest, context: Context
    ) -> AsyncIterator[wire.WatchObjectsResponse]:
        """Stream change notifications until the client disconnects."""
        await calling_node(context, self._tls)
        if not self._free:
            await context.abort(
                grpc.StatusCode.RESOURCE_EXHAUSTED,
                "this node has reached its limit of concurrent watches",
            )
        changed = self._store.watch(request.prefix)
        if changed is None:
            await context.abort(
                grpc.StatusCode.UNIMPLEMENTED, "this node's store has no change notifications"
            )
        self._free -= 1
        try:
            while True:
                yield wire.WatchObjectsResponse()
                await changed.wait()
                changed.clear()
        finally:
            self._free += 1
