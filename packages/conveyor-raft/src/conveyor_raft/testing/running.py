"""Runs one seed to completion or to the first violated invariant."""

from __future__ import annotations

import time
from typing import NamedTuple

from conveyor_raft.testing.clients import Clients
from conveyor_raft.testing.faults import Faults
from conveyor_raft.testing.omissions import Without
from conveyor_raft.testing.readers import Readers
from conveyor_raft.testing.settling import Settling
from conveyor_raft.testing.violated import Violated
from conveyor_raft.testing.workload import Workload
from conveyor_raft.testing.world import World


class Result(NamedTuple):
    """The result and CPU time of one seed. `failure` is empty if it passed.

    `counts` counts faults and their effects, `heard` counts messages by role and type, and `rule`
    names the violated invariant.
    """

    seed: int
    events: int
    digest: int
    seconds: float
    counts: dict[str, int]
    heard: dict[str, int]
    failure: str
    rule: str


def run_world(world: World, events: int) -> None:
    """Run a world with faults for a number of events, then heal it.

    Raises:
        Violated: The simulator detected a violation.
        InvariantViolation: A core detected a violation.
    """
    faults = Faults(world)
    Readers(world, Clients(world))
    while world.events < events:
        world.step()
    faults.heal()
    Settling(world).run()


def run_seed(
    seed: int,
    *,
    events: int,
    workload: Workload | None = None,
    without: Without | None = None,
    world: World | None = None,
) -> Result:
    """Run one seed to completion or to the first violated invariant.

    Pass a `world` that was created from the seed to inspect it afterward.
    """
    start = time.process_time()
    world = world or World(seed, workload, without)
    failure = rule = ""
    try:
        run_world(world, events)
    except Exception as error:  # A crash of the core is a failure too.
        rule = error.name if isinstance(error, Violated) else type(error).__name__
        failure = f"{type(error).__name__}: {error}"
    seconds = time.process_time() - start
    counts = {**world.counts, **world.network.counts}
    heard = {f"{role} {kind.__name__}": n for (role, kind), n in world.heard.items()}
    return Result(seed, world.events, world.digest, seconds, counts, heard, failure, rule)


def replay_command(
    seed: int, events: int, workload: str = "", without: Without | None = None
) -> str:
    """Return the command that replays a seed."""
    parts = [f"python -m conveyor_raft.testing.simulator --seed {seed} --events {events}"]
    if workload:
        parts.append(f"--workload {workload}")
    if without is not None and str(without):
        parts.append(f"--without '{without}'")
    return " ".join([*parts, "--trace 50"])
