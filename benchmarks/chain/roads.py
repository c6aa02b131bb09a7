"""The benchmark variants ("roads"): direct, through proxies, or through sidecars.

A variant runs one load at a time and produces the sink's report. All variants use the same service
processes, so their runs can alternate.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import random
import socket
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

import grpc.aio
from consensus.processor_time import processor_seconds

from chain.certificates import SidecarCertificates, network_address
from chain.earlier import Earlier
from chain.proxies import COMMANDS, INSTALLED_BY, Passage, proxy_command
from conveyor_cli.processes import LocalCluster, LocalProcess, free_ports, wait_until
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError
from conveyor_registry.model import Pipeline

HERE = Path(__file__).resolve().parent
KINDS = ("source", "transform", "sink")
SERVICES = ("plain", "sdk")
EARLIER_SDK = "earlier sdk"
"""The `sdk` services, run with an earlier commit's SDK."""
EARLIER = "sidecars of "
"""The name prefix of the variant that uses an earlier commit's sidecars."""
CARRIERS = ("grpc", "stream")
ENCRYPTED = ", TLS"
"""The name suffix of variants that encrypt the hop between machines."""
RUN_TIMEOUT_S = 120.0
_OWN_PORTS = range(20_000, 30_000)
"""Below both the kernel's ephemeral ports and Kubernetes node ports."""


@dataclass(frozen=True)
class Load:
    """The workload of one run.

    Attributes:
        frame: Records per frame.
        record_bytes: The size of a record.
        count: The total number of records.
        interval_ms: The pause between frames, or 0 for full speed.
        services: `plain` services do not decode records; `sdk` services decode each one.
    """

    frame: int
    record_bytes: int
    count: int
    interval_ms: float = 0.0
    services: str = SERVICES[0]

    def config(self, report: Path) -> dict[str, str]:
        """Return the load as a stage configuration."""
        fields = ("frame", "record_bytes", "count", "interval_ms", "services")
        return {name: str(getattr(self, name)) for name in fields} | {"report": str(report)}


class Road(Protocol):
    """A benchmark variant: one way to connect the source to the sink.

    Attributes:
        name: The name in the results.
        processes: The processes whose CPU time is measured, by their names in the results.
        services: The kinds of services that it supports; see `Load`.
    """

    name: str
    processes: Mapping[str, LocalProcess]
    services: Sequence[str]

    async def carry(self, load: Load, report: Path) -> dict[str, float]:
        """Run a load until the sink has written its report.

        Returns:
            The CPU seconds that each process used.
        """


@dataclass(frozen=True)
class PushedRoad:
    """The services push to each other, directly or through a proxy per hop."""

    name: str
    processes: Mapping[str, LocalProcess]
    source: str
    to: str
    following: str
    services: Sequence[str] = SERVICES

    async def carry(self, load: Load, report: Path) -> dict[str, float]:
        """See `Road`."""
        asked = {"to": self.to, "next": self.following, "config": load.config(report)}
        async with grpc.aio.insecure_channel(self.source) as channel:
            start = channel.unary_unary("/conveyor.bench.Chain/Start")
            before = cpu_seconds(self.processes)
            await start(json.dumps(asked).encode(), timeout=RUN_TIMEOUT_S)
            return cpu_seconds(self.processes, since=before)


@dataclass(frozen=True)
class SidecarRoad:
    """A pipeline with one sidecar for the source and the transform, and one for the sink."""

    name: str
    processes: Mapping[str, LocalProcess]
    services: Sequence[str]
    admin: RouterAdminClient
    needs: Sequence[LocalProcess]

    async def carry(self, load: Load, report: Path) -> dict[str, float]:
        """See `Road`."""
        async with self.running(load, load.config(report), report.name):
            before = cpu_seconds(self.processes)
            await wait_until(
                report.exists, self.name, timeout_seconds=RUN_TIMEOUT_S, needs=self.needs
            )
            return cpu_seconds(self.processes, since=before)

    @contextlib.asynccontextmanager
    async def running(self, load: Load, config: dict[str, str], name: str):
        """Apply a pipeline for a load, and delete it on exit."""
        stages = [{"id": kind, kind: f"{load.services}-{kind}", "config": config} for kind in KINDS]
        document: dict[str, Any] = {
            "apiVersion": "conveyor/v1",
            "kind": "Pipeline",
            "metadata": {"name": name},
            "spec": {"delivery": "at-least-once", "stages": stages},
        }
        await self.admin.apply([Pipeline.of(document).canonical()])
        try:
            yield
        finally:
            await self.admin.delete("Pipeline", name)


def cpu_seconds(
    processes: Mapping[str, LocalProcess], since: Mapping[str, float] | None = None
) -> dict[str, float]:
    """Return each process's user and system time, in total or since an earlier reading."""
    used = {}
    for name, process in processes.items():
        used[name] = processor_seconds(process.pid) - (since[name] if since else 0.0)
    return used


def adjacent_ports(count: int) -> list[int]:
    """Return consecutive free ports, so that a sidecar's port scan finds only these.

    They are outside the ephemeral range, so `free_ports` or a connection cannot take them first.
    """
    for first in random.sample(_OWN_PORTS[:-count], 100):
        with contextlib.ExitStack() as stack:
            try:
                for port in range(first, first + count):
                    stack.enter_context(socket.socket()).bind(("127.0.0.1", port))
            except OSError:
                continue
            return list(range(first, first + count))
    raise RuntimeError(f"no {count} adjacent ports are free")


class Site:
    """The service processes, and the variants that connect them.

    Args:
        directory: The directory for logs, data and reports.
        stack: Stops the started processes.
        earlier: A commit whose sidecars and SDK are measured as another variant.
    """

    def __init__(
        self,
        directory: Path,
        stack: contextlib.AsyncExitStack,
        earlier: Earlier | None = None,
    ) -> None:
        self.roads: list[Road] = []
        self.skipped: list[str] = []
        self._directory = directory
        self._stack = stack
        self._numbers = itertools.count(1)
        self._local = stack.enter_context(LocalCluster(directory / "services"))
        self._earlier = earlier
        # The plain services get the middle ports, so a port scan can cover them and either SDK's
        # services.
        makers = ["sdk", "plain", *([EARLIER_SDK] if earlier else [])]
        ports = adjacent_ports(len(KINDS) * len(makers))
        near, far = ports[: 2 * len(makers)], ports[2 * len(makers) :]
        self._ports = {
            (services, kind): port
            for at, services in enumerate(makers)
            for kind, port in zip(KINDS, [*near[2 * at : 2 * at + 2], far[at]], strict=True)
        }
        self._streams = dict(zip(KINDS, free_ports(len(KINDS)), strict=True))
        for (services, kind), port in self._ports.items():
            own = [str(self._streams[kind])] if services == "plain" else []
            script = str(HERE / f"{services.split()[-1]}_services.py")
            python = sys.executable
            if earlier and services == EARLIER_SDK:
                python = earlier.program("python")
            self._local.add(f"{services}-{kind}", [python, script, kind, str(port), *own])
        self._local.start()

    def roads_of(self, load: Load) -> list[Road]:
        """Return the variants that support a load."""
        return [road for road in self.roads if load.services in road.services]

    def report(self) -> Path:
        """Return a new report path. Its file name is also a valid pipeline name."""
        return self._directory / f"run-{next(self._numbers)}"

    async def add_direct(self) -> None:
        """Add the variants that connect the services directly."""
        await self._listening([self._address(kind) for kind in KINDS])
        own = self._services("plain")
        hops = self._address("transform"), self._address("sink")
        streams = [f"tcp:{self._streams[kind]}" for kind in KINDS[1:]]
        source = self._address("source")
        self.roads += [
            PushedRoad("direct, gRPC", own, source, *hops),
            PushedRoad("direct, stream transport", own, source, *streams),
        ]

    async def add_proxies(self) -> None:
        """Add a variant for each installed proxy."""
        for name in COMMANDS:
            hops = dict(zip(("near", "far"), free_ports(2), strict=True))
            passages = {
                hop: [Passage(port, self._ports["plain", kind])]
                for (hop, port), kind in zip(hops.items(), KINDS[1:], strict=True)
            }
            await self._add_pair(name, f"{name} proxies", passages, list(hops.values()))

    async def add_meshes(self, certificates: SidecarCertificates | None = None) -> None:
        """Add a variant for each proxy, laid out as a service mesh with one proxy per machine.

        Like a sidecar, the near proxy handles both the transform's input and its output.

        Args:
            certificates: If given, the two proxies use mutual TLS.
        """
        for name in COMMANDS:
            first, leaving, arriving = free_ports(3)
            tls = certificates is not None
            passages = {
                "near": [
                    Passage(first, self._ports["plain", "transform"]),
                    Passage(leaving, arriving, speaks_tls=tls),
                ],
                "far": [Passage(arriving, self._ports["plain", "sink"], takes_tls=tls)],
            }
            road = f"{name} proxies{ENCRYPTED if tls else ''}"
            await self._add_pair(name, road, passages, [first, leaving], certificates)

    async def _add_pair(
        self,
        name: str,
        road: str,
        passages: Mapping[str, Sequence[Passage]],
        ports: Sequence[int],
        certificates: SidecarCertificates | None = None,
    ) -> None:
        """Add a variant with two proxies, if the proxy is installed.

        Args:
            name: The kind of proxy.
            road: The variant's name.
            passages: The routes of the near and the far proxy.
            ports: The ports through which the transform and the sink are reached.
            certificates: The certificates of both proxies.
        """
        proxies = {}
        try:
            for hop, own in passages.items():
                folder = self._directory / f"{road}-{hop}".replace(" ", "-").replace(",", "")
                files = None if certificates is None else certificates.sidecar(hop)
                command = proxy_command(name, own, folder, files)
                proxies[hop] = self._local.add(folder.name, command)
        except FileNotFoundError:
            missing = f"{name}: not installed ({INSTALLED_BY[name]})"
            self.skipped += [] if missing in self.skipped else [missing]
            return
        self._local.start()
        listening = [f"127.0.0.1:{one.port}" for own in passages.values() for one in own]
        await self._listening(listening, list(proxies.values()))
        processes = {**self._services("plain"), **proxies}
        addresses = [f"127.0.0.1:{port}" for port in ports]
        self.roads.append(PushedRoad(road, processes, self._address("source"), *addresses))

    async def add_sidecars(
        self,
        carriers: Sequence[str] = CARRIERS,
        profile: Path | None = None,
        certificates: SidecarCertificates | None = None,
    ) -> None:
        """Add the Conveyor variants: a router and two sidecars for each transport.

        Args:
            carriers: `grpc` uses gRPC everywhere; `stream` uses the stream transport where both
                ends support it.
            profile: The file for the near sidecar's profile on the first transport.
            certificates: If given, the sidecars listen on a network address and use mutual TLS.
        """
        makers = dict(zip(SERVICES, SERVICES, strict=True))
        for carrier in carriers:
            name = f"Conveyor, {'gRPC' if carrier == 'grpc' else 'stream transport'}" + (
                ENCRYPTED if certificates else ""
            )
            await self._add_sidecars(name, carrier, makers, profile, certificates)
            profile = None

    async def add_earlier_sidecars(self) -> None:
        """Add a variant with the earlier commit's sidecars, on the stream transport."""
        if self._earlier is not None:
            name = EARLIER + self._earlier.commit
            await self._add_sidecars(name, "stream", {"plain": "plain", "sdk": EARLIER_SDK})

    async def _add_sidecars(
        self,
        name: str,
        carrier: str,
        makers: Mapping[str, str],
        profile: Path | None = None,
        certificates: SidecarCertificates | None = None,
    ) -> None:
        cluster = self._stack.enter_context(LocalCluster(self._directory / name.replace(" ", "-")))
        cluster.add_routers(1, environment=certificates and certificates.environment)
        only = {"CONVEYOR_DATA_PLANE__STREAM_CARRIER": str(carrier == "stream").lower()}
        ports = {
            "near": [self._ports[maker, kind] for maker in makers.values() for kind in KINDS[:2]],
            "far": [self._ports[maker, "sink"] for maker in makers.values()],
        }
        sidecars = {}
        for place, port in zip(ports, free_ports(2), strict=True):
            own = certificates.settings(place, network_address()) if certificates else {}
            sidecars[place] = cluster.add_sidecar(place, port, ports[place], {**only, **own})
        if profile is not None:
            profiler = [sys.executable, "-m", "cProfile", "-o", str(profile)]
            sidecars["near"].command = [*profiler, "-m", "conveyor_sidecar"]
        if self._earlier is not None and EARLIER_SDK in makers.values():
            for process in cluster.processes.values():
                program = self._earlier.program(Path(process.command[0]).name)
                process.command = [program, *process.command[1:]]
        cluster.start()
        security = certificates.security() if certificates else None
        channel = await self._stack.enter_async_context(
            LeaderChannel(cluster.router_addresses, security=security)
        )
        admin = RouterAdminClient(channel)
        needs = [*cluster.processes.values(), *self._local.processes.values()]
        await self._registered(admin, needs)
        for services, maker in makers.items():
            processes = {**self._services(maker), **sidecars}
            self.roads.append(SidecarRoad(name, processes, (services,), admin, needs))

    def _services(self, services: str) -> dict[str, LocalProcess]:
        return {kind: self._local.processes[f"{services}-{kind}"] for kind in KINDS}

    def _address(self, kind: str) -> str:
        return f"127.0.0.1:{self._ports['plain', kind]}"

    async def _listening(
        self, addresses: Sequence[str], needs: Sequence[LocalProcess] = ()
    ) -> None:
        for address in addresses:
            host, _, port = address.partition(":")

            def answers(host: str = host, port: int = int(port)) -> bool:
                with socket.socket() as probe:
                    return probe.connect_ex((host, port)) == 0

            await wait_until(answers, f"{address} to listen", needs=needs)

    async def _registered(self, admin: RouterAdminClient, needs: Sequence[LocalProcess]) -> None:
        async def complete() -> bool:
            with contextlib.suppress(ControlError):
                expected = len(SERVICES) * len(KINDS)
                return len((await admin.list("Service")).resources) == expected
            return False

        await wait_until(complete, "all services to register", timeout_seconds=60, needs=needs)
