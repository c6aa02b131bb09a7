"""Measure the latency, CPU time and traffic of distributing routing tables.

One router runs in this process, with real gRPC, the real state machine and a router's garbage
collector settings. Its Raft node has no disk and no peers. A second process watches every sidecar's
table and counts the updates. Half of the services run a pipeline with one replica per sidecar.
Planning is excluded from the measurement.

    python benchmarks/control/tables.py [--sidecars 1000] [--pipelines 1000] [--json FILE]

`run` measures the tables, and `run_answers` measures CLI commands. The baseline is a tenth of the
sidecars or pipelines, so a ratio of 10 is linear growth.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import resource
import statistics
import sys
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import grpc

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from consensus import rows

from conveyor_grpc.gc_tuning import tune_garbage_collector
from conveyor_grpc.wire import sidecar_pb2
from conveyor_raft.router import RouterCommand, ServiceOffer, ServiceType
from conveyor_registry import Observations, model, plan
from conveyor_router.testing import InProcessRouter, router_cluster

WATCH = "/conveyor.control.v1.SidecarService/WatchTable"
COMMANDS = ("status", "get pipelines", "get services", "why p7", "get pipelines p7")
CONNECTIONS = 20
PATIENCE_S = 300.0
RUNS = 3
"""Runs per size. The small size is so short that one stall of the machine can double it."""


@dataclass(frozen=True, slots=True)
class Cost:
    """The cost of one change, until every sidecar has the resulting table."""

    seconds: float
    processor_s: float
    megabytes: float
    messages: int


class _Watchers:
    """Watches all sidecars' tables in the second process, and tracks their revisions."""

    def __init__(self) -> None:
        self.told: dict[str, int] = {}
        self.changed_s = 0.0
        self.bytes = 0
        self.messages = 0

    async def watch(self, channel: grpc.aio.Channel, sidecar_id: str, boot_id: str) -> None:
        """Follow one table until cancelled."""
        request = sidecar_pb2.WatchTableRequest(
            sidecar_id=sidecar_id, boot_id=boot_id, differences=True, keeps_own=True
        )
        open_stream = channel.unary_stream(
            WATCH,
            request_serializer=sidecar_pb2.WatchTableRequest.SerializeToString,
            response_deserializer=None,
        )
        async for message in open_stream(request):
            self.bytes += len(message)
            self.messages += 1
            update = sidecar_pb2.TableUpdate.FromString(message)
            self.told[sidecar_id] = update.revision
            if update.HasField("difference"):
                self.changed_s = time.monotonic()


async def _serve(address: str, sidecar_ids: list[str], pipe: Connection) -> None:
    watchers = _Watchers()
    options = [("grpc.max_receive_message_length", -1), ("grpc.use_local_subchannel_pool", 1)]
    channels = [grpc.aio.insecure_channel(address, options=options) for _ in range(CONNECTIONS)]
    async with asyncio.TaskGroup() as group:
        tasks = [
            group.create_task(watchers.watch(channels[place % CONNECTIONS], one, "boot"))
            for place, one in enumerate(sidecar_ids)
        ]
        while True:
            while not pipe.poll():
                await asyncio.sleep(0.005)
            revision = pipe.recv()
            if revision is None:
                break
            while len(watchers.told) < len(tasks) or min(watchers.told.values()) < revision:
                await asyncio.sleep(0.005)
            pipe.send((watchers.changed_s, watchers.bytes, watchers.messages))
        for task in tasks:
            task.cancel()
    for channel in channels:
        await channel.close()


def _second_process(address: str, sidecar_ids: list[str], pipe: Connection) -> None:
    with suppress(asyncio.CancelledError):
        asyncio.run(_serve(address, sidecar_ids, pipe))


class _Bench:
    """A router with registered sidecars, and what its changes cost."""

    def __init__(
        self, router: InProcessRouter, sidecars: int, pipe: Connection | None = None
    ) -> None:
        self._router = router
        self._pipe = pipe
        self._counted = (0, 0)
        self.sidecar_ids = [f"sidecar-{number:05}.example" for number in range(sidecars)]

    def registration(self, number: int, boot_id: str) -> RouterCommand:
        """Return a sidecar's registration. The first sidecar has the source and the sink."""
        sidecar_id = self.sidecar_ids[number]
        kinds = [("step", ServiceType.TRANSFORM), ("other", ServiceType.TRANSFORM)]
        if number == 0:
            kinds += [("in", ServiceType.SOURCE), ("out", ServiceType.SINK)]
        return RouterCommand.RegisterSidecar(
            sidecar_id=sidecar_id,
            boot_id=boot_id,
            endpoint=f"{sidecar_id}:9091",
            services=tuple(
                ServiceOffer(
                    service_id=f"{sidecar_id}/{port}/{name}",
                    service_name=name,
                    service_type=kind,
                    endpoint=f"127.0.0.1:{port}",
                )
                for port, (name, kind) in enumerate(kinds, start=50_051)
            ),
        )

    async def planned(self) -> list[RouterCommand]:
        """Return the commands that the planner would propose now."""
        state = await self._router.state()
        ended = {(row.pipeline_id, row.stage, row.index) for row in state.instances.values()}
        seen = Observations(worked_off=frozenset(ended))
        return plan(state, seen, self._router.plane.wall_ms())

    async def propose(self, commands: Iterable[RouterCommand]) -> None:
        """Commit the commands, 50 at a time."""
        waiting: list[Any] = []
        for command in commands:
            waiting.append(self._router.plane.propose(command))
            if len(waiting) == 50:
                await asyncio.gather(*waiting)
                waiting.clear()
        await asyncio.gather(*waiting)

    async def cost(self, commands: Iterable[RouterCommand]) -> Cost:
        """Propose the commands, and wait until every sidecar has the new table."""
        begun_s, used_s = time.monotonic(), time.process_time()
        await self.propose(commands)
        assert self._pipe is not None
        self._pipe.send((await self._router.state()).table_revision)
        async with asyncio.timeout(PATIENCE_S):
            while not self._pipe.poll():
                await asyncio.sleep(0.005)
        ended_s, size, messages = self._pipe.recv()
        before, self._counted = self._counted, (size, messages)
        return Cost(
            ended_s - begun_s,
            time.process_time() - used_s,
            (size - before[0]) / 1e6,
            messages - before[1],
        )


async def measure(sidecars: int, steps: Sequence[str] = ("step",)) -> dict[str, Cost]:
    """Return the cost of each change. Every sidecar runs one replica of each step."""
    costs: dict[str, Cost] = {}
    context = multiprocessing.get_context("spawn")
    async with router_cluster() as (router,):
        here, there = context.Pipe()
        bench = _Bench(router, sidecars, here)
        arguments = (router.address, bench.sidecar_ids, there)
        process = context.Process(target=_second_process, args=arguments, daemon=True)
        everybody = range(sidecars)
        await bench.propose(bench.registration(number, "boot") for number in everybody)
        process.start()
        await bench.cost([])
        wide = _pipeline("wide", source="in", steps=list(steps), sink="out")
        await bench.propose([wide])
        costs["applied"] = await bench.cost(await bench.planned())
        drain = RouterCommand.DrainSidecar(sidecar_id=bench.sidecar_ids[-1], reason="bench")
        costs["one drained"] = await bench.cost([drain])
        costs["it is gone"] = await bench.cost(await bench.planned())
        again = [bench.registration(number, "boot-2") for number in everybody]
        costs["all restarted"] = await bench.cost(again)
        costs["with new terms"] = await bench.cost(await bench.planned())
        here.send(None)
        await asyncio.to_thread(process.join, 10)
    return costs


async def answers(pipelines: int) -> dict[str, float]:
    """Return the CPU seconds of each CLI command.

    This covers the router and the command, including about a second of imports. Each pipeline has
    three stages on one sidecar.
    """
    async with router_cluster() as (router,):
        bench = _Bench(router, pipelines)
        registrations, documents = [], []
        for number, sidecar_id in enumerate(bench.sidecar_ids):
            names = {kind: f"{kind}-{number}" for kind in ("source", "transform", "sink")}
            offers = [
                ServiceOffer(
                    service_id=f"{sidecar_id}/{name}",
                    service_name=name,
                    service_type=ServiceType(kind.capitalize()),
                    endpoint=f"127.0.0.1:{port}",
                )
                for port, (kind, name) in enumerate(names.items(), start=50_051)
            ]
            registrations.append(
                RouterCommand.RegisterSidecar(
                    sidecar_id=sidecar_id,
                    boot_id="boot",
                    endpoint=f"{sidecar_id}:9091",
                    services=tuple(offers),
                )
            )
            source, step, sink = names.values()
            documents.append(_pipeline(f"p{number}", source=source, steps=[step], sink=sink))
        await bench.propose(registrations)
        await bench.propose(documents)
        await bench.propose(await bench.planned())
        found = {}
        for command in COMMANDS:
            begun_s = _used_s()
            process = await asyncio.create_subprocess_exec(
                *(str(Path(sys.executable).with_name("conveyor")), "--endpoint", router.address),
                *command.split(),
                stdout=asyncio.subprocess.PIPE,
            )
            said, _ = await process.communicate()
            if process.returncode or not said:
                raise RuntimeError(f"conveyor {command}: {said[-500:].decode()}")
            found[command] = _used_s() - begun_s
    return found


def _used_s() -> float:
    """Return the CPU time of this process and its exited children."""
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime


def _pipeline(name: str, **spec: Any) -> RouterCommand:
    head = {"apiVersion": "conveyor/v1", "kind": "Pipeline", "metadata": {"name": name}}
    made = model.Pipeline.of({**head, "spec": spec})
    return RouterCommand.CreatePipeline(
        pipeline_id=made.id, manifest=made.canonical(), digest=made.digest
    )


def run(sidecars: int = 1_000) -> list[dict[str, Any]]:
    """Measure a tenth of the sidecars and all of them, in alternating runs."""
    tune_garbage_collector()
    few: list[dict[str, Cost]] = []
    many: list[dict[str, Cost]] = []
    for _ in range(RUNS):
        few.append(asyncio.run(measure(sidecars // 10)))
        many.append(asyncio.run(measure(sidecars)))
    found = []
    for case in many[0]:
        name = f"tables: {case}, {sidecars:,} sidecars and replicas"
        found += [
            rows.row(
                name,
                metric,
                unit,
                [getattr(run[case], key) for run in many],
                statistics.median(getattr(run[case], key) for run in few) or None,
                bench="routers",
            )
            for metric, unit, key in (
                ("until every sidecar has its table", "s", "seconds"),
                ("CPU time of the router", "s", "processor_s"),
                ("sent to sidecars", "MB", "megabytes"),
            )
        ]
    return found


def run_answers(pipelines: int = 1_000) -> list[dict[str, Any]]:
    """Measure the command line with a tenth of the pipelines and with all; return the rows."""
    few, many = (asyncio.run(answers(count)) for count in (pipelines // 10, pipelines))
    return [
        rows.row(
            f"conveyor {command}, {pipelines:,} pipelines",
            "CPU time of router and command",
            "s",
            [took],
            few[command],
            bench="routers",
        )
        for command, took in many.items()
    ]


def main() -> int:
    """Run the benchmark and return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sidecars", type=int, default=1_000)
    parser.add_argument("--pipelines", type=int, default=1_000)
    parser.add_argument("--json", type=Path, metavar="FILE", help="Write the results to this file.")
    options = parser.parse_args()
    found = run(options.sidecars) + run_answers(options.pipelines)
    rows.save(found, options.json)
    rows.tell(found)
    return 0


if __name__ == "__main__":
    sys.exit(main())
