"""The lower bound on latency: the cost of process wake-ups alone.

A record that passes through sidecars causes five wake-ups: the near sidecar, the transform, the
near sidecar again, the far sidecar and the sink. Here those processes only forward bytes over
asyncio sockets, and the calling process is both source and sink. `python wakeups.py PORT=ADDRESS
...` runs a process that forwards each port to its address.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from conveyor_cli.processes import LocalCluster, free_ports, wait_until

NAME = "wake-ups only"
"""The variant's name in the results."""


class Passing(asyncio.Protocol):
    """Forwards received bytes to `out`."""

    def __init__(self, out: asyncio.Transport | None = None) -> None:
        self.out = out

    def data_received(self, data: bytes) -> None:
        """See `asyncio.Protocol`."""
        assert self.out is not None
        self.out.write(data)


class Arrival(asyncio.Protocol):
    """The end of the chain, which records the arrival time."""

    def __init__(self) -> None:
        self.came: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self.connected = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Signal that the whole chain is connected."""
        self.connected.set()

    def data_received(self, data: bytes) -> None:
        """See `asyncio.Protocol`."""
        self.came.set_result(time.monotonic_ns())


class Chain:
    """The chain of forwarding processes.

    Args:
        out: The connection to the first process.
        arrival: The receiver after the last process.
    """

    def __init__(self, out: asyncio.Transport, arrival: Arrival) -> None:
        self._out = out
        self._arrival = arrival

    async def ages_ms(self, record_bytes: int, count: int, interval_ms: float) -> list[float]:
        """Send records one at a time, and return their sorted latencies."""
        ages = []
        for _ in range(count):
            self._arrival.came = asyncio.get_running_loop().create_future()
            sent = time.monotonic_ns()
            self._out.write(bytes(record_bytes))
            ages.append((await self._arrival.came - sent) / 1e6)
            await asyncio.sleep(interval_ms / 1000)
        return sorted(ages)


@asynccontextmanager
async def wakeups(directory: Path) -> AsyncIterator[Chain]:
    """Start the processes, and stop them on exit."""
    loop = asyncio.get_running_loop()
    near, transform, near_again, far, last = free_ports(5)
    arrival = Arrival()
    server = await loop.create_server(lambda: arrival, "127.0.0.1", last)
    following = {
        "near": {near: transform, near_again: far},
        "transform": {transform: near_again},
        "far": {far: last},
    }
    with LocalCluster(directory) as cluster:
        for name, ports in following.items():
            ways = [f"{port}=127.0.0.1:{to}" for port, to in ports.items()]
            cluster.add(name, [sys.executable, __file__, *ways])
        cluster.start()
        logs = [process.log for process in cluster.processes.values()]
        needs = list(cluster.processes.values())
        await wait_until(
            lambda: all(b"ready" in log.read_bytes() for log in logs), NAME, needs=needs
        )
        out, _ = await loop.create_connection(asyncio.Protocol, "127.0.0.1", near)
        await arrival.connected.wait()
        try:
            yield Chain(out, arrival)
        finally:
            out.close()
            server.close()


async def pass_on(ways: list[str]) -> None:
    """Run one forwarding process until it is stopped."""
    loop = asyncio.get_running_loop()
    for way in ways:
        port, _, address = way.partition("=")
        host, _, to = address.partition(":")

        def made(host: str = host, to: str = to) -> Passing:
            passing = Passing()

            async def connect() -> None:
                passing.out, _ = await loop.create_connection(asyncio.Protocol, host, int(to))

            tasks.append(loop.create_task(connect()))
            return passing

        await loop.create_server(made, "127.0.0.1", int(port))
    print("ready", flush=True)
    await asyncio.Event().wait()


tasks: list[asyncio.Task[None]] = []

if __name__ == "__main__":
    asyncio.run(pass_on(sys.argv[1:]))
