"""A small working cluster: three routers, a sidecar and the application `shop.py`.

Recording a release runs this cluster, and later releases run it again on the recorded data. It uses
only APIs that every release has, so it works with any of them.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

from conveyor_cli.processes import LocalCluster, LocalProcess, free_ports, wait_until
from conveyor_config import load_manifests
from conveyor_grpc import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError
from conveyor_grpc.wire.admin_pb2 import ApplyResponse

PIPELINE = "shop"
ORDERS = 1000
"""The number of orders that the application reads before it goes idle."""
ROUTERS = ("router-1", "router-2", "router-3")
DIRECTORIES = (*ROUTERS, "sidecar")


class Shop:
    """The processes, and a client of the routers."""

    def __init__(self, cluster: LocalCluster, admin: RouterAdminClient, pages: list[str]) -> None:
        self.cluster = cluster
        self.admin = admin
        self.pages = pages
        """The base URL of the HTTP endpoints of each router and of the sidecar."""

    def open(self) -> None:
        """Start the application and its sidecar."""
        self.cluster.start()

    @property
    def application(self) -> LocalProcess:
        """The service process. It prints the number of orders in each batch that it writes."""
        return self.cluster.processes["application"]

    async def apply(self, manifest: Path) -> ApplyResponse:
        """Apply a file as soon as there is a leader."""

        async def is_led() -> bool:
            with contextlib.suppress(ControlError):
                return bool((await self.admin.cluster_status()).leader_id)
            return False

        await self.until(is_led, "a leader")
        documents = load_manifests([manifest]).documents
        return await self.admin.apply([document.canonical() for document in documents])

    async def until_read(self, orders: int) -> None:
        """Wait until the source's committed position covers `orders` orders."""

        async def read() -> bool:
            with contextlib.suppress(ControlError):
                found = await self.admin.pipeline_status(PIPELINE)
                return [one.ordinal for one in found.positions] == [orders]
            return False

        await self.until(read, f"{orders} orders to be acknowledged")

    async def until(self, condition: Callable[[], Awaitable[bool]], what: str) -> None:
        """Wait for a condition, and fail if a process exits in the meantime."""
        await wait_until(
            condition,
            what,
            timeout_seconds=60,
            needs=[one for one in self.cluster.processes.values() if _was_started(one)],
        )


def _was_started(process: LocalProcess) -> bool:
    return process.running or process.exit_code is not None


@contextlib.asynccontextmanager
async def shop(directory: Path, application: Path, *, copied: bool) -> AsyncIterator[Shop]:
    """Run the routers on free ports, and stop all started processes on exit.

    Args:
        directory: Holds one data directory per process. Missing ones are created.
        application: The path of `shop.py`.
        copied: Whether the routers' data directories were copied from another location.
    """
    *pages, service, data_plane = free_ports(len(DIRECTORIES) + 2)
    accept = {"CONVEYOR_CLUSTER__ACCEPT_COPIED_DATA": "true"} if copied else {}
    with LocalCluster(directory) as cluster:
        routers = cluster.add_routers(len(ROUTERS), environment=accept)
        for router, page in zip(routers, pages, strict=False):
            address = {"CONVEYOR_METRICS__LISTEN_ADDR": f"127.0.0.1:{page}"}
            router.environment = {**router.environment, **address}
        cluster.start()
        cluster.add("application", [sys.executable, str(application)], {"PORT": str(service)})
        sidecar = cluster.add_sidecar("sidecar", data_plane, [service])
        environment = {**sidecar.environment, "METRICS_PORT": str(pages[-1])}
        del environment["SIDECAR_ID"]  # The sidecar reads its ID from its data directory.
        sidecar.environment = environment
        async with LeaderChannel(cluster.router_addresses) as channel:
            addresses = [f"http://127.0.0.1:{page}" for page in pages]
            yield Shop(cluster, RouterAdminClient(channel), addresses)
