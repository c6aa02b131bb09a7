"""Test the SDK's exactly-once code with real handlers and SQLite, without a network.

    python -m conveyor_sdk.testing.simulator --seeds 300

This tool is for SDK developers. `world` defines the faults and `laws` the invariants. The scenario
`every_step` runs a small world once per step, with a single crash at that step.
"""

from __future__ import annotations

import argparse
import logging
import os
import random
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

from conveyor_sdk.destinations.deduplication import stored_outputs as kept_answers
from conveyor_sdk.state.backends import state_cache as remembered_state
from conveyor_sdk.state.backends import state_log
from sdk_harness.world import World

SCENARIOS = ("storm", "every_step")
_MODULE = "python -m conveyor_sdk.testing.simulator"
_SMALL_BOUNDS = (
    (kept_answers, "PACK_BYTES", 200),
    (remembered_state, "ENTRIES_MAX", 8),
    (state_log, "LOG_CHARACTERS_MAX", 600),
)
"""Lowered limits, each used in one world in three, because no world reaches the real ones."""
_MEMORY = Path("/dev/shm")  # noqa: S108 - we use a new directory there


class Outcome(NamedTuple):
    """The result of one seed. `problem` is empty if it passed."""

    seed: int
    steps: int
    faults: Counter[str]
    problem: str = ""


def play(seed: int, scenario: str = "storm") -> Outcome:
    """Run one seed."""
    if scenario == "storm":
        return _play(seed, None)
    calm = _play(seed, 0)
    for death in range(1, 0 if calm.problem else calm.steps + 1):
        if (outcome := _play(seed, death)).problem:
            return outcome._replace(problem=f"{outcome.problem} (a death at step {death})")
    return calm


def _play(seed: int, death: int | None) -> Outcome:
    chance = random.Random(f"bounds {seed}")
    with ExitStack() as stack:
        for module, name, bound in _SMALL_BOUNDS:
            if chance.random() < 1 / 3:
                stack.enter_context(patch.object(module, name, bound))
        place = _MEMORY if os.access(_MEMORY, os.W_OK) else None
        world = World(
            seed, Path(stack.enter_context(tempfile.TemporaryDirectory(dir=place))), death
        )
        try:
            world.run()
        except Exception as error:  # Any exception is a failure.
            return Outcome(seed, world.steps, world.faults, f"{type(error).__name__}: {error}")
    return Outcome(seed, world.steps, world.faults)


def _outcomes(seeds: Sequence[int], scenario: str, jobs: int) -> Iterator[Outcome]:
    if jobs == 1:
        yield from (play(seed, scenario) for seed in seeds)
        return
    with ProcessPoolExecutor(jobs, initializer=logging.disable) as pool:
        yield from pool.map(play, seeds, [scenario] * len(seeds), chunksize=5)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run seeds, print the results, and return 1 if an invariant was violated."""
    parser = argparse.ArgumentParser(prog=_MODULE, description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--seeds", type=int, default=100, help="how many seeds (%(default)s)")
    parser.add_argument("--first", type=int, default=0, help="the first one (%(default)s)")
    parser.add_argument("--seed", type=int, help="replay this one")
    parser.add_argument("--scenario", choices=SCENARIOS, default=SCENARIOS[0])
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="processes")
    parser.add_argument("--stop", action="store_true", help="stop at the first broken law")
    options = parser.parse_args(arguments)
    seeds = range(options.first, options.first + options.seeds)
    if options.seed is not None:
        seeds, options.jobs = range(options.seed, options.seed + 1), 1
    began, steps, failed = time.monotonic(), 0, 0
    logging.disable()  # The services would only log the injected faults.
    try:
        for outcome in _outcomes(seeds, options.scenario, options.jobs):
            steps += outcome.steps
            if outcome.problem:
                failed += 1
                print(f"seed {outcome.seed} after {outcome.steps} events: {outcome.problem}")
                print(f"  replay: {_MODULE} --scenario {options.scenario} --seed {outcome.seed}")
                if options.stop:
                    break
    finally:
        logging.disable(logging.NOTSET)
    verdict = f"{failed} broken laws" if failed else "clean"
    print(f"{len(seeds)} seeds, {steps} events: {verdict} in {time.monotonic() - began:.1f} s")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
