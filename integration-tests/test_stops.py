"""Stopping services and sidecars gracefully under load loses and duplicates no record.

The source has no stable offsets and the sinks are not idempotent, so nothing could deduplicate a
redelivered record.
"""

from __future__ import annotations

import os
import signal
from collections import Counter
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import Deployment, deployed

from conveyor_cli.processes import LocalProcess, wait_until
from conveyor_sdk.positions.position import OpaquePositions

pytestmark = [pytest.mark.asyncio, pytest.mark.long]

STAGES = {
    "opaque": ["opaque_source"],
    "label": ["label_transform"],
    "append": ["append_sink"],
}
PLAIN = {
    "opaque": ["opaque_source"],
    "label": ["plain_services", "label"],
    "append": ["plain_services", "append"],
}
WAYS = [
    ("opaque", "both"),
    ("label", "service first"),
    ("label", "twice"),
    ("append", "service first"),
    ("append", "sidecar first"),
    ("append", "both"),
    ("append", "ctrl-c"),
]
DOCKER_STOP_S = 10
"""`docker stop` kills a process that has not exited by then."""
PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: rolling}
spec: {source: opaque, steps: [label], sink: append}
"""


class Rolling:
    """A running pipeline whose processes are stopped, and what its sink has written."""

    def __init__(self, running: Deployment, directory: Path) -> None:
        self.running = running
        self.processes = running.cluster.processes
        self._output = directory / "written"
        self._enough = directory / "enough"

    @property
    def written(self) -> list[str]:
        """The written lines in order, one per delivery."""
        return self._output.read_text().splitlines() if self._output.exists() else []

    async def goes_on(self, records: int = 100) -> None:
        """Wait until more records are written."""
        wanted = len(self.written) + records
        await wait_until(
            lambda: len(self.written) >= wanted, f"{wanted} records", timeout_seconds=60
        )

    async def ended(self, *processes: LocalProcess) -> None:
        """Wait until the processes have exited with code 0."""
        for process in processes:
            await wait_until(
                lambda it=process: not it.running,
                f"the end of {process.name}",
                timeout_seconds=DOCKER_STOP_S,
            )
            assert process.exit_code == 0, process.tail()

    async def ends_well(self) -> None:
        """Stop the source, and check for lost records, duplicates and tracebacks."""
        self._enough.touch()
        await self.running.wait_for_phase("rolling", "Completed", timeout_seconds=90)
        rows = await self.running.checkpoints.get_positions("default/rolling")
        ends = {each.partition: OpaquePositions().decode(each.position) for each in rows}
        wanted = {f"{p} {n}" for p, end in ends.items() for n in range(end + 1) if n % 10 != 9}
        found = Counter(self.written)
        assert len(ends) == 4
        assert found.keys() == wanted
        assert {line: times for line, times in found.items() if times > 1} == {}
        for process in self.processes.values():
            assert "Traceback" not in process.log.read_text(), process.name


@asynccontextmanager
async def rolling(
    directory: Path,
    instances: int = 1,
    stages: Mapping[str, Sequence[str]] = STAGES,
    pause_s: float = 0.2,
) -> AsyncIterator[Rolling]:
    """Run a pipeline with `instances` services and sidecars per stage.

    Each call takes `pause_s`, so that records are in flight whenever a process is stopped.
    """
    environment = {
        "OPAQUE_ENOUGH": str(directory / "enough"),
        "APPEND_OUTPUT": str(directory / "written"),
        "HEARTBEAT_INTERVAL_SECS": "1",
        "CONVEYOR_DISCOVERY__INTERVAL_MS": "500",
        "SERVICE_PAUSE_S": str(pause_s),
    }
    async with deployed(directory, routers=1, environment=environment) as running:
        for name, (script, *arguments) in stages.items():
            for number in range(1, instances + 1):
                command = app(script, *arguments)
                running.cluster.add_service(f"{name}-{number}", command)
        running.cluster.start()
        await running.wait_for_services(len(STAGES) * instances)
        await running.apply_documents(PIPELINE)
        flow = Rolling(running, directory)
        await flow.goes_on()
        yield flow


@pytest.mark.timeout(400)
async def test_a_rolling_update_of_everything_loses_and_repeats_nothing(tmp_path: Path) -> None:
    """Each service and sidecar is stopped by SIGTERM and started again, one after the other."""
    async with rolling(tmp_path, instances=2) as flow:
        for name in [name for name in flow.processes if not name.startswith("router-")]:
            process = flow.processes[name]
            process.terminate()
            await flow.ended(process)
            process.start()
            await flow.running.wait_for_services(2 * len(STAGES))
            await flow.goes_on()
        await flow.ends_well()


def signalled(number: signal.Signals, *processes: LocalProcess, times: int = 1) -> None:
    """Send a signal to processes at the same moment, as a terminal does to a process group."""
    for _ in range(times):
        for process in processes:
            os.kill(process.pid, number)


@pytest.mark.timeout(400)
@pytest.mark.parametrize("stages", [STAGES, PLAIN], ids=["sdk", "plain"])
async def test_the_ways_to_stop_a_service_and_its_sidecar(
    tmp_path: Path, stages: Mapping[str, Sequence[str]]
) -> None:
    """A service and its sidecar stop in either order, together, on Ctrl-C, or on two SIGTERMs."""
    async with rolling(tmp_path, stages=stages) as flow:
        for name, way in WAYS:
            service, sidecar = flow.processes[f"{name}-1"], flow.processes[f"{name}-1-sidecar"]
            if way in ("service first", "sidecar first"):
                first = service if way == "service first" else sidecar
                signalled(signal.SIGTERM, first)
                await flow.ended(first)
            number = signal.SIGINT if way == "ctrl-c" else signal.SIGTERM
            left = [process for process in (service, sidecar) if process.running]
            signalled(number, *left, times=2 if way == "twice" else 1)
            await flow.ended(service, sidecar)
            service.start()
            sidecar.start()
            await flow.goes_on()
        await flow.ends_well()
