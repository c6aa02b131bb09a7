"""Run seeded control plane scenarios: `python -m conveyor_control.testing.simulator`.

Each seed runs one scenario from `scenarios/`, in rotation or as selected by `--scenario`. A failing
seed prints the command that replays it.
"""

from __future__ import annotations

import argparse
import logging
import os
import pkgutil
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from importlib import import_module
from typing import NamedTuple

from control_harness import scenarios
from conveyor_control.testing.simulated_time import run_simulated

_MODULE = "python -m conveyor_control.testing.simulator"


class Outcome(NamedTuple):
    """The result of one seed. `problem` is the violated invariant, if any."""

    seed: int
    scenario: str
    events: int
    problem: str = ""


def scenario_names() -> list[str]:
    """Return the names of all scenarios."""
    return sorted(module.name for module in pkgutil.iter_modules(scenarios.__path__))


def play(seed: int, scenario: str | None = None) -> Outcome:
    """Run one seed."""
    names = scenario_names()
    name = scenario or names[seed % len(names)]
    run = import_module(f"{scenarios.__name__}.{name}").run
    try:
        return Outcome(seed, name, run_simulated(run, seed))
    except Exception as error:  # Any exception is a failure.
        return Outcome(seed, name, 0, f"{type(error).__name__}: {error}")


def _outcomes(seeds: Sequence[int], scenario: str | None, jobs: int) -> Iterator[Outcome]:
    if jobs == 1:
        yield from (play(seed, scenario) for seed in seeds)
        return
    with ProcessPoolExecutor(jobs) as pool:
        yield from pool.map(play, seeds, [scenario] * len(seeds), chunksize=5)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run seeds, print the results, and return 1 if an invariant was violated."""
    parser = argparse.ArgumentParser(prog=_MODULE, description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--seeds", type=int, default=100, help="how many seeds (%(default)s)")
    parser.add_argument("--first", type=int, default=0, help="the first one (%(default)s)")
    parser.add_argument("--seed", type=int, help="replay this one")
    parser.add_argument("--scenario", choices=scenario_names(), help="play only this one")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="processes")
    parser.add_argument("--stop", action="store_true", help="stop at the first broken rule")
    options = parser.parse_args(arguments)
    seeds = range(options.first, options.first + options.seeds)
    if options.seed is not None:
        seeds, options.jobs = range(options.seed, options.seed + 1), 1
    began, events, failed = time.monotonic(), 0, 0
    logging.disable()  # The nodes would only log the injected faults.
    try:
        for outcome in _outcomes(seeds, options.scenario, options.jobs):
            events += outcome.events
            if outcome.problem:
                failed += 1
                print(f"seed {outcome.seed} after {outcome.events} events: {outcome.problem}")
                print(f"  replay: {_MODULE} --scenario {outcome.scenario} --seed {outcome.seed}")
                if options.stop:
                    break
    finally:
        logging.disable(logging.NOTSET)
    verdict = f"{failed} broken rules" if failed else "clean"
    seconds = time.monotonic() - began
    print(f"{len(seeds)} seeds, {events} events: {verdict} in {seconds:.1f} s")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
