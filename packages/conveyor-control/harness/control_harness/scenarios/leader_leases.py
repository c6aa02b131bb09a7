"""Leader leases with skewed clocks and with frozen, crashed and partitioned processes.

Some processes start with the ID of a running process, and some right after the leases were deleted.

No two processes consider themselves leader at once or share a token. The tokens in a fenced
register never decrease. After the faults end, there is a leader.
"""

from __future__ import annotations

import asyncio
import builtins
import random
from collections import deque
from contextlib import suppress

from conveyor_control.errors import ClusterError
from conveyor_control.leadership.fenced_register import FencedRegister
from conveyor_control.leadership.leader_lease import LEASES, LeaderLeaseStore
from conveyor_control.leadership.lease_manager import LeaderLeaseConfig, LeaderLeaseManager
from conveyor_control.members import NodeId
from conveyor_control.store.memory import MemoryStore
from conveyor_control.testing.simulated_host import SimulatedHost
from conveyor_control.testing.simulated_time import LoopClock
from conveyor_raft.testing.violated import Violated

_CONFIG = LeaderLeaseConfig()


class _LateLists(MemoryStore):
    """A store with stale listings and no change notifications."""

    def __init__(self, chance: random.Random) -> None:
        super().__init__()
        self._chance = chance
        self._earlier: deque[builtins.list[str]] = deque(maxlen=10)

    async def list(self, prefix: str) -> builtins.list[str]:
        self._earlier.append(await super().list(""))
        return [key for key in self._chance.choice(self._earlier) if key.startswith(prefix)]

    async def keys(self) -> builtins.list[str]:
        """Return the keys that exist now."""
        return await super().list("")

    def watch(self, prefix: str) -> asyncio.Event:
        return asyncio.Event()


class _Clock(LoopClock):
    """A machine's clock, which is hours off and drifts."""

    def __init__(self, chance: random.Random) -> None:
        super().__init__(skew_ms=chance.randint(-10_000_000, 10_000_000))
        self._speed = 1 + chance.uniform(-1, 1) * _CONFIG.clock_error

    def elapsed(self) -> float:
        return super().elapsed() * self._speed


class _Process:
    """A candidate that keeps writing once elected, even after losing its lease."""

    def __init__(self, world: _World, node: int) -> None:
        chance = world.chance
        self.node, self.world = node, world
        self.host = SimulatedHost(world.store, chance, delay=0.1, failures=0.05)
        self.clock = _Clock(chance)
        name = f"{node}.{len(world.tokens)}.{chance.random()}"
        leases = LeaderLeaseStore(self.host, 5_000, clock=self.clock, incarnation=name)
        self.manager = LeaderLeaseManager(leases, NodeId(node), _CONFIG, clock=self.clock)
        self.task = self.host.spawn(self._live())

    @property
    def leads(self) -> bool:
        return not self.host.dead and self.manager.is_leader()

    async def _live(self) -> None:
        taking_part = self.manager.spawn(asyncio.Event())
        register = FencedRegister(self.host, "register", clock=self.clock)
        token = 0
        try:
            while not taking_part.done():
                await asyncio.sleep(0.3)
                token = self.manager.token() or token
                if not token:
                    continue
                if self.world.tokens.setdefault(token, self) is not self:
                    raise Violated("no two processes have one token", str(token))
                with suppress(ClusterError):
                    self.world.written[await register.write(token, b"")] = token
        finally:
            taking_part.cancel()
        await taking_part  # Raises its error.


class _World:
    """All processes, and what they have done."""

    def __init__(self, chance: random.Random) -> None:
        self.chance = chance
        self.store = _LateLists(chance)
        self.tokens: dict[int, _Process] = {}
        self.written: dict[int, int] = {}
        """The token of each version of the register."""
        self.processes = [_Process(self, node) for node in range(1, 5)]

    async def live(self, seconds: float) -> bool:
        """Advance time and return whether there is a leader at the end."""
        leaders: list[_Process] = []
        for _ in range(int(seconds * 10)):
            await asyncio.sleep(0.1)
            leaders = [process for process in self.processes if process.leads]
            if len(leaders) > 1:
                raise Violated("one leads at a time", str([process.node for process in leaders]))
            for process in self.processes:
                if process.task.done() and not process.host.dead:
                    process.task.result()
        return bool(leaders)

    async def happen(self) -> None:
        """Inject a fault into a process, usually the leader."""
        chance = self.chance
        leaders = [process for process in self.processes if process.leads]
        victim = chance.choice(leaders * 4 + self.processes)
        trouble = chance.choice(
            ["kill", "freeze", "cut off", "slow", "hand over", "twin", "delete"]
        )
        if trouble == "kill":
            victim.host.kill()
            await self.live(chance.random() * 8)
            self.processes[self.processes.index(victim)] = _Process(self, victim.node)
        elif trouble == "freeze":
            victim.host.freeze()
            await self.live(chance.random() * 15)
            victim.host.thaw()
        elif trouble == "cut off":
            victim.host.failures = 1.0
            await self.live(chance.random() * 15)
            victim.host.failures = 0.05
        elif trouble == "slow":
            victim.host.delay = 1.0
            await self.live(chance.random() * 15)
            victim.host.delay = 0.1
        elif trouble == "twin":
            self.processes.append(_Process(self, victim.node))
        elif trouble == "delete":
            await self.store.delete([key for key in await self.store.keys() if LEASES in key])
            self.processes.append(_Process(self, len(self.processes) + 1))
            await self.live(15)
        else:
            with suppress(ClusterError):
                await victim.manager.release()


async def run(chance: random.Random) -> int:
    """Return how often the register was written."""
    world = _World(chance)
    for _ in range(10):
        await world.happen()
        await world.live(chance.random() * 6)
    for process in world.processes:
        process.host.failures = 0.0
    if not await world.live(25):
        raise Violated("a healthy cluster has a leader", "no leader after 25 s")
    tokens = [token for _, token in sorted(world.written.items())]
    if tokens != sorted(tokens):
        raise Violated("the register's tokens never fall", str(tokens))
    for process in world.processes:
        process.host.kill()
    return len(tokens)
