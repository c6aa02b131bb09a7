"""Run the delivery engine in seeded simulations with faults, and check its invariants.

    python -m conveyor_sidecar.testing.simulator --seeds 2000 --jobs 2
    python -m conveyor_sidecar.testing.simulator --seed 17

A seed determines the pipeline, its placement, all sizes and latencies, and every fault. A failing
seed prints the command that replays it with a trace. Several engines run together with a simulated
network, services, routers and disks. Sidecars die between any two effects, links break and deliver
late, services misbehave, and owners are replaced without notice.

`ledger` checks for loss, early commits and duplicates, and `sidecar` checks memory bounds. This
module checks liveness: after the fault phase, every record is acknowledged.
"""

from __future__ import annotations

import argparse
import sys
import time
import traceback
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from functools import partial
from itertools import islice

from sidecar_harness.applications import Applications
from sidecar_harness.canaries import CANARY_SEEDS, CanaryRouter
from sidecar_harness.faults import Faults
from sidecar_harness.ledger import Broken, Ledger
from sidecar_harness.network import Network
from sidecar_harness.rate_limits import LIMITED_SEEDS, SimLimit
from sidecar_harness.redriver import Redriver
from sidecar_harness.router import Router
from sidecar_harness.scenario import Scenario, scenario
from sidecar_harness.sidecar import SimSidecar
from sidecar_harness.table_sources import TableLedger, TableStream
from sidecar_harness.windows import WINDOW_SEEDS, WindowCluster
from sidecar_harness.world import World

HEALING_MS = 120_000
"""The virtual time allowed for all records to be acknowledged after the fault phase."""
EVENTS_MAX = 300_000
"""The maximum number of events in one world."""
_CHUNK = 20


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of one seed.

    Attributes:
        seed: The seed.
        problem: The violated invariant, or empty.
        happened: The number of events.
        records: The number of source records.
        written: The number of writes at sinks.
        duplicates: The number of repeated writes.
        dead: The number of dead letters.
        faults: The types of faults.
        digest: A hash of the trace.
    """

    seed: int
    problem: str
    happened: int
    records: int
    written: int
    duplicates: int
    dead: int
    is_poison: int
    faults: tuple[str, ...]
    digest: int


def run(seed: int, tell: bool = False) -> Outcome:
    """Run one world to its end."""
    plan = scenario(seed)
    world = World(seed, tell)
    ledger = TableLedger(plan) if plan.tables else Ledger(plan)
    try:
        _live(plan, world, ledger)
        if seed in WINDOW_SEEDS:
            WindowCluster(World(seed, tell)).run()
        problem = ""
    except Broken as broken:
        problem = str(broken)
    except Exception as error:
        problem = f"{type(error).__name__}: {error}\n{traceback.format_exc()}"
    return Outcome(
        seed,
        problem,
        world.happened,
        plan.partitions * plan.records,
        sum(ledger.written.values()),
        ledger.duplicates,
        sum(ledger.dead.values()),
        ledger.is_poison,
        tuple(sorted(plan.faults)),
        world.digest,
    )


def _live(plan: Scenario, world: World, ledger: Ledger) -> None:
    network = Network(world, plan.latency_ms, 0.0)
    names = [f"s{number}" for number in range(plan.sidecars)]
    create = SimLimit(world, ledger).sidecar if plan.seed in LIMITED_SEEDS else SimSidecar
    sidecars = {name: create(name, world, network, ledger) for name in names}
    router = (CanaryRouter if plan.seed in CANARY_SEEDS else Router)(
        world, ledger, dict.fromkeys(names, 1)
    )
    redriver = Redriver(world, ledger, router, sidecars)
    faults = Faults(world, ledger, network, router, sidecars)
    applications = Applications(world, ledger)
    for sidecar in sidecars.values():
        sidecar.applications = applications
        if plan.pushed:
            sidecar.host.open_stream = applications.open_source
        if plan.tables:
            sidecar.host.open_stream = partial(TableStream, world, ledger)
        sidecar.peers = sidecars
        sidecar.router = router
        faults.mind(sidecar)
        sidecar.on_dead_letters = redriver.stored
        sidecar.on_redelivered = redriver.answered
        sidecar.start()
        sidecar.learn()
    if isinstance(router, CanaryRouter):
        router.begin(sidecars, faults.publish)
    faults.plan()
    faults.watch()
    end = plan.storm_ms + HEALING_MS
    while not (ledger.complete and world.now_ms > plan.storm_ms):
        if not world.step() or world.now_ms > end or world.happened > EVENTS_MAX:
            raise Broken(_unfinished(ledger, sidecars))
    quiet = world.now_ms + 10_000
    while (world.now_ms < quiet or redriver.busy) and world.step():
        if world.happened > EVENTS_MAX:
            raise Broken("a redrive does not end")
    ledger.check_end()
    for sidecar in sidecars.values():
        sidecar.check_quiet()


def _unfinished(ledger: Ledger, sidecars: dict[str, SimSidecar]) -> str:
    lines = [f"not everything ends: committed {ledger.committed} of {ledger.scenario.records}"]
    for sidecar in sidecars.values():
        if sidecar.engine is not None:
            lines.append(f"{sidecar.name}: {sidecar.engine.statistics()}")
    return "\n".join(lines)


def _run_many(seeds: Sequence[int]) -> list[Outcome]:
    return [run(seed) for seed in seeds]


def run_seeds(first: int, count: int, jobs: int, budget_s: float) -> Iterator[Outcome]:
    """Run seeds in order, in `jobs` processes, until all are done or the time is spent."""
    deadline = time.monotonic() + budget_s
    chunks = [range(n, min(n + _CHUNK, first + count)) for n in range(first, first + count, _CHUNK)]
    if jobs <= 1:
        for chunk in chunks:
            for seed in chunk:
                if time.monotonic() > deadline:
                    return
                yield run(seed)
        return
    with ProcessPoolExecutor(jobs) as pool:
        waiting = iter(chunks)
        running = [pool.submit(_run_many, chunk) for chunk in _take(waiting, 2 * jobs)]
        while running:
            yield from running.pop(0).result()
            if time.monotonic() < deadline:
                running += [pool.submit(_run_many, chunk) for chunk in _take(waiting, 1)]


def _take(chunks: Iterator[range], count: int) -> list[range]:
    return list(islice(chunks, count))


def main(arguments: Sequence[str] | None = None) -> int:
    """Run seeds, print the results, and return 1 if an invariant was violated."""
    parser = argparse.ArgumentParser(
        prog="python -m conveyor_sidecar.testing.simulator", description=(__doc__ or "")
    )
    parser.add_argument("--seeds", type=int, default=200, help="how many seeds (default 200)")
    parser.add_argument("--seed", type=int, help="replay this one, with its tale")
    parser.add_argument("--first", type=int, default=0, help="the first seed (default 0)")
    parser.add_argument("--jobs", type=int, default=1, help="processes (default 1)")
    parser.add_argument("--budget-seconds", type=float, default=600.0, help="stop after it")
    parser.add_argument("--stop", action="store_true", help="stop at the first broken law")
    options = parser.parse_args(arguments)
    if options.seed is not None:
        outcome = run(options.seed, tell=True)
        print(outcome.problem or f"seed {outcome.seed} is clean")
        return 1 if outcome.problem else 0
    outcomes = run_seeds(options.first, options.seeds, options.jobs, options.budget_seconds)
    return _report(outcomes, stop=options.stop)


def _report(outcomes: Iterator[Outcome], *, stop: bool) -> int:
    began = time.monotonic()
    total: Counter[str] = Counter()
    faults: Counter[str] = Counter()
    for outcome in outcomes:
        total["seeds"] += 1
        total["events"] += outcome.happened
        total["records"] += outcome.records
        total["written"] += outcome.written
        total["duplicates"] += outcome.duplicates
        total["dead letters"] += outcome.dead
        total["is_poison"] += outcome.is_poison
        faults.update(outcome.faults)
        if outcome.problem:
            total["failed"] += 1
            print(f"seed {outcome.seed} after {outcome.happened} events: {outcome.problem}")
            print(f"  replay: python -m conveyor_sidecar.testing.simulator --seed {outcome.seed}")
            if stop:
                return 1
    seconds = time.monotonic() - began
    print(", ".join(f"{number} {name}" for name, number in total.items()))
    print("seeds with each fault: " + ", ".join(f"{k} {v}" for k, v in sorted(faults.items())))
    verdict = "broken laws" if total["failed"] else "clean"
    print(f"{verdict} in {seconds:.1f} s, {total['events'] / max(seconds, 0.001):.0f} events/s")
    return 1 if total["failed"] else 0


if __name__ == "__main__":
    sys.exit(main())
