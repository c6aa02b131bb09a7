"""Discovers local services with a port scan and gRPC reflection."""

from conveyor_sidecar.discovery.local_processes import LocalProcesses
from conveyor_sidecar.discovery.port_scan import PortScanner
from conveyor_sidecar.discovery.reflection import (
    DescribedService,
    FoundProcess,
    connector_host,
    identify,
)

__all__ = [
    "DescribedService",
    "FoundProcess",
    "LocalProcesses",
    "PortScanner",
    "connector_host",
    "identify",
]
