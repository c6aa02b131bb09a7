"""Identifies a worker of a multi-process sidecar and its share of the local services.

One process can use one CPU core. With `WORKERS=4` a sidecar runs four processes that share the
local services. Each is a complete data plane with its own port, directory and ID (`pod-a`,
`pod-a-2`, ...). The routers assign it instances and source partitions like any other sidecar.

All workers read from a source, each its own partitions. Any other service is called by exactly one
worker. That keeps calls within the service's concurrency limit, and one worker knows which records
the service held if it crashes (`core.stage.service_process`).
"""

from __future__ import annotations

from dataclasses import dataclass
from zlib import crc32

from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_sdk.wire import info_pb2


@dataclass(frozen=True, slots=True)
class Worker:
    """One process of a sidecar.

    Attributes:
        number: The worker's number, from 1. Worker 1 starts the others.
        count: The total number of workers.
        sidecar_id: The ID of worker 1.
    """

    number: int = 1
    count: int = 1
    sidecar_id: str = ""

    @property
    def others(self) -> range:
        """The numbers of the workers that this one supervises; empty except for worker 1."""
        return range(2, self.count + 1) if self.number == 1 else range(0)

    @property
    def worker_of(self) -> str:
        """The ID of worker 1, as sent in registrations; empty for worker 1 itself."""
        return "" if self.number == 1 else self.sidecar_id

    def part_of(self, services: list[wire.LocalService]) -> list[wire.LocalService]:
        """Return the services that this process reads from or calls."""
        if self.count == 1:
            return services
        return [one for one in services if self._takes_part(one)]

    def _takes_part(self, service: wire.LocalService) -> bool:
        description = service.description
        if description.config_digest:
            return self.number == 1  # The routers chose the sidecar that registered the host.
        if description.kind == info_pb2.KIND_SOURCE:
            return not description.push or self.number == 1  # Applications push to worker 1.
        # Services usually have consecutive ports, which this spreads across the workers.
        port = service.endpoint.rpartition(":")[2]
        place = int(port) if port.isdigit() else crc32(port.encode())
        return place % self.count == self.number % self.count


def worker_id(sidecar_id: str, number: int) -> str:
    """Return the sidecar ID of an additional worker."""
    return f"{sidecar_id}-{number}"


ALONE = Worker()
"""The only worker of a single-process sidecar."""
