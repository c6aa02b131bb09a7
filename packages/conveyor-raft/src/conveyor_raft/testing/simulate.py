"""Runs a state machine in the fault-injecting simulator, for use in tests."""

from __future__ import annotations

from collections.abc import Iterable

from conveyor_raft.testing.running import replay_command, run_seed
from conveyor_raft.testing.workload import Workload, workload_name


class SimulationFailed(AssertionError):  # noqa: N818 - the name is the sentence
    """An invariant was violated. The message includes the command that replays the seed."""

    def __init__(self, seed: int, failure: str, command: str) -> None:
        super().__init__(
            f"seed {seed}: {failure}\n  replay: {command}\n  to minimize the run, add --shrink"
        )
        self.seed = seed


def simulate(
    workload: Workload, *, seeds: Iterable[int] = range(20), events: int = 5_000
) -> dict[str, int]:
    """Run a workload in simulated clusters with injected faults.

    Each seed determines a cluster of 1 to 7 nodes and its disk, network, process and clock faults.
    The simulator checks the Raft invariants after every event. It also checks these properties of
    your state machine:

    - Equal entries give equal results and snapshots on all nodes.
    - A snapshot restores the state that it was taken from.
    - Every command can be applied.
    - A call in a session takes effect once.
    - The history of all calls is linearizable.
    - `Workload.check` passes.

    Args:
        workload: Describes the state machine and generates its commands.
        seeds: The seeds to run.
        events: The number of events per seed.

    Returns:
        Event counters by name, summed over all seeds.

    Raises:
        SimulationFailed: An invariant was violated.
        TypeError: `workload` is not an instance of `Workload`.
    """
    if not isinstance(workload, Workload):
        raise TypeError(
            f"{workload!r} is not a Workload; pass an instance of your Workload subclass"
        )
    total: dict[str, int] = {}
    for seed in seeds:
        result = run_seed(seed, events=events, workload=workload)
        if result.failure:
            command = replay_command(seed, events, workload_name(workload))
            raise SimulationFailed(seed, result.failure, command)
        for name, count in (*result.counts.items(), ("events", result.events)):
            total[name] = total.get(name, 0) + count
    return total
