"""The checkpoints of a counting cluster, and a check of their consistency.

Before it acknowledges a barrier, each owner writes its part of the epoch: the range of inputs that
each of its vnodes counted. The parts of a committed epoch form a checkpoint; all other parts are
ignored.
"""

from __future__ import annotations

import json
import re
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Collection
from typing import NamedTuple

from conveyor_control.errors import StoreUnavailable
from conveyor_control.members import NodeId
from conveyor_control.store.base import ControlStore
from conveyor_raft.testing.violated import Violated

PARTS = "parts"
_NAME = re.compile(rf"{PARTS}/(\d{{16}})/(\d+)\.json")


class Counted(NamedTuple):
    """The inputs that one vnode counted in one epoch: the range [`since`, `until`)."""

    since: int
    until: int
    term: int


class Part(NamedTuple):
    """One owner's part of an epoch."""

    epoch: int
    node: NodeId
    assignment_version: int
    catalog_version: int
    vnodes: dict[int, Counted]


class Checkpoints:
    """Checkpoint parts in a store with consistent listings."""

    def __init__(self, store: ControlStore) -> None:
        self._store = store

    async def write(self, part: Part) -> bool:
        """Write a part; return False if the node already wrote one for this epoch."""
        body = json.dumps([part.assignment_version, part.catalog_version, part.vnodes])
        return await self._store.create(_key(part.epoch, part.node), body.encode())

    async def newest(
        self, vnodes: Collection[int], is_committed: Callable[[int], Awaitable[bool]]
    ) -> dict[int, Part]:
        """Return the part that each vnode resumes from. New vnodes are omitted.

        `is_committed` must wait until the epoch is decided, because an undecided epoch may still
        commit the previous owner's counts.
        """
        found: dict[int, Part] = {}
        for epoch, nodes in sorted((await self.listed()).items(), reverse=True):
            if len(found) == len(vnodes):
                break
            for node in nodes:
                part = await self.read(epoch, node)
                here = part.vnodes.keys() & vnodes - found.keys()
                if here and await is_committed(epoch):
                    found |= dict.fromkeys(here, part)
        return found

    async def read(self, epoch: int, node: NodeId) -> Part:
        """Return an existing part."""
        body = await self._store.read(_key(epoch, node))
        if body is None:
            raise StoreUnavailable(f"the part of node {node} in epoch {epoch} is gone")
        version, catalog_version, vnodes = json.loads(body)
        counted = {int(vnode): Counted(*numbers) for vnode, numbers in vnodes.items()}
        return Part(epoch, node, version, catalog_version, counted)

    async def listed(self) -> dict[int, list[NodeId]]:
        """Return the nodes that wrote a part, by epoch."""
        found: defaultdict[int, list[NodeId]] = defaultdict(list)
        for match in filter(None, map(_NAME.fullmatch, await self._store.list(f"{PARTS}/"))):
            found[int(match[1])].append(NodeId(int(match[2])))
        return found

    async def check(self, vnodes: int, is_committed: Callable[[int], Awaitable[bool]]) -> int:
        """Check that each input is counted once, and return the committed total.

        Raises:
            Violated: A checkpoint is incomplete, or an input is duplicated or missing.
        """
        reached: Counter[int] = Counter()
        version = 0
        for epoch, nodes in sorted((await self.listed()).items()):
            if not await is_committed(epoch):
                continue
            parts = [await self.read(epoch, node) for node in nodes]
            counted = [(vnode, one) for part in parts for vnode, one in part.vnodes.items()]
            if sorted(vnode for vnode, _ in counted) != list(range(vnodes)):
                detail = f"epoch {epoch} has {sorted(vnode for vnode, _ in counted)}"
                raise Violated("a committed checkpoint has each vnode once", detail)
            for vnode, (since, until, term) in counted:
                if since != reached[vnode]:
                    what = "repeats" if since < reached[vnode] else "leaves out"
                    detail = f"epoch {epoch}, term {term}, vnode {vnode}: {since}, {reached[vnode]}"
                    raise Violated(f"no checkpoint {what} inputs", detail)
                reached[vnode] = until
            versions = {part.assignment_version for part in parts}
            if len(versions) != 1 or min(versions) < version:
                detail = f"epoch {epoch} has {versions} after {version}"
                raise Violated("a checkpoint is of one assignment, and none goes back", detail)
            version = min(versions)
        return reached.total()


def _key(epoch: int, node: NodeId) -> str:
    return f"{PARTS}/{epoch:016}/{node}.json"
