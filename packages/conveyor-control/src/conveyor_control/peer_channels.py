"""A pool with one gRPC channel per peer, shared by barriers and scans.

A channel is replaced when its peer moves to another address or this process gets a new certificate.
Calls in flight keep using the old channel until they finish.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import grpc

from conveyor_control.kv.base import ClusterKv
from conveyor_control.members import NodeId
from conveyor_control.tls import ClusterTls, cluster_tls, open_cluster_channel

ADDRESS_KEY = "barrier:addr"
"""The slot in which each node publishes the `host:port` of its cluster server."""


class _Connection:
    """A channel, with the address and identity that it was opened for and its use count."""

    def __init__(self, made_for: object, channel: grpc.aio.Channel) -> None:
        self.made_for = made_for
        self.channel = channel
        self.users = 0


class PeerChannels:
    """A pool of gRPC channels by node ID. `tls` defaults to the process-wide setting."""

    def __init__(self, tls: ClusterTls | None = None) -> None:
        self._tls = tls
        self._connections: dict[NodeId, _Connection] = {}

    @property
    def tls(self) -> ClusterTls | None:
        """The credentials for new connections, or None for plaintext."""
        return self._tls or cluster_tls()

    @asynccontextmanager
    async def channel(self, peer: NodeId, address: str) -> AsyncIterator[grpc.aio.Channel]:
        """Borrow a channel to a node at its current address."""
        tls = self.tls
        made_for = (address, tls and tls.identity())
        connection, replaced = self._connections.get(peer), None
        if connection is None or connection.made_for != made_for:
            replaced = connection
            connection = _Connection(made_for, open_cluster_channel(address, peer, tls))
            self._connections[peer] = connection
        connection.users += 1
        try:
            if replaced is not None and not replaced.users:
                await replaced.channel.close()
            yield connection.channel
        finally:
            connection.users -= 1
            if not connection.users and self._connections.get(peer) is not connection:
                await connection.channel.close()

    async def evict(self, peer: NodeId) -> None:
        """Make the next call reconnect. Calls in flight keep the old connection."""
        connection = self._connections.pop(peer, None)
        if connection is not None and not connection.users:
            await connection.channel.close()

    async def close(self) -> None:
        """Close all channels, cancelling any calls in flight."""
        connections, self._connections = self._connections, {}
        for connection in connections.values():
            await connection.channel.close()


async def published_address(kv: ClusterKv, peer: NodeId) -> str | None:
    """Return the address that a node has published, or None."""
    return await kv.read_from(peer, ADDRESS_KEY) or None
