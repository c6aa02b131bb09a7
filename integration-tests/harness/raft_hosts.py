"""Raft node processes on separate hosts, with mutual TLS and adjustable wall clocks.

Commands travel through pipes, which partitions do not affect. All clients therefore share one
process and one clock, and their real-time order is exact.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import os
import signal
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from conveyor_raft.config import RaftConfig
from conveyor_raft.testing.certificates import Authority
from harness.namespaces import Host
from harness.wall_clock import WallClock

_PROGRAM = Path(__file__).with_name("raft_process.py")
_PORT = 7000
_READY_SECONDS = 60.0
TIMES = {
    "election_timeout_min_ms": 500,
    "election_timeout_max_ms": 1_000,
    "heartbeat_interval_ms": 100,
}
REFUSED_GONE = {"refused": "Gone", "leader": None}
UNKNOWN_LATE = {"unknown": "Late"}


class RaftHost:
    """One node, across restarts of its process."""

    def __init__(
        self,
        node_id: int,
        host: Host,
        arguments: Sequence[str],
        folder: Path,
        clock: WallClock | None,
    ) -> None:
        self.node_id = node_id
        self.host = host
        self.folder = folder
        self.clock = clock
        self.paused = False
        self._arguments = arguments
        self._log = folder / "log"
        self._numbers = itertools.count(1)
        self._waiting: dict[int, asyncio.Future[dict[str, Any]]] = {}
        self._process: asyncio.subprocess.Process | None = None
        self._reading: asyncio.Task[None] | None = None

    @property
    def running(self) -> bool:
        """Whether there is a process, paused or not."""
        return self._process is not None and self._process.returncode is None

    async def start(self) -> None:
        """Start the process, and wait until it listens."""
        environment = dict(os.environ)
        if self.clock is not None:
            environment |= self.clock.environment
        ready = self._waiting[0] = asyncio.get_running_loop().create_future()
        with self._log.open("ab") as log:
            self._process = await asyncio.create_subprocess_exec(
                *self.host.command(sys.executable, str(_PROGRAM), *self._arguments),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=log,
                env=environment,
            )
        self._reading = asyncio.get_running_loop().create_task(self._read(self._process))
        async with asyncio.timeout(_READY_SECONDS):
            answer = await ready
        if "result" not in answer:
            raise RuntimeError(f"node {self.node_id} did not start: see {self._log}")

    async def ask(self, *command: Any, seconds: float) -> dict[str, Any]:
        """Send a command, and return its response: `result`, `refused` or `unknown`."""
        if not self.running:
            return REFUSED_GONE
        number = next(self._numbers)
        answer = self._waiting[number] = asyncio.get_running_loop().create_future()
        assert self._process is not None
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps({"id": number, "command": command}).encode() + b"\n")
        try:
            async with asyncio.timeout(seconds):
                return await answer
        except TimeoutError:
            return UNKNOWN_LATE
        finally:
            self._waiting.pop(number, None)

    def pause(self) -> None:
        """Freeze the process."""
        self.paused = True
        self._signal(signal.SIGSTOP)

    def resume(self) -> None:
        """Resume the process."""
        self.paused = False
        self._signal(signal.SIGCONT)

    async def kill(self) -> None:
        """Kill the process with SIGKILL."""
        self._signal(signal.SIGKILL)
        self.paused = False
        if self._process is not None:
            await self._process.wait()
        if self._reading is not None:
            await self._reading

    def _signal(self, number: signal.Signals) -> None:
        if self.running:
            assert self._process is not None
            with contextlib.suppress(ProcessLookupError):
                self._process.send_signal(number)

    async def _read(self, process: asyncio.subprocess.Process) -> None:
        assert process.stdout is not None
        while line := await process.stdout.readline():
            answer = json.loads(line)
            future = self._waiting.get(answer["id"])
            if future is not None and not future.done():
                future.set_result(answer)
        for future in self._waiting.values():
            if not future.done():
                future.set_result(UNKNOWN_LATE)


@asynccontextmanager
async def raft_hosts(
    hosts: Sequence[Host], folder: Path, library: Path | None, authority: Authority
) -> AsyncIterator[list[RaftHost]]:
    """Start a node on each host, with fresh disks and certificates; all are killed at the end."""
    addresses = [f"{host.address}:{_PORT}" for host in hosts]
    nodes = []
    for node_id, host in enumerate(hosts, 1):
        own = folder / str(node_id)
        config = RaftConfig(
            node_id=node_id,
            data_dir=own / "data",
            listen_address=addresses[node_id - 1],
            tls=authority.write(own, node_id).model_copy(update={"reload_interval_ms": 300}),
            lease_reads=True,
            propose_timeout_ms=1_500,
            snapshot_interval_entries=500,
            snapshot_trailing_entries=50,
            **TIMES,
        )
        clock = None if library is None else WallClock(library, own / "clock")
        arguments = [config.model_dump_json(), json.dumps(addresses)]
        nodes.append(RaftHost(node_id, host, arguments, own, clock))
    try:
        await asyncio.gather(*(node.start() for node in nodes))
        yield nodes
    finally:
        for node in nodes:
            await node.kill()
