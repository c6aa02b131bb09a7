"""Harm every participant before and after every step of a delivery, and count the records.

    python -m harness.crash [--quick] [--json FILE] [CASE...]

Before and after each step a process is killed, paused beyond its lease, or has its connections cut
or its power; or a message is lost or sent twice (`steps`, `failpoints`, `matrix`, `cases`). One
sink counts every delivery; seven write exactly once what a transform with a state has made: into
SQLite, PostgreSQL, a file, objects, a Delta table, a topic of Kafka and a target of two phases.
Three routers live through all cases; a few run at a time, and those that harm a router run alone.
A case that fails is replayed by its name.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path

from harness.crash.cases import LEASE_SECONDS, CaseRun, Outcome, Servers
from harness.crash.matrix import CASES, NAMED, QUICK, Case
from harness.crash.roles import ARMED
from harness.deployment import deployed
from harness.servers.kafka import kafka
from harness.servers.postgresql import postgresql

AT_A_TIME = 3
ROUTERS = {
    "CONVEYOR_REGISTRY__SIDECAR_HEARTBEAT_SECS": "1",
    "CONVEYOR_REGISTRY__SIDECAR_LEASE_SECS": str(LEASE_SECONDS),
    "CONVEYOR_REGISTRY__SERVICE_HEARTBEAT_SECS": "1",
    "CONVEYOR_REGISTRY__SERVICE_LEASE_SECS": str(LEASE_SECONDS),
    "CONVEYOR_BUFFER__MAX_TOTAL_RECORDS": "4000",
    "CONVEYOR_BUFFER__MAX_PER_STAGE": "2000",
}
_HEAD = (
    f"{'case':32} {'lost':>5} {'twice':>6} {'looks':>6} {'gone':>5} {'open':>6} {'new after':>10}"
    f" {'seconds':>8}"
)


async def run_all(
    cases: Sequence[Case], folder: Path, servers: Servers, at_a_time: int = AT_A_TIME
) -> list[Outcome]:
    """Run cases on one cluster of routers; say what came of each as it ends."""
    armed = folder / "armed"
    harness = str(Path(__file__).parents[2])
    environment = {"HEARTBEAT_INTERVAL_SECS": "1", "CONVEYOR_DISCOVERY__INTERVAL_MS": "500"}
    places = asyncio.Semaphore(at_a_time)
    async with deployed(
        folder,
        environment=environment,
        router_environment={**ROUTERS, ARMED: str(armed), "PYTHONPATH": harness},
        router_program=(sys.executable, "-m", "harness.crash.roles"),
    ) as deployment:

        async def one(case: Case) -> Outcome:
            async with places:
                run = CaseRun(deployment, case, folder / case.name, armed, servers)
                return _told(await run.run())

        print(_HEAD, flush=True)
        alone = [case for case in cases if case.step.actor == "router"]
        async with asyncio.TaskGroup() as group:
            runs = [group.create_task(one(case)) for case in cases if case not in alone]
        return [run.result() for run in runs] + [await one(case) for case in alone]


def _told(outcome: Outcome) -> Outcome:
    print(
        f"{outcome.case:32} {outcome.lost:5} {outcome.duplicates:6} {outcome.looks:6}"
        f" {outcome.taken_back:5} {outcome.open_records:6} {outcome.recovery_seconds:9.1f}s"
        f" {outcome.seconds:7.1f}s  {outcome.problem}"
        + (f"skipped: {outcome.skipped}" if outcome.skipped else ""),
        flush=True,
    )
    return outcome


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m harness.crash", description=(__doc__ or "").partition("\n")[0]
    )
    parser.add_argument("cases", nargs="*", metavar="CASE", help="only these")
    parser.add_argument("--quick", action="store_true", help=f"only {len(QUICK)} of {len(CASES)}")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the outcomes there, too")
    parser.add_argument("--keep", type=Path, metavar="FOLDER", help="keep logs and accounts there")
    parser.add_argument("--jobs", type=int, default=AT_A_TIME, help="at a time (%(default)s)")
    arguments = parser.parse_args()
    for name in arguments.cases:
        if name not in NAMED:
            parser.error(f"there is no case {name!r}; there are {', '.join(NAMED)}")
    arguments.cases = [NAMED[name] for name in arguments.cases]
    return arguments


def main() -> int:
    """Run the cases; return 1 if one is not good."""
    arguments = _arguments()
    # As Ctrl-C, which lets each case stop its processes.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    cases = arguments.cases or (QUICK if arguments.quick else CASES)
    began = time.monotonic()
    with tempfile.TemporaryDirectory() as temporary, kafka() as broker, postgresql() as server:
        folder = arguments.keep or Path(temporary)
        outcomes = asyncio.run(
            run_all(cases, folder, Servers(broker.servers, server), arguments.jobs)
        )
    if arguments.json:
        arguments.json.write_text(json.dumps([asdict(one) for one in outcomes], indent=1) + "\n")
    bad = [outcome for outcome in outcomes if outcome.problem]
    print(summary(outcomes, time.monotonic() - began))
    for outcome in bad:
        print(f"{outcome.case}: {outcome.problem}\n  nox -s crash-matrix -- {outcome.case}")
    return 1 if bad else 0


def summary(outcomes: Sequence[Outcome], seconds: float) -> str:
    """Say in a line what all cases were together."""
    good = sum(not (outcome.problem or outcome.skipped) for outcome in outcomes)
    return (
        f"{good} of {len(outcomes)} cases good in {seconds / 60:.1f} minutes:"
        f" {sum(one.lost for one in outcomes)} lost, {sum(one.phantoms for one in outcomes)}"
        f" invented, {sum(one.duplicates for one in outcomes)} written twice,"
        f" new records after {max(one.recovery_seconds for one in outcomes)} s at the latest"
    )


if __name__ == "__main__":
    sys.exit(main())
