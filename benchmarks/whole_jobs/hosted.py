"""Run a manifest from `manifests/` with a router, a sidecar and a connector host."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import json
import string
import sys
import tempfile
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

from conveyor_cli.processes import LocalCluster, free_ports, wait_until
from conveyor_connectors.host.sockets import HOST_SOCKET, WORKER_SOCKETS
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError
from whole_jobs.nexmark import queries
from whole_jobs.pipelines import START_TIMEOUT_S, apply_manifest, until_completed
from whole_jobs.usage import Measurement, Usage

MANIFESTS = Path(__file__).with_name("manifests")
OFFER_S = 2.0
"""How long the sidecar gets to report its host's connectors, which the router does not list."""


@dataclasses.dataclass(frozen=True)
class Manifest:
    """A file in `manifests/`, in which `$NAME` stands for a setting of the run."""

    file: str

    def pipeline(self, settings: Mapping[str, str]) -> Any:
        """Return the document to apply."""
        template = string.Template((MANIFESTS / self.file).read_text())
        return yaml.safe_load(template.substitute(settings))


@dataclasses.dataclass(frozen=True)
class Query:
    """The manifest of a Nexmark query."""

    job: str

    def pipeline(self, settings: Mapping[str, str]) -> Any:
        """Return the document to apply."""
        return queries.manifest(self.job, settings["JOB_INPUT"], settings["JOB_OUTPUT"])


async def measure(
    manifest: Manifest | Query, directory: Path, settings: Mapping[str, str], timeout_s: float
) -> Measurement:
    """Measure a pipeline from `apply` until it is completed, including the start of its worker."""
    pipeline = manifest.pipeline(settings)
    with tempfile.TemporaryDirectory() as short, LocalCluster(directory, {}) as cluster:
        sockets = Path(short)
        _define(cluster, sockets, settings)
        cluster.start()
        async with LeaderChannel(cluster.router_addresses) as channel:
            admin = RouterAdminClient(channel)
            await until_ready(cluster, admin, sockets)
            usage = Usage({name: process.pid for name, process in cluster.processes.items()})
            began = time.monotonic()
            await apply_manifest(admin, pipeline)
            await wait_until(
                lambda: any(sockets.glob(WORKER_SOCKETS)),
                "the worker to listen",
                timeout_seconds=START_TIMEOUT_S,
                needs=list(cluster.processes.values()),
            )
            start_seconds = time.monotonic() - began
            await until_completed(cluster, admin, "connectors", began, timeout_s)
            measured = usage.measurement(time.monotonic() - began)
            return dataclasses.replace(measured, start_seconds=start_seconds)


def _define(cluster: LocalCluster, sockets: Path, settings: Mapping[str, str]) -> None:
    policy = cluster.directory / "policy.json"
    allowed = {
        "connectors": ["files", "map", "sql", "kafka", "postgres"],
        "read": [settings["JOB_INPUT"]],
        "write": [settings["JOB_OUTPUT"]],
        "connect": ["localhost:*"],
    }
    policy.write_text(json.dumps(allowed))
    cluster.add_routers(1)
    shared = {"CONVEYOR_DISCOVERY__SOCKETS": str(sockets)}
    options = (f"--policy={policy}", f"--state={cluster.directory / 'connectors'}")
    cluster.add("connectors", [sys.executable, "-m", "conveyor_connectors.host", *options], shared)
    (port,) = free_ports(1)
    cluster.add_sidecar("sidecar", port, [port], shared)


async def until_ready(cluster: LocalCluster, admin: RouterAdminClient, sockets: Path) -> None:
    """Wait until the sidecar offers the connectors of its host."""

    async def is_ready() -> bool:
        with contextlib.suppress(ControlError):
            sidecars = (await admin.list("Sidecar")).resources
            return bool(sidecars) and (sockets / HOST_SOCKET).exists()
        return False

    await wait_until(
        is_ready,
        "the sidecar and the connector host to start",
        timeout_seconds=START_TIMEOUT_S,
        needs=list(cluster.processes.values()),
    )
    await asyncio.sleep(OFFER_S)
