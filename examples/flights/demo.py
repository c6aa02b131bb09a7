"""Run the flights pipeline on a local cluster while killing its processes.

Starts three routers and five services with a sidecar each, all on loopback: `flights` →
`drop-cancelled` → `enrich` (two instances) → `warehouse`. The leading router is killed with SIGKILL
after a quarter of the records, and one `enrich` instance with its sidecar after half. Each is
restarted three seconds later. Finally, every row is compared with the source file.

The exit code is 0 if all rows are correct and every kill happened while records were flowing, 1
otherwise, 2 for a usage error, and 130 after an interrupt. No process is left running.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from dataclasses import asdict, dataclass, field
from pathlib import Path

import aiosqlite
import click
from dataset import ARCHIVE_NAME, download, extract
from rich.console import Console
from rich.live import Live
from verify import Verdict, expected_rows, verify
from view import Scene, StageFigures

from conveyor_cli.processes import LocalCluster, LocalProcess, program, wait_until
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError

HERE = Path(__file__).resolve().parent
PIPELINE = "flights"
ELECTION_TIMEOUT_MS, HEARTBEAT_INTERVAL_MS = 1000, 200
RESTART_AFTER_SECONDS = 3.0
PROBE_SECONDS = 0.05
POLL_SECONDS = 0.25
PAUSE_SECONDS = 0.6
"""The source's pause after each table, divided by the number of months. Without it, a short run
could finish before the kills.
"""
STALLED_SECONDS = 120.0
COUNTERS_SECONDS = 15.0


@dataclass(frozen=True)
class Kill:
    """A process that the demo killed."""

    process: str
    pid: int
    at_seconds: float
    written_before: int


@dataclass
class Report:
    """The demo's results, which `--json` prints."""

    records_read: int = 0
    filtered: int = 0
    written: int = 0
    lost: int = 0
    duplicated: int = 0
    redelivered: int = 0
    seconds: float = 0.0
    records_per_second: float = 0.0
    leader_failover_seconds: float | None = None
    database: str = ""
    killed: list[Kill] = field(default_factory=list)


class Demo:
    """One run: start the cluster, inject faults, wait for completion and verify."""

    def __init__(self, archive: Path, directory: Path, *, months: int, faults: bool) -> None:
        self.archive = archive
        self.directory = directory
        self.months = months
        self.faults = faults
        self.database = directory / "warehouse.sqlite"
        self.cluster = LocalCluster(directory)
        self.report = Report(database=str(self.database))
        self.scene = Scene(expected=0)
        self.flow_started = 0.0

    # Lifecycle ------------------------------------------------------------------------------------

    async def run(self) -> Verdict:
        """Run the pipeline and return the result of the verification."""
        data = self.directory / "data"
        extract(self.archive, data)
        self.scene.expected = len(await asyncio.to_thread(expected_rows, self.archive, self.months))
        routers, services = self.define(data)
        with self.cluster:
            self.cluster.start()
            async with LeaderChannel(self.cluster.router_addresses) as channel:
                admin = RouterAdminClient(channel)
                await self.wait_for_services(admin, routers, services)
                self.apply()
                self.flow_started = time.monotonic()
                async with asyncio.TaskGroup() as tasks:
                    watching = tasks.create_task(self.watch(admin))
                    if self.faults:
                        await self.inject(admin)
                    await self.completed()
                    self.report.seconds = round(time.monotonic() - self.flow_started, 2)
                    await self.read_counters(admin)
                    await asyncio.sleep(POLL_SECONDS)  # Let the view show the final counters.
                    watching.cancel()
        self.scene.event("comparing every row with the file")
        return await asyncio.to_thread(verify, self.archive, self.database, self.months)

    def define(self, data: Path) -> tuple[list[LocalProcess], list[LocalProcess]]:
        """Define the thirteen processes."""
        routers = self.cluster.add_routers(
            election_timeout_ms=ELECTION_TIMEOUT_MS, heartbeat_interval_ms=HEARTBEAT_INTERVAL_MS
        )
        environment = {
            "FLIGHTS_DATA": str(data),
            "FLIGHTS_MONTHS": str(self.months),
            "FLIGHTS_PAUSE_SECONDS": str(PAUSE_SECONDS / self.months if self.faults else 0),
            "WAREHOUSE_DATABASE": str(self.database),
            "HEARTBEAT_INTERVAL_SECS": "1",  # Heartbeats carry the view's counters.
        }
        scripts = {
            "flights": "flights_source.py",
            "drop-cancelled": "drop_cancelled.py",
            "enrich-1": "enrich.py",
            "enrich-2": "enrich.py",
            "warehouse": "warehouse.py",
        }
        services: list[LocalProcess] = []
        for name, script in scripts.items():
            command = [sys.executable, str(HERE / script)]
            services.extend(self.cluster.add_service(name, command, environment))
        return routers, services

    async def wait_for_services(
        self, admin: RouterAdminClient, routers: list[LocalProcess], services: list[LocalProcess]
    ) -> None:
        """Wait until the cluster has a leader and knows all five services."""
        self.scene.event("waiting for the routers to form a cluster and for five services")

        async def registered() -> bool:
            with contextlib.suppress(ControlError):
                return len((await admin.list("Service")).resources) == len(services) // 2
            return False

        await wait_until(
            registered, "five services", timeout_seconds=60, needs=[*routers, *services]
        )

    def apply(self) -> None:
        """Apply the manifests with the `conveyor` command, as a user would."""
        manifests = sorted(str(path) for path in HERE.glob("*.yaml"))
        flags = [flag for path in manifests for flag in ("-f", path)]
        command = [program("conveyor"), "--endpoint", self.cluster.endpoints, "apply", *flags]
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
        if done.returncode != 0:
            raise RuntimeError(f"conveyor apply failed:\n{done.stdout}{done.stderr}")
        self.scene.event("applied the manifests")

    # Monitoring -----------------------------------------------------------------------------------

    async def watch(self, admin: RouterAdminClient) -> None:
        """Update the view until cancelled, and fail the run if the pipeline stalls."""
        moved, last = time.monotonic(), -1
        while True:
            self.scene.written = await self.count_written()
            if self.scene.written != last:
                moved, last = time.monotonic(), self.scene.written
            if time.monotonic() - moved > STALLED_SECONDS:
                raise RuntimeError(
                    f"nothing was written for {STALLED_SECONDS:g} s; the logs are in "
                    f"{self.directory / 'logs'}"
                )
            with contextlib.suppress(ControlError):
                status = await admin.pipeline_status(PIPELINE)
                self.scene.phase = status.summary.phase
                for stage in status.stages:
                    total = stage.total
                    self.scene.stages[stage.stage] = StageFigures(
                        stage=stage.stage,
                        instances=len(stage.instances),
                        records_in=total.records_in,
                        records_out=total.records_out,
                        filtered=total.filtered,
                        dead_lettered=total.dead_lettered,
                        open_records=total.open_records,
                        rate=stage.records_per_second,
                    )
                self.scene.leader = (await self.find_leader(admin)).name
            await asyncio.sleep(POLL_SECONDS)

    async def count_written(self) -> int:
        """Return the number of rows in the sink's database."""
        if not self.database.exists():
            return 0
        async with aiosqlite.connect(f"file:{self.database}?mode=ro", uri=True) as connection:
            try:
                [(written,)] = await connection.execute_fetchall("SELECT max(rowid) FROM flights")
            except aiosqlite.OperationalError:
                return 0
        return written or 0

    async def find_leader(self, admin: RouterAdminClient) -> LocalProcess:
        """Return the process of the leading router."""
        status = await admin.cluster_status()
        if not status.leader_id:
            raise ControlError("the routers have no leader")
        return self.cluster.processes[f"router-{status.leader_id}"]

    async def completed(self) -> None:
        """Wait until the pipeline completes."""
        while self.scene.phase != "Completed":
            if self.scene.phase == "Failed":
                raise RuntimeError(
                    "the pipeline failed; run `conveyor describe pipeline flights` for the reason"
                )
            await asyncio.sleep(POLL_SECONDS)
        self.scene.event("the pipeline has completed")

    async def read_counters(self, admin: RouterAdminClient) -> None:
        """Copy Conveyor's counts of read, filtered and redelivered rows into the report.

        Sidecars report counters with their heartbeats, so the final values can lag by one
        heartbeat.
        """
        deadline = time.monotonic() + COUNTERS_SECONDS
        while True:
            status = await admin.pipeline_status(PIPELINE)
            stages = {stage.stage: stage.total for stage in status.stages}
            self.report.records_read = stages["flights"].records_out
            self.report.filtered = stages["drop-cancelled"].filtered
            self.report.redelivered = sum(one.retried + one.duplicates for one in stages.values())
            settled = (
                self.report.records_read - self.report.filtered == await self.count_written()
                and not any(total.open_records for total in stages.values())
            )
            if settled or time.monotonic() > deadline:
                return
            await asyncio.sleep(POLL_SECONDS)

    # Fault injection ------------------------------------------------------------------------------

    async def inject(self, admin: RouterAdminClient) -> None:
        """Kill the leader at 25% of the records, and an `enrich` instance at 50%."""
        async with asyncio.TaskGroup() as restarts:
            await self.reached(0.25)
            leader = await self.find_leader(admin)
            self.kill(leader, await self.count_written())
            restarts.create_task(self.restart([leader]))
            restarts.create_task(self.measure_failover(leader))
            await self.reached(0.5)
            victims = [self.cluster.processes[name] for name in ("enrich-1", "enrich-1-sidecar")]
            written = await self.count_written()
            for victim in victims:
                self.kill(victim, written)
            restarts.create_task(self.restart(victims))

    async def reached(self, share: float) -> None:
        """Wait until the given fraction of the records is written."""
        while await self.count_written() < share * self.scene.expected:
            await asyncio.sleep(PROBE_SECONDS)

    def kill(self, process: LocalProcess, written: int) -> None:
        """Send SIGKILL, and record how many records had been written."""
        at = round(time.monotonic() - self.flow_started, 3)
        pid = process.kill()
        self.report.killed.append(Kill(process.name, pid, at, written))
        self.scene.event(f"SIGKILL {process.name} (process {pid}) after {written:,} records")

    async def restart(self, processes: list[LocalProcess]) -> None:
        """Restart killed processes after a delay."""
        await asyncio.sleep(RESTART_AFTER_SECONDS)
        for process in processes:
            process.start()
            self.scene.event(f"restarted {process.name} (process {process.pid})")

    async def measure_failover(self, dead: LocalProcess) -> None:
        """Measure the time from the kill to the new leader's first commit."""
        killed = time.monotonic()
        index = int(dead.name.rpartition("-")[2]) - 1
        survivors = [
            address for at, address in enumerate(self.cluster.router_addresses) if at != index
        ]
        elected: dict[str, int] = {}
        async with LeaderChannel(survivors) as channel:
            admin = RouterAdminClient(channel, timeout_s=1.0)
            while True:
                for address in survivors:
                    with contextlib.suppress(ControlError):
                        status = await admin.cluster_status(endpoint=address)
                        if status.role != "leader":
                            continue
                        # The leader's first entry is at or below the last index seen when it was
                        # elected.
                        first = elected.setdefault(address, status.last_log_index)
                        if status.commit_index >= first:
                            seconds = round(time.monotonic() - killed, 3)
                            self.report.leader_failover_seconds = seconds
                            self.scene.event(
                                f"router-{status.node_id} is the new leader after {seconds} s"
                            )
                            return
                await asyncio.sleep(PROBE_SECONDS)


def problems_of(demo: Demo, verdict: Verdict) -> list[str]:
    """Return one message for each reason why the run failed."""
    problems = list(verdict.differences)
    if verdict.lost:
        problems.append(f"{verdict.lost} records were lost")
    if verdict.different:
        problems.append(f"{verdict.different} rows differ from the file")
    if verdict.duplicated:
        problems.append(f"{verdict.duplicated} rows are duplicated or unexpected")
    for kill in demo.report.killed:
        if not 0 < kill.written_before < verdict.written:
            problems.append(f"{kill.process} was killed while no records were flowing")
    return problems


def flat(group: BaseExceptionGroup[BaseException]) -> list[BaseException]:
    """Flatten an exception group."""
    found: list[BaseException] = []
    for error in group.exceptions:
        found.extend(flat(error) if isinstance(error, BaseExceptionGroup) else [error])
    return found


@contextlib.asynccontextmanager
async def interruptible() -> AsyncIterator[None]:
    """Turn termination signals into a cancellation, for a graceful shutdown."""
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    assert task is not None
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        loop.add_signal_handler(number, task.cancel)
    yield


async def drive(demo: Demo, live: Live) -> Verdict:
    """Run the demo with the live view."""
    async with interruptible():
        with live:
            return await demo.run()


def summary(console: Console, demo: Demo, verdict: Verdict) -> None:
    """Print a human-readable summary."""
    report = demo.report
    console.print(
        f"{report.written:,} records written in {report.seconds:g} s "
        f"({report.records_per_second:,.0f} records/s), {report.filtered:,} filtered, "
        f"{report.lost} lost, {report.duplicated} duplicated, {report.redelivered} redelivered; "
        f"{verdict.expected:,} rows compared with the file"
    )
    if report.leader_failover_seconds is not None:
        console.print(f"leader failover took {report.leader_failover_seconds:g} s")
    for kill in report.killed:
        console.print(
            f"killed {kill.process} (process {kill.pid}) at {kill.at_seconds:g} s, after "
            f"{kill.written_before:,} records"
        )
    console.print(f"database: {report.database}")


@click.command(help=__doc__.split("\n\n")[1] if __doc__ else None)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object on the last line.")
@click.option("--no-faults", is_flag=True, help="Do not kill any process.")
@click.option(
    "--months", type=click.IntRange(1, 12), default=12, show_default=True, help="Months to read."
)
@click.option(
    "--out",
    type=click.Path(file_okay=False, path_type=Path),
    help="Directory for the database and logs. An earlier run there is replaced.",
)
@click.option(
    "--archive",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help=f"Path of {ARCHIVE_NAME}. By default, pip downloads it once.",
)
def main(
    as_json: bool, no_faults: bool, months: int, out: Path | None, archive: Path | None
) -> None:
    console = Console(stderr=as_json)
    directory = out or Path(tempfile.mkdtemp(prefix="conveyor-demo-"))
    for leftover in (*directory.glob("router-*"), *directory.glob("*-sidecar"), directory / "logs"):
        shutil.rmtree(leftover, ignore_errors=True)
    for leftover in directory.glob("warehouse.sqlite*"):
        leftover.unlink()
    directory.mkdir(parents=True, exist_ok=True)
    demo = Demo(archive or download(), directory.resolve(), months=months, faults=not no_faults)
    live = Live(demo.scene, console=console, refresh_per_second=4, transient=as_json)
    try:
        verdict = asyncio.run(drive(demo, live))
    except* (asyncio.CancelledError, KeyboardInterrupt):
        console.print("interrupted; all processes have stopped")
        sys.exit(130)
    except* (RuntimeError, ValueError, OSError, ControlError) as group:
        for error in flat(group):
            console.print(f"[red]{error}")
        console.print(f"all processes have stopped; the logs are in {demo.directory / 'logs'}")
        sys.exit(1)
    report = demo.report
    report.written, report.lost = verdict.written, verdict.lost
    report.duplicated = verdict.duplicated
    report.records_per_second = round(report.records_read / report.seconds, 1)
    problems = problems_of(demo, verdict)
    summary(console, demo, verdict)
    for problem in problems:
        console.print(f"[red]{problem}")
    if as_json:
        print(json.dumps(asdict(report)))
    sys.exit(1 if problems else 0)


if __name__ == "__main__":
    main()
