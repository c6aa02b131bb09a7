"""Inject a fault before and after every step of a delivery, and count the records.

    python -m harness.crash [--quick] [--kafka] [--json FILE] [CASE...]

A process is killed, paused beyond its lease, disconnected or loses power; or a message is lost or
duplicated (see `steps`, `failpoints`, `matrix` and `cases`). One sink counts every delivery. Seven
others write a stateful transform's output exactly once: to SQLite, PostgreSQL, a file, an object
store, a Delta table, a Kafka topic and a two-phase destination.

All cases share three routers. Several cases run at once, except those that affect a router or a
Kafka broker. Pass a failed case's name to replay it. Cases whose server is unavailable are skipped,
unless `CI=true`.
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
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path

from harness.crash.cases import LEASE_SECONDS, CaseRun, Outcome, Servers
from harness.crash.matrix import CASES, KAFKA, KAFKA_QUICK, NAMED, QUICK, Case
from harness.crash.roles import ARMED
from harness.deployment import deployed
from harness.servers.kafka import kafka
from harness.servers.postgresql import postgresql
from harness.servers.programs import ServerUnavailableError, servers_are_required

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
    f"{'case':39} {'lost':>5} {'twice':>6} {'looks':>6} {'gone':>5} {'open':>6} {'new after':>10}"
    f" {'seconds':>8}"
)


async def run_all(
    cases: Sequence[Case], folder: Path, servers: Servers, at_a_time: int = AT_A_TIME
) -> list[Outcome]:
    """Run cases on one cluster of routers, and print each outcome as it finishes."""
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
        alone = [case for case in cases if case.step.actor == "router" or case.broker]
        async with asyncio.TaskGroup() as group:
            runs = [group.create_task(one(case)) for case in cases if case not in alone]
        return [run.result() for run in runs] + [await one(case) for case in alone]


def run_with_servers(cases: Sequence[Case], folder: Path, at_a_time: int) -> list[Outcome]:
    """Start the servers that cases need, and run them. Failover cases get three Kafka brokers."""
    outcomes: list[Outcome] = []
    for brokers in (1, 3):
        chosen = [case for case in cases if (case.broker in {"", "only"}) == (brokers == 1)]
        with ExitStack() as stack:
            started = {}
            for target, server in (("topic", kafka(brokers)), ("postgresql", postgresql())):
                needing = [case for case in chosen if case.target == target]
                try:
                    started[target] = stack.enter_context(server) if needing else None
                except ServerUnavailableError as error:
                    if servers_are_required():
                        raise
                    outcomes += [_told(Outcome(one.name, skipped=str(error))) for one in needing]
                    chosen = [case for case in chosen if case not in needing]
            if chosen:
                servers = Servers(started.get("topic"), started.get("postgresql"))
                directory = folder if brokers == 1 else folder / "failover"
                outcomes += asyncio.run(run_all(chosen, directory, servers, at_a_time))
    return outcomes


def _told(outcome: Outcome) -> Outcome:
    print(
        f"{outcome.case:39} {outcome.lost:5} {outcome.duplicates:6} {outcome.looks:6}"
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
    parser.add_argument("cases", nargs="*", metavar="CASE", help="run only these cases")
    parser.add_argument("--quick", action="store_true", help=f"only {len(QUICK)} of {len(CASES)}")
    parser.add_argument(
        "--kafka",
        action="store_true",
        help=f"only the {len(KAFKA)} that write to Kafka; with --quick, {len(KAFKA_QUICK)} of them",
    )
    parser.add_argument(
        "--part", type=int, nargs=2, default=(1, 1), metavar=("I", "N"), help="only part I of N"
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the outcomes to FILE")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="keep logs and counts in DIR")
    parser.add_argument(
        "--jobs", type=int, default=AT_A_TIME, help="concurrent cases (%(default)s)"
    )
    arguments = parser.parse_args()
    if not 1 <= arguments.part[0] <= arguments.part[1]:
        parser.error("--part I N needs an I from 1 to N")
    for name in arguments.cases:
        if name not in NAMED:
            parser.error(f"there is no case {name!r}; there are {', '.join(NAMED)}")
    arguments.cases = [NAMED[name] for name in arguments.cases]
    return arguments


def main() -> int:
    """Run the cases, and return 1 if any fails."""
    arguments = _arguments()
    # Handle SIGTERM like Ctrl-C, so that each case stops its processes.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    full, quick = (KAFKA, KAFKA_QUICK) if arguments.kafka else (CASES, QUICK)
    cases = arguments.cases or (quick if arguments.quick else full)
    part, parts = arguments.part
    cases = cases[part - 1 :: parts]
    began = time.monotonic()
    with tempfile.TemporaryDirectory() as temporary:
        folder = arguments.keep or Path(temporary)
        outcomes = run_with_servers(cases, folder, arguments.jobs)
    if arguments.json:
        arguments.json.write_text(json.dumps([asdict(one) for one in outcomes], indent=1) + "\n")
    bad = [outcome for outcome in outcomes if outcome.problem]
    print(summary(outcomes, time.monotonic() - began))
    for outcome in bad:
        print(f"{outcome.case}: {outcome.problem}\n  nox -s crash-matrix -- {outcome.case}")
    return 1 if bad else 0


def summary(outcomes: Sequence[Outcome], seconds: float) -> str:
    """Summarize all outcomes in one line."""
    good = sum(not (outcome.problem or outcome.skipped) for outcome in outcomes)
    return (
        f"{good} of {len(outcomes)} cases passed in {seconds / 60:.1f} minutes:"
        f" {sum(one.lost for one in outcomes)} lost, {sum(one.phantoms for one in outcomes)}"
        f" invented, {sum(one.duplicates for one in outcomes)} written twice,"
        f" new records after {max(one.recovery_seconds for one in outcomes)} s at the latest"
    )


if __name__ == "__main__":
    sys.exit(main())
