"""Measure the leader's planner on an in-memory state, without a cluster.

Each function measures one kind of work at two sizes, a factor of ten apart. The cost is one
thread's CPU time or, with `CALLS`, the number of function calls. Call counts are the same on every
machine; time grows faster once the state exceeds the CPU caches. The smaller size is the baseline,
so a ratio of 10 is linear growth.

The two sizes alternate, so that background load affects both and neither has warm caches, as on a
real leader. The reported ratio is the median of the per-run ratios. The garbage collector is tuned
as in a router.

    following()   running pipelines: a new leader's first plan, then one change at a time
    waiting()     pipelines whose services are missing: an idle leader
    sharing()     assigning one source's partitions to its instances
    placing()     placing a stage's instances on sidecars

`run()` runs all of them.
"""

from __future__ import annotations

import cProfile
import gc
import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

from consensus.rows import row

from conveyor_grpc.gc_tuning import tune_garbage_collector
from conveyor_raft.router import (
    Moment,
    PartitionOwner,
    PositionCommit,
    Record,
    RouterCommand,
    RouterState,
    ServiceOffer,
    apply_command,
)
from conveyor_registry import Observations, Replanner, plan
from conveyor_registry.core import matching, pipeline_steps
from conveyor_registry.core.placement import place
from conveyor_registry.model import Pipeline
from conveyor_registry.model.shared_parts import forget_parts

STAGES = ("in", "a", "b", "c", "out")
KINDS = ("Source", "Transform", "Transform", "Transform", "Sink")
Rows = list[dict[str, Any]]


class World:
    """A router state that applies commands directly."""

    def __init__(self) -> None:
        self.state = RouterState()
        self._index = 0

    def apply(self, *commands: RouterCommand) -> None:
        """Apply commands, each as an entry of the log."""
        for command in commands:
            self._index += 1
            apply_command(self.state, command, Moment(self._index, self._index))

    def put(self, *records: Record) -> None:
        """Store records directly, bypassing the commands' validation."""
        for record in records:
            self.state.put(record)
        self._index += 1
        self.state.commit(self._index, self._index)

    def give_out(self, commands: Sequence[RouterCommand]) -> None:
        """Apply one pipeline's plan, ignoring the limit on the number of partitions."""
        parts = [one for each in commands for one in getattr(each, "commands", (each,))]
        given = [one for one in parts if isinstance(one, RouterCommand.AssignSourcePartitions)]
        self.apply(*(one for one in parts if one not in given))
        for number, (command, slot) in enumerate((one, x) for one in given for x in one.partitions):
            reader = self.state.instances[command.pipeline_id, command.stage, slot.index]
            owner = PartitionOwner(
                pipeline_id=command.pipeline_id,
                stage=command.stage,
                partition=slot.partition,
                number=number,
                bounded=slot.bounded,
                term=1,
                index=reader.index,
                sidecar_id=reader.sidecar_id,
                boot_id=reader.boot_id,
                service_id=reader.service_id,
            )
            self.state.put(owner)
        self.put()

    def sidecar(self, number: int, names: Sequence[str], kinds: Sequence[str], **more: Any) -> None:
        """Register a sidecar with services of these names and kinds."""
        offers = [
            ServiceOffer(
                service_id=f"s{number}/{port}",
                service_name=name,
                service_type=kind,  # type: ignore[arg-type]  # pydantic reads text
                endpoint=f"127.0.0.1:{port}",
                **more,
            )
            for port, (name, kind) in enumerate(zip(names, kinds, strict=True), 50_051)
        ]
        self.apply(
            RouterCommand.RegisterSidecar(
                sidecar_id=f"s{number}", boot_id="1", endpoint=f"s{number}:1", services=offers
            )
        )

    def pipeline(self, number: int, names: Sequence[str], **more: Any) -> None:
        """Create or change a pipeline through services of these names."""
        source, *steps, sink = names
        spec = {"source": source, "steps": steps, "sink": sink}
        metadata = {"name": f"p{number}", **more}
        said = {"apiVersion": "conveyor/v1", "kind": "Pipeline", "metadata": metadata, "spec": spec}
        document = Pipeline.of(said)
        known = document.id in self.state.pipelines
        command = RouterCommand.UpdatePipeline if known else RouterCommand.CreatePipeline
        self.apply(
            command(pipeline_id=document.id, manifest=document.canonical(), digest=document.digest)
        )

    def settle(self, planner: Replanner) -> None:
        """Apply the planner's commands until it has no more."""
        while commands := planner.plan(self.state):
            self.apply(*commands)


def names_of(number: int) -> list[str]:
    """Return the services of pipeline `number`. Ten pipelines share each set."""
    return [f"{stage}{number // 10}" for stage in STAGES]


def processor_ms(work: Callable[[], object]) -> float:
    """Return the CPU time of a call in milliseconds."""
    begun = time.thread_time()
    work()
    return (time.thread_time() - begun) * 1_000


def calls(work: Callable[[], object]) -> float:
    """Return how many functions a call has called, built-in ones included."""
    profile = cProfile.Profile()
    profile.runcall(work)
    return float(sum(entry.callcount for entry in profile.getstats()))


class Cost(NamedTuple):
    """A cost metric, and the function that measures it."""

    metric: str
    unit: str
    of: Callable[[Callable[[], object]], float]
    runs: int
    """The number of repetitions."""


TIME = Cost("CPU time", "ms", processor_ms, runs=9)
CALLS = Cost("work", "function calls", calls, runs=3)


def measure(
    case: str,
    sizes: Sequence[int],
    cost: Cost,
    work: Callable[[int], Iterator[tuple[str, float]]],
) -> Rows:
    """Return the result rows of `work` at each size.

    Args:
        case: The case's name, with `{}` for the size.
        sizes: The sizes. The first is the baseline.
        cost: The metric that `work` reports.
        work: Yields a name and a cost for each measurement, in the same order at each size.
    """
    measured: dict[int, dict[str, list[float]]] = {size: defaultdict(list) for size in sizes}
    for turn in zip(*map(work, sizes), strict=True):
        for size, (name, value) in zip(sizes, turn, strict=True):
            measured[size][name].append(value)
    rows: Rows = []
    medians: dict[str, float] = {}
    for size, values in measured.items():
        for name, found in values.items():
            full_case = f"{case.format(f'{size:,}')}: {name}"
            baseline = medians.get(name)
            made = row(full_case, cost.metric, cost.unit, found, baseline, bench="routers")
            if baseline is not None:
                turns = zip(found, measured[sizes[0]][name], strict=True)
                made["ratio"] = statistics.median(one / first for one, first in turns)
            medians.setdefault(name, made["median"])
            rows.append(made)
    return rows


def following(sizes: Sequence[int] = (1_000, 10_000), cost: Cost = TIME) -> Rows:
    """Running pipelines of five stages: the first plan, its longest step, and single changes."""
    return measure("{} running pipelines", sizes, cost, partial(_following, cost))


def _following(cost: Cost, size: int) -> Iterator[tuple[str, float]]:
    world, planner = World(), Replanner()
    for number in range(0, size, 10):
        world.sidecar(number, names_of(number), KINDS)
    for number in range(size):
        world.pipeline(number, names_of(number))
    world.settle(planner)
    for _ in range(cost.runs):
        planner = Replanner()
        matching.parsed_pipeline.cache_clear()
        pipeline_steps.errors_of.cache_clear()
        forget_parts()
        steps: list[float] = []
        gc.collect()

        def first(planner: Replanner = planner, steps: list[float] = steps) -> None:
            last = time.thread_time()
            for _ in planner.steps(world.state):
                steps.append(time.thread_time() - last)
                last = time.thread_time()

        yield "a new leader's first plan", cost.of(first)
        if cost is TIME:
            yield "its longest step", max(steps) * 1_000
    for number in range(20):
        owner = world.state.partitions[f"default/p{number}", "in0" if number < 10 else "in1", "0"]
        commit = PositionCommit(
            pipeline_id=owner.pipeline_id,
            stage=owner.stage,
            partition="0",
            term=owner.term,
            ordinal=1,
        )
        world.apply(RouterCommand.CommitPositions(commits=(commit,)))
        yield "a position commit", cost.of(lambda: planner.plan(world.state))
        world.pipeline(number, names_of(number + 10))
        yield "a changed document", cost.of(lambda: world.settle(planner))
        world.sidecar(0, [*names_of(0), "more"], [*KINDS, "Sink"], labels={"n": str(number)})
        yield "a changed sidecar of ten pipelines", cost.of(lambda: world.settle(planner))


def waiting(sizes: Sequence[int] = (10_000,), cost: Cost = TIME) -> Rows:
    """Measure the periodic replanning of pipelines that are waiting for their services."""
    return measure("{} waiting pipelines", sizes, cost, partial(_waiting, cost))


def _waiting(cost: Cost, size: int) -> Iterator[tuple[str, float]]:
    world, planner = World(), Replanner()
    for number in range(size):
        world.pipeline(number, names_of(number))
    world.settle(planner)
    seen = Observations()
    for _ in range(20):
        yield "periodic check, every 5 s", cost.of(lambda: planner.plan(world.state, seen, 1))


def sharing(
    sizes: Sequence[int] = (5_000, 50_000), cost: Cost = TIME, *, instances: int = 50
) -> Rows:
    """Measure assigning partitions: initially, unchanged, and after losing an instance.

    The sizes exceed the limit for a source, so that the planner dominates the cost.
    """

    def work(size: int) -> Iterator[tuple[str, float]]:
        world = World()
        for number in range(instances):
            world.sidecar(number, ["in"], ["Source"])
        world.sidecar(instances, ["out"], ["Sink"])
        world.pipeline(0, ["in", "out"])
        partitions = tuple(f"partition-{number}" for number in range(size))
        for service in list(world.state.services.values()):
            if service.service_name == "in":
                world.put(replace(service, partitions=partitions))
        yield from planned("first assignment", world)
        world.give_out(plan(world.state))
        yield from planned("unchanged", world)
        world.apply(RouterCommand.DeregisterSidecar(sidecar_id="s0"))
        yield from planned("without one instance", world)

    def planned(name: str, world: World) -> Iterator[tuple[str, float]]:
        for _ in range(cost.runs):
            yield name, cost.of(lambda: plan(world.state))

    return measure(f"{{}} partitions over {instances} instances", sizes, cost, work)


def placing(sizes: Sequence[int] = (1_000, 10_000), cost: Cost = TIME) -> Rows:
    """Measure placing a stage's instances on sidecars that have two services each."""

    def work(size: int) -> Iterator[tuple[str, float]]:
        world = World()
        for number in range(size):
            world.sidecar(number, ["a", "a"], ["Transform", "Transform"])
        matcher = matching.Matcher(world.state)
        world.pipeline(0, ["in", "a", "out"])
        stage = matching.parsed_pipeline(world.state.pipelines["default/p0"].manifest).stages[1]
        for _ in range(cost.runs):
            candidates = matcher.candidates("default", stage)
            yield "placement", cost.of(lambda: place({}, candidates, None, {}))  # noqa: B023

    return measure("{} sidecars with two services each", sizes, cost, work)


def run(size: int = 1_000, cost: Cost = TIME) -> Rows:
    """Run all measurements for a cluster of `size` pipelines."""
    tune_garbage_collector()
    return [
        *following((size // 10, size), cost),
        *waiting((size, 10 * size), cost),
        *sharing((5 * size, 50 * size), cost),
        *placing((size, 10 * size), cost),
    ]
