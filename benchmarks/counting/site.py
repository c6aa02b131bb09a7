"""Run the counting services in a cluster, and apply pipelines to it."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import sqlite3
import sys
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, Self

from chain.roads import adjacent_ports
from consensus.processor_time import processor_seconds

from conveyor_cli.processes import LocalCluster, LocalProcess, free_ports, wait_until
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError
from conveyor_registry.model import Pipeline

SERVICES = 10
"""The number of services in `services.py`."""
TIMEOUT_S = 240.0
LOOK_S = 0.2
"""The poll interval. Each status request adds load to the router."""
TABLES = (
    "CREATE TABLE rows (product, count, made, process)",
    "CREATE TABLE plain_rows (product, count, made, process)",
    "CREATE TABLE totals (word, count)",
)


class Site:
    """A router, the three service processes, and one sidecar for all of them.

    Args:
        folder: The directory for logs, data and tables.
        apart: Whether the transform gets its own sidecar, so that both can be killed.
    """

    def __init__(self, folder: Path, *, apart: bool = False) -> None:
        folder.mkdir()
        self.table = sqlite3.connect(folder / "written.sqlite", timeout=30, isolation_level=None)
        for statement in TABLES:
            self.table.execute(statement)
        self.cluster = LocalCluster(folder, {"COUNTING": str(folder)})
        self.folder = folder
        self._numbers = itertools.count(1)
        self._stack: contextlib.AsyncExitStack
        self._admin: RouterAdminClient
        self.cluster.add_routers(1)
        ports = dict(zip(("source", "sink", "transform"), adjacent_ports(3), strict=True))
        script = str(Path(__file__).with_name("services.py"))
        for kind, port in ports.items():
            self.cluster.add(kind, [sys.executable, script, kind, str(port)])
        near, beside = free_ports(2)
        if apart:
            self.cluster.add_sidecar("transform-sidecar", beside, [ports.pop("transform")])
        self.cluster.add_sidecar("sidecar", near, list(ports.values()))

    async def __aenter__(self) -> Self:
        async with contextlib.AsyncExitStack() as stack:
            await self._start(stack)
            self._stack = stack.pop_all()
        return self

    async def _start(self, stack: contextlib.AsyncExitStack) -> None:
        stack.enter_context(contextlib.closing(self.table))
        stack.enter_context(self.cluster)
        self.cluster.start()
        channel = LeaderChannel(self.cluster.router_addresses)
        self._admin = RouterAdminClient(await stack.enter_async_context(channel))

        async def complete() -> bool:
            with contextlib.suppress(ControlError):
                return len((await self._admin.list("Service")).resources) == SERVICES
            return False

        await self._until(complete, "all services to register")

    async def __aexit__(self, *error: object) -> None:
        await self._stack.aclose()

    @contextlib.asynccontextmanager
    async def pipeline(
        self, stages: tuple[str, str, str], delivery: str, **config: object
    ) -> AsyncIterator[str]:
        """Apply a pipeline under a new name, and delete it on exit.

        Args:
            stages: The source, the transform and the sink.
            delivery: The delivery guarantee.
            config: The configuration of the source and the transform.
        """
        name = f"counting-{next(self._numbers)}"
        kinds = zip(("source", "transform", "sink"), stages, strict=True)
        listed: list[dict[str, Any]] = [{"id": kind, kind: service} for kind, service in kinds]
        for stage in listed[:2]:
            stage["config"] = {key: str(value) for key, value in config.items()}
        listed[1]["batch"] = listed[2]["batch"] = {"records": 10_000}
        document = {
            "apiVersion": "conveyor/v1",
            "kind": "Pipeline",
            "metadata": {"name": name},
            "spec": {"delivery": delivery, "stages": listed},
        }
        answer = await self._admin.apply([Pipeline.of(document).canonical()])
        if not answer.applied:
            raise RuntimeError(f"the pipeline was rejected: {answer}")
        try:
            yield name
        finally:
            await self._admin.delete("Pipeline", name)

    async def completed(self, name: str) -> None:
        """Wait until a pipeline has completed."""

        deadline = time.monotonic() + TIMEOUT_S
        while (await self._admin.pipeline_status(name)).summary.phase != "Completed":
            if time.monotonic() > deadline:
                raise TimeoutError(f"{name} did not complete within {TIMEOUT_S:g} s")
            await asyncio.sleep(LOOK_S / 4)  # The polling delay is part of the measured time.

    async def committed(self, name: str, records: int, timeout_s: float = TIMEOUT_S) -> None:
        """Wait until the committed positions cover `records` records."""
        async with asyncio.timeout(timeout_s):
            while True:
                positions = (await self._admin.pipeline_status(name)).positions
                if sum(one.ordinal for one in positions) >= records:
                    return
                await asyncio.sleep(LOOK_S)

    def conveyor(self, *words: str) -> list[str]:
        """Return a `conveyor` command line for this cluster."""
        program = str(Path(sys.executable).with_name("conveyor"))
        return [program, "--endpoint", self.cluster.endpoints, *words]

    @contextlib.asynccontextmanager
    async def saving(self, name: str, every_s: int) -> AsyncIterator[LocalProcess]:
        """Run `conveyor checkpoint trigger --every`, and yield after its first checkpoint."""
        to = self.folder / "checkpoints"
        often = "--to", f"{to}/", "--every", f"{every_s}s", "--keep", "3"
        command = self.conveyor("checkpoint", "trigger", name, *often)
        process = LocalProcess("checkpoints", command, self.folder / f"{name}.log")
        process.start()
        try:
            await wait_until(
                lambda: "was paused for" in process.tail(),
                "a checkpoint",
                timeout_seconds=TIMEOUT_S,
                needs=[process],
            )
            yield process
        finally:
            process.stop()
        told = process.log.read_text().splitlines()
        if failures := [line for line in told if line.lower().startswith("error")]:
            raise RuntimeError(f"a checkpoint has failed: {failures[0]}")

    async def grown(self, table: str) -> None:
        """Wait until a table has more rows than at this moment."""
        before = self.rows(table)
        await self._until(lambda: self.rows(table) > before, f"rows in {table}")

    async def written_by(self, process: int, table: str) -> None:
        """Wait until the latest row of a table comes from the given process."""
        last = f"SELECT process FROM {table} ORDER BY rowid DESC LIMIT 1"
        await self._until(
            lambda: self.table.execute(last).fetchone() == (process,), f"rows of process {process}"
        )

    async def latencies(self, table: str, seconds: float) -> list[float]:
        """Return, for each new row, the seconds from its source until it is readable."""
        last, found, until = self.rows(table), [], time.monotonic() + seconds
        while time.monotonic() < until:
            new = self.table.execute(
                f"SELECT rowid, made FROM {table} WHERE rowid > ? ORDER BY rowid", (last,)
            ).fetchall()
            now = time.time()
            found += [now - made for _, made in new]
            last = new[-1][0] if new else last
            await asyncio.sleep(0.001)
        return found

    def rows(self, table: str) -> int:
        """Return how many rows can be read in a table."""
        (count,) = self.table.execute(f"SELECT coalesce(max(rowid), 0) FROM {table}").fetchone()
        return int(count)

    def processor_seconds(self) -> float:
        """Return the total CPU seconds of all processes."""
        return sum(processor_seconds(one.pid) for one in self.cluster.processes.values())

    async def _until(self, condition: Any, what: str) -> None:
        needs = list(self.cluster.processes.values())
        await wait_until(condition, what, timeout_seconds=TIMEOUT_S, needs=needs)
