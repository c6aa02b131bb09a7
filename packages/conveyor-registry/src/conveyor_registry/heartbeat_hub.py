"""Connect the registries and group coordinators that use the same Raft node.

They are constructed separately, from the node alone. Heartbeats never enter the log, so without
this hub `cleanup_expired` would not see a heartbeat that another object received.
"""

from __future__ import annotations

import asyncio
from typing import Protocol
from weakref import WeakSet, WeakValueDictionary

from conveyor_raft.router import ServiceRecord
from conveyor_registry.port import RaftPort


class HeartbeatListener(Protocol):
    """An object that expires services and group members. It uses its own clock."""

    def on_service_heartbeat(self, service: ServiceRecord) -> None:
        """Renew a service's lease."""

    def on_member_heartbeat(self, group_id: str, member_id: str) -> None:
        """Renew a group member's lease."""


class HeartbeatHub:
    """The listeners of one node. The hub lives as long as a registry or coordinator uses it."""

    def __init__(self, node: RaftPort) -> None:
        self._node = node  # Keeps the node's `id`, which is the hub's key, from being reused.
        self.listeners: WeakSet[HeartbeatListener] = WeakSet()
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    def service_heartbeat(self, service: ServiceRecord) -> None:
        """Pass a service's heartbeat to every listener."""
        for listener in self.listeners:
            listener.on_service_heartbeat(service)

    def member_heartbeat(self, group_id: str, member_id: str) -> None:
        """Pass a group member's heartbeat to every listener."""
        for listener in self.listeners:
            listener.on_member_heartbeat(group_id, member_id)

    def health_lock(self, service_id: str) -> asyncio.Lock:
        """Return the lock that orders a service's registrations and health reports."""
        return self._locks.setdefault(service_id, asyncio.Lock())


_HUBS: WeakValueDictionary[int, HeartbeatHub] = WeakValueDictionary()


def hub_of(node: RaftPort) -> HeartbeatHub:
    """Return the hub of a node."""
    return _HUBS.setdefault(id(node), HeartbeatHub(node))
