"""A cluster of routers with default settings, with its terms and CPU time monitored."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable
from pathlib import Path

from consensus.processor_time import processor_seconds

from control.security import Certificates
from conveyor_cli.processes import LocalCluster, LocalProcess, program, wait_until
from conveyor_config import RouterSettings
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError

LEADER_S = 60.0
CALL_S = 120.0
WATCH_PAUSE_S = 1.0


class Routers:
    """A running cluster of routers.

    Attributes:
        processes: The routers, in ID order.
        admin: A client of the leader, with a long timeout.
        certificates: The issuer of client certificates, or None without authentication.
        terms: The terms in which `watch` has seen a leader.
    """

    def __init__(
        self, cluster: LocalCluster, channel: LeaderChannel, certificates: Certificates | None
    ) -> None:
        self.cluster = cluster
        self.certificates = certificates
        self._logged_in = {} if certificates is None else certificates.log_in(self.addresses)
        self.processes = [
            each for name, each in cluster.processes.items() if name.startswith("router-")
        ]
        self.channel = channel
        self.admin = RouterAdminClient(channel, timeout_s=CALL_S)
        self.terms: set[int] = set()

    @property
    def addresses(self) -> list[str]:
        """The routers' client addresses, in ID order."""
        return self.cluster.router_addresses

    async def leader(self) -> LocalProcess:
        """Wait for a leader that has caught up."""
        found: list[LocalProcess] = []

        async def leads() -> bool:
            for process, address in zip(self.processes, self.addresses, strict=True):
                with contextlib.suppress(ControlError):
                    if process.running:
                        status = await self.admin.cluster_status(endpoint=address)
                        if status.role == "leader":
                            found.append(process)
            return bool(found)

        await wait_until(leads, "a leader", timeout_seconds=LEADER_S)
        return found[0]

    async def watch(self) -> None:
        """Record each term that has a leader, until cancelled."""
        while True:
            for address in self.addresses:
                with contextlib.suppress(ControlError):
                    status = await self.admin.cluster_status(endpoint=address)
                    if status.role == "leader":
                        self.terms.add(status.term)
            await asyncio.sleep(WATCH_PAUSE_S)

    async def command(self, *words: str) -> float:
        """Run `conveyor` in a subprocess, and return its duration in seconds.

        Raises:
            RuntimeError: The command failed. The message includes its output.
        """
        began = time.monotonic()
        process = await asyncio.create_subprocess_exec(
            *(program("conveyor"), "-e", ",".join(self.addresses), *words),
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            env={**os.environ, **self._logged_in},
        )
        said, _ = await process.communicate()
        if process.returncode:
            raise RuntimeError(f"conveyor {' '.join(words)}: {said.decode()[-2_000:]}")
        return time.monotonic() - began


@contextlib.asynccontextmanager
async def routers(count: int = 3, *, secured: bool = False) -> AsyncIterator[Routers]:
    """Start routers in a temporary directory, and stop them on exit or SIGTERM.

    Args:
        count: The number of routers.
        secured: Whether callers need a certificate, as they do between machines.
    """
    measuring = asyncio.current_task()
    assert measuring is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, measuring.cancel)
    settings = RouterSettings(node_id=1).cluster
    with (
        tempfile.TemporaryDirectory(prefix="routers-bench-") as folder,
        LocalCluster(Path(folder)) as cluster,
    ):
        certificates = Certificates(Path(folder) / "ca") if secured else None
        cluster.add_routers(
            count,
            election_timeout_ms=settings.election_timeout_ms,
            heartbeat_interval_ms=settings.heartbeat_interval_ms,
            environment=None if certificates is None else certificates.environment,
        )
        cluster.start()
        security = None if certificates is None else certificates.security()
        async with LeaderChannel(cluster.router_addresses, security=security) as channel:
            running = Routers(cluster, channel, certificates)
            await running.leader()
            watching = asyncio.create_task(running.watch())
            try:
                yield running
            finally:
                watching.cancel()


async def cores(process: LocalProcess, seconds: float) -> float:
    """Return the average number of cores that a process and its children use."""
    before, since = processor_seconds(process.pid), time.monotonic()
    await asyncio.sleep(seconds)
    return (processor_seconds(process.pid) - before) / (time.monotonic() - since)


async def timed(work: Awaitable[object]) -> float:
    """Await `work`, and return its duration in seconds."""
    began = time.monotonic()
    await work
    return time.monotonic() - began
