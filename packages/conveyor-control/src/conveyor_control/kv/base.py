"""The interface for per-node key-value slots.

Slots hold soft state that changes often and may be lost, such as an address, the version that a
node has reached, or the last barrier. Each node writes only its own slots, and the last value of a
key wins. Slots are never authoritative; decisions belong in a `ControlStore`.
"""

from __future__ import annotations

from typing import Protocol, runtime_checkable

from conveyor_control.members import NodeId


@runtime_checkable
class ClusterKv(Protocol):
    """One string value (a *slot*) for each node and key. Nodes write only their own slots."""

    async def write(self, key: str, value: str) -> None:
        """Set this node's value for a key.

        Raises:
            StoreError: Other nodes may not see the value. Retry the call.
        """
        ...

    async def read_from(self, who: NodeId, key: str) -> str | None:
        """Return a node's last value, even if it is down. A restarted node has no values."""
        ...

    async def scan(self, key: str) -> list[tuple[NodeId, str]]:
        """Return the value of each node that is believed to be alive."""
        ...

    async def scan_prefix(self, prefix: str) -> list[tuple[NodeId, str, str]]:
        """Return `(node, key, value)` for the keys of live nodes that start with `prefix`."""
        ...

    def supports_subscription_routing(self) -> bool:
        """Return whether prefix scans are cheap enough to run frequently."""
        ...


class InMemoryKv:
    """A `ClusterKv` for a single process. Tests use `seed` to simulate other nodes."""

    def __init__(self, local_id: NodeId) -> None:
        self._local_id = local_id
        self._slots: dict[tuple[NodeId, str], str] = {}

    def seed(self, peer: NodeId, key: str, value: str) -> None:
        """Set a value on behalf of another node."""
        self._slots[peer, key] = value

    async def write(self, key: str, value: str) -> None:
        """Set this node's value for a key."""
        self._slots[self._local_id, key] = value

    async def read_from(self, who: NodeId, key: str) -> str | None:
        """Return a node's value for a key, or None."""
        return self._slots.get((who, key))

    async def scan(self, key: str) -> list[tuple[NodeId, str]]:
        """Return the value of each node."""
        return sorted((who, value) for (who, name), value in self._slots.items() if name == key)

    async def scan_prefix(self, prefix: str) -> list[tuple[NodeId, str, str]]:
        """Return `(node, key, value)` for the keys that start with `prefix`."""
        slots = self._slots.items()
        return sorted((who, key, text) for (who, key), text in slots if key.startswith(prefix))

    def supports_subscription_routing(self) -> bool:
        """Return True: prefix scans are cheap."""
        return True
