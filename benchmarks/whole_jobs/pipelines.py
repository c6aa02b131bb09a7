"""Run a program from `services/` as an exactly-once pipeline, with a router and a sidecar."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import sys
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from chain.roads import adjacent_ports

from conveyor_cli.processes import LocalCluster, free_ports, wait_until
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError
from conveyor_registry.model import Pipeline
from whole_jobs.usage import Measurement, Usage

SERVICES = Path(__file__).with_name("services")
NAME = "job"
START_TIMEOUT_S = 120.0
POLL_S = 0.05
"""The interval between status requests. The polling delay is part of the measured time."""


@dataclass(frozen=True)
class Program:
    """A file in `services/`, and its stages: the sources all feed the first of the others."""

    file: str
    sources: Sequence[str]
    transforms: Sequence[str]
    sink: str
    processes: bool = False
    """Whether each service gets its own process."""

    def manifest(self) -> dict[str, Any]:
        """Return the pipeline. Everything but the delivery guarantee has its default."""
        stages = [{"id": name, "source": name} for name in self.sources]
        stages += [{"id": name, "transform": name} for name in self.transforms]
        stages += [{"id": self.sink, "sink": self.sink}]
        chain = [*self.transforms, self.sink]
        edges = [*((name, chain[0]) for name in self.sources), *itertools.pairwise(chain)]
        return {
            "apiVersion": "conveyor/v1",
            "kind": "Pipeline",
            "metadata": {"name": NAME},
            "spec": {
                "delivery": "exactly-once",
                "stages": stages,
                "edges": [{"from": upstream, "to": downstream} for upstream, downstream in edges],
            },
        }


@contextlib.asynccontextmanager
async def started(
    program: Program, directory: Path, environment: Mapping[str, str]
) -> AsyncIterator[tuple[LocalCluster, RouterAdminClient]]:
    """Start the processes, and yield once all services have registered."""
    services = len(program.manifest()["spec"]["stages"])
    with LocalCluster(directory, {"CONVEYOR_STATE": str(directory), **environment}) as cluster:
        cluster.add_routers(1)
        ports = adjacent_ports(services if program.processes else 1)
        command = [sys.executable, str(SERVICES / program.file)]
        processes = str(program.processes).lower()
        cluster.add("services", command, {"PORT": str(ports[0]), "CONVEYOR_PROCESSES": processes})
        cluster.add_sidecar("sidecar", free_ports(1)[0], ports)
        cluster.start()
        async with LeaderChannel(cluster.router_addresses) as channel:
            admin = RouterAdminClient(channel)

            async def registered() -> bool:
                with contextlib.suppress(ControlError):
                    return len((await admin.list("Service")).resources) == services
                return False

            await wait_until(
                registered,
                "all services to register",
                timeout_seconds=START_TIMEOUT_S,
                needs=list(cluster.processes.values()),
            )
            yield cluster, admin


async def apply(admin: RouterAdminClient, program: Program) -> None:
    """Apply the program's pipeline."""
    await apply_manifest(admin, program.manifest())


async def apply_manifest(admin: RouterAdminClient, manifest: dict[str, Any]) -> None:
    """Apply a pipeline."""
    response = await admin.apply([Pipeline.of(manifest).canonical()])
    if not response.applied:
        raise RuntimeError(f"the pipeline was rejected: {response}")


async def measure(
    program: Program, directory: Path, environment: Mapping[str, str], timeout_s: float
) -> Measurement:
    """Measure a pipeline from `apply` until the router reports it as completed."""
    async with started(program, directory, environment) as (cluster, admin):
        usage = Usage({name: process.pid for name, process in cluster.processes.items()})
        began = time.monotonic()
        await apply(admin, program)
        await until_completed(cluster, admin, "services", began, timeout_s)
        return usage.measurement(time.monotonic() - began)


async def until_completed(
    cluster: LocalCluster, admin: RouterAdminClient, logged: str, began: float, timeout_s: float
) -> None:
    """Wait until the pipeline is completed. A timeout quotes the log of the process `logged`."""
    while (status := await admin.pipeline_status(NAME)).summary.phase != "Completed":
        for process in cluster.processes.values():
            if not process.running:
                raise RuntimeError(f"{process.name} exited:\n{process.tail()}")
        if time.monotonic() - began > timeout_s:
            log = cluster.processes[logged].tail()
            raise TimeoutError(f"not completed in {timeout_s:g} s:\n{status.summary}\n{log}")
        await asyncio.sleep(POLL_S)
