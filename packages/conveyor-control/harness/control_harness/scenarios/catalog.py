"""Concurrent catalog changes while nodes crash, freeze and return with old files.

Every saved change is in the history, and a node changes an object only after seeing its current
definition. A starting node's configuration never changes or restores an object. No node reverts to
an earlier catalog, and in the end all nodes have the same objects.
"""

from __future__ import annotations

import asyncio
import random
from contextlib import suppress

from conveyor_control.catalog.manifest_store import CATALOG, CatalogManifestStore
from conveyor_control.catalog.replica import CatalogReplica
from conveyor_control.core.catalog import CatalogChange, CatalogManifest, CatalogManifestEntry
from conveyor_control.errors import CatalogManifestError
from conveyor_control.store.memory import MemoryStore
from conveyor_control.testing.simulated_host import SimulatedHost, settle
from conveyor_control.testing.simulated_time import LoopClock
from conveyor_raft.testing.violated import Violated

_NAMES = ("orders", "daily", "report")


class _History:
    """All changes ever written, read continuously because old ones are deleted."""

    def __init__(self) -> None:
        self.store = MemoryStore()
        self.definitions: dict[str, list[str | None]] = {}
        self._number = 0

    async def read_on(self) -> None:
        """Read the new changes."""
        while body := await self.store.read(f"{CATALOG}/v{self._number + 1:016}.json"):
            self._number += 1
            for name, ddl in CatalogChange.from_json(self._number, body).changes.items():
                self.definitions.setdefault(name, []).append(ddl)

    async def check(self, name: str, ddl: str, before: str | None) -> None:
        """Check a successful change of `name` from `before` to `ddl`."""
        await self.read_on()
        written = self.definitions.get(name, [])
        if written.count(ddl) != 1:
            raise Violated("what was saved is written once", f"{ddl}: {written}")
        place = written.index(ddl)
        if (written[place - 1] if place else None) != before:
            raise Violated("nobody overwrites unawares", f"{ddl} after {before}: {written}")


class _Node:
    """One process: it changes the catalog, and creates what is in it."""

    def __init__(self, number: int, history: _History, chance: random.Random) -> None:
        self.host = SimulatedHost(history.store, chance, delay=0.1, failures=0.05)
        self.objects: dict[str, str] = {}
        self._number = number
        self._history = history
        self._chance = chance
        self.store = CatalogManifestStore(self.host, clock=LoopClock(), whole_every=5)
        replica = CatalogReplica(self.store, self._create, self._drop, look_seconds=5)
        self.host.spawn(replica.run())

    async def work(self) -> None:
        """Declare the configuration, then change things."""
        configured = [CatalogManifestEntry(name, "configured") for name in (*_NAMES, "own")]
        with suppress(CatalogManifestError):
            await self.store.declare(configured)
        version = 0
        for turn in range(12):
            await asyncio.sleep(self._chance.random() * 60)
            with suppress(CatalogManifestError):
                manifest = await self.store.load() or CatalogManifest()
                if manifest.version < version:
                    raise Violated("no node goes back", f"{manifest.version} after {version}")
                version = manifest.version
                await self._change(manifest, turn)
                await self.store.prune()

    async def _change(self, manifest: CatalogManifest, turn: int) -> None:
        name = self._chance.choice(_NAMES)
        before = {entry.name: entry.ddl for entry in manifest.entries}.get(name)
        others = [entry for entry in manifest.entries if entry.name != name]
        await asyncio.sleep(self._chance.random() * 5)
        if self._chance.random() < 0.3:
            await self.store.save(CatalogManifest(0, 0, others, manifest.seen))
            return
        ddl = f"{name} by {self._number} in {turn} at {asyncio.get_running_loop().time()}"
        manifest.entries = [*others, CatalogManifestEntry(name, ddl)]
        await self.store.save(manifest)
        await self._history.check(name, ddl, before)

    async def _create(self, entry: CatalogManifestEntry) -> None:
        await self.host.step()
        if self._chance.random() < 0.1:
            raise ValueError("simulated: not now")
        self.objects[entry.name] = entry.ddl

    async def _drop(self, name: str) -> None:
        await self.host.step()
        self.objects.pop(name, None)


async def run(chance: random.Random) -> int:
    """Return how often objects were changed."""
    history = _History()
    nodes = [_Node(number, history, chance) for number in range(4)]
    tasks = [node.host.spawn(node.work()) for node in nodes]
    for _ in range(8):
        await asyncio.sleep(chance.random() * 60)
        await history.read_on()
        node = chance.choice(nodes)
        node.host.freeze()
        await asyncio.sleep(chance.random() * chance.choice([10, 1_000]))
        node.host.thaw()
        if chance.random() < 0.3:
            node.host.kill()
            nodes[nodes.index(node)] = node = _Node(len(tasks), history, chance)
            tasks.append(node.host.spawn(node.work()))
    await settle(tasks)
    await asyncio.sleep(100)
    await history.read_on()
    for name, written in history.definitions.items():
        if "configured" in written[1:]:
            raise Violated("a configuration brings nothing back", f"{name}: {written}")
    now = {name: written[-1] for name, written in history.definitions.items() if written[-1]}
    for node in nodes:
        if node.objects != now:
            raise Violated("all nodes have the same objects", f"{node.objects}, not {now}")
    return sum(map(len, history.definitions.values()))
