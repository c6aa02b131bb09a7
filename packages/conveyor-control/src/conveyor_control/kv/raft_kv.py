"""A `ClusterKv` on top of a `ControlStore`, for clusters without gossip.

Each value is a write-once object. A new value gets the next number, and old objects are deleted.
This works with every backend but costs two writes per value, so gossip is cheaper for values that
change many times a second.

Scans omit nodes that are not believed to be alive. A restarted node deletes its old values at its
first write. A lagging listing can show an older value, but never one that was not written.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterable
from typing import NamedTuple
from urllib.parse import quote, unquote

from conveyor_control.errors import StoreUnavailable, UnknownOutcome
from conveyor_control.members import NodeId, NodeInfo, NodeState
from conveyor_control.store.base import ControlStore
from conveyor_control.watch import Watch

_READS_AT_ONCE = 32
_LOOKS = 3
_KEPT = 4
"""The number of values retained per slot, so a reader can still read what it has just listed."""


class _Slot(NamedTuple):
    """The parsed name of one object. `number` increases with each write of the node."""

    key: str
    node: NodeId
    number: int
    name: str


class RaftKv:
    """A `ClusterKv` on top of a `ControlStore`.

    `members` determines which nodes are alive. Without it, all nodes count as alive.

    ```python
    kv = RaftKv(RaftStore(raft_node), node_id, members)
    ```
    """

    def __init__(
        self,
        store: ControlStore,
        local_id: NodeId,
        members: Watch[list[NodeInfo]] | None = None,
        *,
        prefix: str = "kv",
    ) -> None:
        self._store = store
        self._local_id = local_id
        self._members = members
        self._prefix = f"{prefix}/"
        self._name = re.compile(re.escape(self._prefix) + r"([^/]+)/(\d{20})\.(\d{16})")
        self._writing = asyncio.Lock()
        self._number = 0
        self._own: dict[str, list[str]] = {}  # This node's objects, by slot key.

    async def write(self, key: str, value: str) -> None:
        """Set this node's value for a key."""
        async with self._writing:
            if not self._number:
                await self._begin()
            name = self._object(key, self._number + 1)
            # Never reuse a number after an unknown outcome: the earlier write may still land.
            self._number += 1
            if not await self._store.create(name, value.encode()):
                self._number = 0
                raise UnknownOutcome(f"another process is also writing as node {self._local_id}")
            objects = self._own.setdefault(key, [])
            objects.append(name)
            if len(objects) > _KEPT:
                await self._store.delete(objects[:-_KEPT])
                del objects[:-_KEPT]

    async def read_from(self, who: NodeId, key: str) -> str | None:
        """Return a node's last value for a key, or None."""
        found = await self._read(f"{_quoted(key)}/{who:020}.")
        return found[0][1] if found else None

    async def scan(self, key: str) -> list[tuple[NodeId, str]]:
        """Return the value of each node that is believed to be alive."""
        found = await self._read(f"{_quoted(key)}/")
        return sorted((slot.node, value) for slot, value in found if self._lives(slot.node))

    async def scan_prefix(self, prefix: str) -> list[tuple[NodeId, str, str]]:
        """Return `(node, key, value)` for the keys of live nodes that start with `prefix`."""
        found = await self._read(_quoted(prefix))
        return sorted((s.node, s.key, value) for s, value in found if self._lives(s.node))

    def supports_subscription_routing(self) -> bool:
        """Return False: every prefix scan queries the store."""
        return False

    async def _begin(self) -> None:
        """Delete the values of this node's previous run, and continue after its numbers."""
        slots = self._slots(await self._store.list(self._prefix))
        own = [slot for slot in slots if slot.node == self._local_id]
        await self._store.delete([slot.name for slot in own])
        self._own.clear()
        self._number = max((slot.number for slot in own), default=0)

    async def _read(self, start: str) -> list[tuple[_Slot, str]]:
        """Return the newest value of each slot whose object name starts with `start`."""
        for _ in range(_LOOKS):
            newest: dict[tuple[str, NodeId], _Slot] = {}
            for slot in self._slots(await self._store.list(self._prefix + start)):
                newest[slot.key, slot.node] = slot
            slots = list(newest.values())
            bodies: list[bytes | None] = []
            for first in range(0, len(slots), _READS_AT_ONCE):
                some = slots[first : first + _READS_AT_ONCE]
                bodies += await asyncio.gather(*(self._store.read(slot.name) for slot in some))
            if None not in bodies:  # Otherwise a value was replaced after the listing.
                return [
                    (slot, body.decode(errors="replace"))
                    for slot, body in zip(slots, bodies, strict=True)
                    if body is not None
                ]
        raise StoreUnavailable(
            f"the store's listing of {self._prefix}{start} is stale; retry later"
        )

    def _slots(self, names: Iterable[str]) -> list[_Slot]:
        """Parse object names into slots, sorted by number."""
        matches = filter(None, map(self._name.fullmatch, names))
        slots = (_Slot(unquote(m[1]), NodeId(int(m[2])), int(m[3]), m[0]) for m in matches)
        return sorted(slots, key=lambda slot: slot.number)

    def _object(self, key: str, number: int) -> str:
        return f"{self._prefix}{_quoted(key)}/{self._local_id:020}.{number:016}"

    def _lives(self, node: NodeId) -> bool:
        if self._members is None or node == self._local_id:
            return True
        gone = {NodeState.LEFT, NodeState.SUSPECTED}
        return any(m.node_id == node and m.state not in gone for m in self._members.value)


def _quoted(key: str) -> str:
    return quote(key, safe=":")
