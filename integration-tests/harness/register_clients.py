"""Register clients that record a history for the linearizability check.

Each client has one operation in flight, and every written value is unique. Operations that
certainly had no effect are not recorded. A client whose operation has an unknown outcome is
replaced by a new client.
"""

from __future__ import annotations

import asyncio
import itertools
import random
import time
from collections import Counter
from collections.abc import Sequence

from conveyor_raft.testing.histories import Operation
from harness.raft_hosts import RaftHost

KEYS = 8
_ANSWER_SECONDS = 2.0
_PAUSE_SECONDS = (0.02, 0.12)
_REFUSED_SECONDS = 0.1


class RegisterClients:
    """Concurrent clients. Each read uses a consistency level chosen at random from `reads`."""

    def __init__(
        self, nodes: Sequence[RaftHost], chance: random.Random, reads: Sequence[str]
    ) -> None:
        self._nodes = {node.node_id: node for node in nodes}
        self._chance = chance
        self._reads = reads
        self._names = itertools.count(1)
        self._leader: int | None = None
        self._seen: dict[str, str | None] = {}
        self.history: list[Operation] = []
        self.outcomes: Counter[str] = Counter()
        self.longest_silence = 0.0
        self._last_write = 0.0
        self._stopping = False

    async def run(self, count: int) -> None:
        """Run `count` clients until `stop` is called."""
        self._last_write = time.monotonic()
        async with asyncio.TaskGroup() as group:
            for _ in range(count):
                group.create_task(self._work())

    def stop(self) -> None:
        """Let each client finish its operation, because a cancelled one might still apply."""
        self._stopping = True

    async def read_all(self) -> None:
        """Read every register, as one more client."""
        client = next(self._names)
        for key in _keys():
            async with asyncio.timeout(30):
                while not await self._operate(client, ("read",), key, "linearizable"):
                    await asyncio.sleep(_REFUSED_SECONDS)

    async def _work(self) -> None:
        chance = self._chance
        client, number = next(self._names), 0
        while not self._stopping:
            key = f"key {chance.randrange(KEYS)}"
            number += 1
            value = f"{client}.{number}"
            kind = chance.random()
            consistency = chance.choice(self._reads)
            if kind < 0.45:
                known = await self._operate(client, ("read",), key, consistency)
            elif kind < 0.8:
                known = await self._operate(client, ("write", value), key)
            else:
                command = ("cas", self._seen.get(key), value)
                known = await self._operate(client, command, key)
            if known is None:
                client, number = next(self._names), 0
            await asyncio.sleep(chance.uniform(*_PAUSE_SECONDS) if known else _REFUSED_SECONDS)

    async def _operate(
        self, client: int, command: tuple[str | None, ...], key: str, consistency: str = ""
    ) -> bool | None:
        """Run one operation; return whether it took effect, or None if that is unknown."""
        node = self._choose()
        invoked = time.monotonic_ns()
        words = [command[0], key, *command[1:]] + ([consistency] if consistency else [])
        answer = await node.ask(*words, seconds=_ANSWER_SECONDS)
        returned = time.monotonic_ns()
        if "refused" in answer:
            self.outcomes["refused"] += 1
            self._leader = answer["leader"]
            return False
        if "unknown" in answer:
            self.outcomes["unknown"] += 1
            self._leader = None
            self.history.append(Operation(client, command, None, invoked, None, key))
            return None
        if not consistency:
            self._leader = node.node_id
            now = time.monotonic()
            self.longest_silence = max(self.longest_silence, now - self._last_write)
            self._last_write = now
        result = None if command[0] == "write" else answer["result"]
        self.outcomes[consistency or str(command[0])] += 1
        self._seen[key] = command[-1] if command[0] == "write" else result
        self.history.append(Operation(client, command, result, invoked, returned, key))
        return True

    def _choose(self) -> RaftHost:
        """Ask the leader more often than not, if one is known."""
        if self._leader in self._nodes and self._chance.random() < 0.7:
            return self._nodes[self._leader]
        return self._chance.choice(list(self._nodes.values()))


def _keys() -> list[str]:
    return [f"key {number}" for number in range(KEYS)]
