"""The soak's events: pipelines are created and deleted, and processes restarted and killed.

One process of each kind is never disturbed. It runs for the whole soak and is checked for leaks.
"""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from conveyor_cli.processes import LocalProcess, wait_until
from conveyor_grpc.errors import ControlError
from harness.apps import app
from harness.deployment import Deployment, deployed

SERVICES = {
    "endless": "endless_source",
    "label": "label_transform",
    "append": "append_sink",
    "refusing": "refusing_sink",
}
STEADY = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: steady}
spec:
  stages:
    - {id: in, source: endless}
    - {id: label, transform: label, timeout: TIMEOUTs}
    - {id: out, sink: append}
"""
REFUSED = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: refused}
spec: {source: endless, sink: refusing, deadLetters: {keep: 2m}}
"""
SOURCE_PAUSE_S = 0.25
"""The pause after every twenty records of a partition."""
ROUTERS = {
    # Compact logs every few minutes, so that one compaction cycle does not look like growth.
    "CONVEYOR_CLUSTER__SNAPSHOT_INTERVAL": "500",
}


class Life:
    """A running cluster, and the events that disturb it."""

    def __init__(self, running: Deployment, directory: Path) -> None:
        self.running = running
        self.happened: Counter[str] = Counter()
        self._output, self._enough = directory / "written", directory / "enough"
        self._numbers = itertools.count(1)

    @property
    def processes(self) -> list[LocalProcess]:
        """All processes of the cluster."""
        return list(self.running.cluster.processes.values())

    async def go_on(self, pause_s: float) -> None:
        """Run events with pauses between them, until cancelled."""
        events: list[Callable[[], Awaitable[None]]] = [
            self._pipeline_comes_and_goes,
            self._sidecar_and_service_restart,
            self._document_changes,
            self._sidecar_dies,
            self._pipeline_comes_and_goes,
            self._router_restarts,
            self._service_dies,
            self._router_dies,
        ]
        for event in itertools.cycle(events):
            await asyncio.sleep(pause_s)
            await event()
            self.happened[event.__name__.strip("_").replace("_", " ")] += 1

    async def end(self) -> None:
        """End the source; every record must have arrived."""
        self._enough.touch()
        await self.running.wait_for_phase("steady", "Completed", timeout_seconds=120)
        rows = await self.running.checkpoints.get_positions("default/steady")
        wanted = {f"{row.partition} {n}" for row in rows for n in range(row.ordinal) if n % 10 != 9}
        missing = wanted - set(self._output.read_text().splitlines())
        assert wanted, "the source has no positions"
        assert not missing, f"{len(missing)} of {len(wanted)} records are lost, as {min(missing)}"

    def written(self) -> int:
        """Return the number of bytes that the sink has written."""
        return self._output.stat().st_size if self._output.exists() else 0

    async def _pipeline_comes_and_goes(self) -> None:
        name = f"brief-{next(self._numbers)}"
        await self._decided(lambda: self.running.apply_documents(REFUSED.replace("refused", name)))
        await self.running.wait_for_phase(name, "Running")
        await asyncio.sleep(2)
        await self._decided(lambda: self.running.admin.delete("Pipeline", name))

    async def _document_changes(self) -> None:
        timeout = str(30 + next(self._numbers) % 30)
        await self._decided(
            lambda: self.running.apply_documents(STEADY.replace("TIMEOUT", timeout))
        )

    async def _sidecar_and_service_restart(self) -> None:
        name = self._next_pair()
        for process in (f"{name}-sidecar", name):
            await self._restart(self.running.cluster.processes[process])

    async def _sidecar_dies(self) -> None:
        self._die(self.running.cluster.processes[f"{self._next_pair()}-sidecar"])

    async def _service_dies(self) -> None:
        self._die(self.running.cluster.processes[self._next_pair()])

    async def _router_restarts(self) -> None:
        await self._restart(self.running.routers[1 + next(self._numbers) % 2])

    async def _router_dies(self) -> None:
        self._die(self.running.routers[1 + next(self._numbers) % 2])

    def _next_pair(self) -> str:
        """Pick the second instance of a service."""
        return f"{list(SERVICES)[next(self._numbers) % len(SERVICES)]}-2"

    @staticmethod
    async def _restart(process: LocalProcess) -> None:
        code = await asyncio.to_thread(process.stop)
        assert code == 0, f"{process.name} ended with code {code}:\n{process.tail()}"
        process.start()

    @staticmethod
    def _die(process: LocalProcess) -> None:
        process.kill()
        process.start()

    @staticmethod
    async def _decided(ask: Callable[[], Awaitable[object]]) -> None:
        """Retry a request until a leader responds."""

        async def answered() -> bool:
            with suppress(ControlError):
                await ask()
                return True
            return False

        await wait_until(answered, "a decision of the routers", timeout_seconds=60)


@asynccontextmanager
async def living(directory: Path) -> AsyncIterator[Life]:
    """Run three routers and eight services with sidecars, with records flowing."""
    environment = {
        "ENDLESS_ENOUGH": str(directory / "enough"),
        "ENDLESS_PAUSE_S": str(SOURCE_PAUSE_S),
        "APPEND_OUTPUT": str(directory / "written"),
    }
    async with deployed(directory, environment=environment, router_environment=ROUTERS) as running:
        for number in (1, 2):
            for name, script in SERVICES.items():
                running.cluster.add_service(f"{name}-{number}", app(script))
        running.cluster.start()
        await running.wait_for_services(2 * len(SERVICES), timeout_seconds=120)
        await running.apply_documents(STEADY.replace("TIMEOUT", "30"))
        await running.apply_documents(REFUSED)
        life = Life(running, directory)
        await wait_until(lambda: life.written() > 0, "records", timeout_seconds=60)
        yield life
