"""Run one crash case: a new pipeline, one fault at one step, and a final count.

Two readers (a source with its sidecar) and two writers (a sink with its sidecar) offer the same
services, and the pipeline uses one of each. The active process gets the fault, and the standby
takes over if the lease expires. A killed router is restarted. Exactly-once cases also have two
middles (a transform with its sidecar) that share one state. A power failure affects both pods of a
stage, and both are restarted.

A case passes if:

- No record is lost or invented.
- Every duplicated record was in flight at the fault (read, but its position not committed), or was
  read before the standby took over from a paused process.
- New records arrive within `RECOVERY_SECONDS_MAX` after the fault is detectable: at once for a
  broken connection, and after the lease for a silent process.
- In exactly-once cases, nothing is duplicated, the state counts each record once, and
  `concurrent_reader` sees no row that is later rolled back.

In a case with dead letters, these conditions are checked after the redrive.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any, NamedTuple

from conveyor_cli.processes import free_ports
from conveyor_grpc.errors import ControlError
from conveyor_raft.testing.crash.power_cuts import Mounted, file_system, obstacle
from harness.crash import brokers
from harness.crash.account import (
    LAKE,
    OBJECTS,
    PARTITIONS,
    POSTGRESQL,
    TABLE,
    TOPIC,
    Account,
    counted,
    make_postgresql_table,
    make_table,
    missing_ranks,
)
from harness.crash.bugs import FIXED, count_dead_letters, run_with_bugs
from harness.crash.concurrent_reader import ConcurrentReader
from harness.crash.failpoints import Failpoint, Harmed
from harness.crash.flaws import FLAWS, run_with
from harness.crash.matrix import Case
from harness.crash.roles import (
    SEEN,
    open_database,
    run_file_sink,
    run_lake_sink,
    run_object_sink,
    run_postgresql_sink,
    run_sidecar,
    run_sink,
    run_source,
    run_table_sink,
    run_topic_sink,
    run_transform,
    run_two_phase_sink,
)
from harness.crash.table_roles import run_cut_source, run_packing_transform, run_unpacking_sink
from harness.deployment import Deployment
from harness.forking import ForkedProcess, preload
from harness.servers.kafka import KafkaCluster
from harness.servers.kafka_clients import make_topic
from harness.servers.postgresql import make_database

COUNT = 10_000
"""Records in each partition."""
PAUSE_SECONDS = 0.02
"""The source's pause after each hundred records of a partition."""
LEASE_SECONDS = 3.0
SILENCE_SECONDS = LEASE_SECONDS + 1.5
"""How long a process stays paused."""
RECOVERY_SECONDS_MAX = 15.0
CASE_SECONDS_MAX = 60.0
KAFKA_SLOWNESS = 3
"""Multiplies both limits where a cold JVM shares the cores with the case."""
CALL_TIMEOUT = "3s"
"""The timeout of stages whose responses are lost. Nothing else detects the loss."""
LOOK_SECONDS = 0.15
"""The concurrent reader's pause between polls."""
_PODS = {"source": "reader", "transform": "middle", "sink": "writer"}

preload("harness.crash.roles")


class Servers(NamedTuple):
    """The servers that all cases share. An unneeded or unavailable server is None."""

    kafka: KafkaCluster | None = None
    postgresql: str | None = None


@dataclass
class Outcome:
    """The result of a case. `problem` is empty if it passed, and `skipped` if it ran."""

    case: str
    problem: str = ""
    skipped: str = ""
    lost: int = 0
    duplicates: int = 0
    phantoms: int = 0
    taken_back: int = 0
    looks: int = 0
    redriven: int = 0
    open_records: int = 0
    recovery_seconds: float = 0.0
    seconds: float = 0.0


@dataclass
class Course:
    """Observations of a running case.

    Attributes:
        committed: Each partition's position before the fault.
        harmed: The fault, once it has happened.
        read_to: How far the source had been read at the fault.
        recovery_seconds: The time from the fault until a record arrived that had not been read yet.
        is_back: Whether the disk has been remounted after a power failure.
        outage_seconds: How long the only Kafka broker took to restart.
    """

    committed: dict[str, int] = field(default_factory=dict)
    harmed: Harmed | None = None
    read_to: dict[str, int] = field(default_factory=dict)
    recovery_seconds: float = 0.0
    is_back: bool = False
    outage_seconds: float = 0.0


class CaseRun:
    """Runs one case on the shared cluster of routers.

    Args:
        deployment: The routers.
        case: The case.
        folder: The directory for the counts and the processes' data.
        armed: The file from which routers read their failpoint.
        servers: The servers that sinks write to.
    """

    def __init__(
        self, deployment: Deployment, case: Case, folder: Path, armed: Path, servers: Servers
    ) -> None:
        self._deployment = deployment
        self._servers = servers
        self._case = case
        self._folder = folder
        self._armed = armed
        self._account = Account(folder, COUNT)
        self._failpoint = Failpoint(
            case.step.name, case.moment, case.harm, case.step.hit, folder / "harmed"
        )
        self._slowness = KAFKA_SLOWNESS if case.target == "topic" else 1
        self._course = Course()
        self._reader = ConcurrentReader(COUNT)
        self._looking = asyncio.Lock()
        self._target = folder
        self._state: Path | str = folder / "state.sqlite"
        self._pods: dict[str, list[ForkedProcess]] = {kind: [] for kind in _PODS}
        """The processes, by the kind of their service."""

    async def run(self) -> Outcome:
        """Run the case and return its outcome."""
        began = time.monotonic()
        self._folder.mkdir(parents=True)
        outcome = Outcome(self._case.name)
        with contextlib.ExitStack() as stack:
            if self._case.harm == "power":
                try:
                    outcome.skipped = obstacle()
                    if not outcome.skipped:
                        self._use(stack.enter_context(file_system(self._folder)))
                except (OSError, subprocess.CalledProcessError) as error:
                    outcome.skipped = f"no file system can be mounted: {error}"
            if not outcome.skipped:
                with self._router_armed():
                    await self._live(outcome)
                await asyncio.to_thread(self._judge, outcome)
                if self._case.broker and (harmed := self._failpoint.harmed()):
                    await asyncio.to_thread(self._restore_cluster, harmed)
        outcome.seconds = round(time.monotonic() - began, 1)
        return outcome

    @property
    def _kafka(self) -> KafkaCluster:
        assert self._servers.kafka is not None
        return self._servers.kafka

    def _restore_cluster(self, harmed: Harmed) -> None:
        """Restart the broker that was killed, unless that is done, and let it catch up."""
        for node, broker in self._kafka.brokers.items():
            if broker.pid == harmed.broker:
                self._kafka.kill(node)
                self._kafka.restart(node)
        self._kafka.wait_until_replicated()

    def _use(self, disk: Mounted) -> None:
        """Put the actor's data on its own disk, so that the other data survives as evidence."""
        self._failpoint.disk = disk
        if self._case.step.actor == "transform":
            self._state = disk.path / "state.sqlite"
        else:
            self._target = disk.path
            self._account = Account(self._folder, COUNT, disk.path)

    async def _live(self, outcome: Outcome) -> None:
        seconds = CASE_SECONDS_MAX * self._slowness
        try:
            self._start()
            async with asyncio.timeout(seconds), asyncio.TaskGroup() as group:
                watching = group.create_task(self._see_harm())
                reading = group.create_task(self._read_all_the_while())
                await self._apply()
                await self._see_end()
                if self._failpoint.harmed() is not None:
                    await watching
                if self._case.has_dead_letters:
                    await self._redrive(outcome)
                watching.cancel()
                async with self._looking:
                    reading.cancel()
        except TimeoutError:
            outcome.problem = f"did not complete within {seconds:g} s"
        finally:
            processes = [one for pods in self._pods.values() for one in pods]
            for process in processes:
                process.terminate()
            await asyncio.gather(*(asyncio.to_thread(each.join, 10.0) for each in processes))

    def _manifest(self) -> str:
        name = self._case.name
        timeout = f", timeout: {CALL_TIMEOUT}" if self._case.harm == "lose" else ""
        middle = f"- {{id: count, transform: by-{name}, parallelism: 1{timeout}}}"
        edges = "edges: [{from: in, to: count, order: key}, {from: count, to: out}]"
        return f"""
apiVersion: conveyor/v1
kind: Pipeline
metadata: {{name: {name}}}
spec:
  delivery: {"exactly-once" if self._case.exactly_once else "at-least-once"}
  stages:
  - {{id: in, source: from-{name}, parallelism: 1}}
  {middle if self._case.exactly_once else ""}
  - {{id: out, sink: to-{name}, parallelism: 1{timeout}}}
  {edges if self._case.cuts == "buckets" else ""}
"""

    def _sink(self, number: int) -> tuple[Callable[..., None], tuple[Any, ...]]:
        name = f"to-{self._case.name}"
        in_a_folder = {
            "table": (run_unpacking_sink if self._case.cuts else run_table_sink, TABLE),
            "file": (run_file_sink, "files"),
            "lake": (run_lake_sink, LAKE),
            "two-phase": (run_two_phase_sink, ""),
            "objects": (run_object_sink, OBJECTS),
        }
        if self._case.target in in_a_folder:
            run, place = in_a_folder[self._case.target]
            return run, (name, self._target / place)
        if self._case.target == "topic":
            pids = {node: broker.pid for node, broker in self._kafka.brokers.items()}
            victim = brokers.BrokerVictim(self._case.broker, pids) if self._case.broker else None
            return run_topic_sink, (name, self._kafka.servers, victim)
        if self._case.target == "postgresql":
            return run_postgresql_sink, (name, (self._target / POSTGRESQL).read_text())
        return run_sink, (name, self._folder / f"sink-{number}", COUNT)

    def _start(self) -> None:
        name = self._case.name
        if self._case.target == "table":
            make_table(self._target)
        if self._case.target == "topic":
            make_topic(self._kafka.servers, f"to-{name}")
            (self._target / TOPIC).write_text(f"{self._kafka.servers} to-{name}")
        if self._case.target == "postgresql":
            assert self._servers.postgresql is not None
            self._state = make_database(self._servers.postgresql, name)
            make_postgresql_table(self._target, self._state)
        for number in (1, 2):
            source = (f"from-{name}", self._folder / f"source-{number}", COUNT, PAUSE_SECONDS)
            self._pod("source", number, run_cut_source if self._case.cuts else run_source, source)
            if self._case.cuts:
                self._pod("transform", number, run_packing_transform, (f"by-{name}",))
            elif self._case.exactly_once:
                self._pod("transform", number, run_transform, (f"by-{name}", self._state))
            self._pod("sink", number, *self._sink(number))

    def _pod(
        self, kind: str, number: int, target: Callable[..., None], arguments: tuple[Any, ...]
    ) -> None:
        """Start a service and the sidecar beside it."""
        cluster, case = self._deployment.cluster, self._case
        name = f"{case.name}-{_PODS[kind]}-{number}"
        if case.flaw and FLAWS[case.flaw][0] == kind:
            target, arguments = run_with, (case.flaw, target, *arguments)
        if case.has_dead_letters and kind != "source":
            target, arguments = run_with_bugs, (target, *arguments)
        port, sidecar_port = free_ports(2)
        service = ForkedProcess(
            f"{name}-service",
            (),
            cluster.directory / "logs" / f"{name}-service.log",
            {"PORT": str(port)},
            target=target,
            arguments=(*arguments, self._failpoint),
        )
        service.start()
        self._pods[kind].append(service)
        failpoint = self._failpoint
        # The sidecar observes these steps, but the fault hits the service.
        if case.step.name in ("give", "answer"):
            failpoint = replace(failpoint, victim=service.pid, victim_port=port)
        described = cluster.add_sidecar(name, sidecar_port, [port])
        target, arguments = run_sidecar, (failpoint, kind == "transform")
        if case.flaw and FLAWS[case.flaw][0] == _PODS[kind]:
            target, arguments = run_with, (case.flaw, target, *arguments)
        sidecar = ForkedProcess(
            name,
            (),
            described.log,
            described.environment,
            target=target,
            arguments=arguments,
        )
        del cluster.processes[name]
        sidecar.start()
        self._pods[kind].append(sidecar)

    async def _read_all_the_while(self) -> None:
        seen = self._failpoint.mark.with_name(SEEN)
        waits = bool(self._case.broker)  # a new leader's high watermark can lag at first
        while self._case.exactly_once:
            began = time.monotonic()
            async with self._looking:
                try:
                    rows = await asyncio.to_thread(self._account.rows, wait=waits)
                except Exception as error:
                    if self._case.broker and isinstance(error, TimeoutError):
                        continue  # the broker is still down; the case has its own timeout
                    if self._has_power():
                        raise
                if self._has_power():
                    self._reader.see(rows)
            if self._reader.midway:
                seen.touch()
            await asyncio.sleep(LOOK_SECONDS + time.monotonic() - began)
        seen.touch()

    def _has_power(self) -> bool:
        return self._case.harm != "power" or self._course.is_back or not self._failpoint.harmed()

    async def _apply(self) -> None:
        """Apply the pipeline, retrying until it is accepted.

        The previous case may have killed the leader, and exactly-once delivery requires the
        services to be registered first.
        """
        taken = False
        while not taken:
            with contextlib.suppress(ControlError):
                taken = await self._deployment.apply_documents(self._manifest())
            if not taken:
                await asyncio.sleep(0.1)

    async def _see_end(self) -> None:
        """Track the positions committed before the fault, until the pipeline completes."""
        name = self._case.name
        while await self._deployment.phase(name) != "Completed":
            if self._course.harmed is None:
                with contextlib.suppress(ControlError):
                    found = await self._deployment.checkpoints.get_positions(f"default/{name}")
                    if self._failpoint.harmed() is None:
                        self._course.committed = {each.partition: each.ordinal for each in found}
            await asyncio.sleep(0.05)

    async def _redrive(self, outcome: Outcome) -> None:
        """Fix the bugs, and redrive until no sidecar has a dead letter."""
        name = self._case.name
        self._failpoint.mark.with_name(FIXED).touch()
        sidecars = [one for pods in self._pods.values() for one in pods[1::2]]
        for sidecar in sidecars:
            if not sidecar.running:  # It has dead letters on its disk.
                sidecar.start()
        folders = [Path(one.environment["CONVEYOR_DATA_DIR"]) for one in sidecars]
        outcome.redriven = sum(map(count_dead_letters, folders))
        while any(map(count_dead_letters, folders)):
            await self._deployment.conveyor("dlq", "redrive", name, expect=None)
        if not outcome.redriven:
            outcome.problem = "no record was dead-lettered"

    async def _see_harm(self) -> None:
        """Wait for the fault, undo it where possible, and wait for new records."""
        course = self._course
        while (harmed := self._failpoint.harmed()) is None:
            await asyncio.sleep(0.01)
        course.read_to = self._account.read_to()
        course.harmed = harmed
        async with asyncio.TaskGroup() as group:
            group.create_task(self._take_back(harmed))
            while not self._account.wrote_beyond(course.read_to, self._reader.counters):
                await asyncio.sleep(0.05)
            course.recovery_seconds = time.monotonic() - harmed.at_seconds
            # The paused process may have received more records, which it writes later.
            if self._case.harm == "pause":
                course.read_to = self._account.read_to()

    async def _take_back(self, harmed: Harmed) -> None:
        """Resume a paused process after its lease, and restart processes without a standby."""
        if self._failpoint.disk is not None:
            pods = self._pods[self._case.step.actor]
            for process in pods:
                process.kill()
            async with self._looking:
                await asyncio.to_thread(self._failpoint.disk.mount_again)
                self._course.is_back = True
            for process in pods:
                process.start()
        if self._case.broker == "only":
            await asyncio.to_thread(self._restore_cluster, harmed)
            self._course.outage_seconds = time.monotonic() - harmed.at_seconds
        if self._case.harm == "pause":
            await asyncio.sleep(harmed.at_seconds + SILENCE_SECONDS - time.monotonic())
            os.kill(harmed.pid, signal.SIGCONT)
        for router in self._deployment.routers:
            if self._case.harm == "kill" and router.pid == harmed.pid:
                await asyncio.to_thread(router.join, 5.0)
                router.start()

    @contextlib.contextmanager
    def _router_armed(self) -> Iterator[None]:
        if self._case.step.actor != "router":
            yield
            return
        data = {**asdict(self._failpoint), "mark": str(self._failpoint.mark)}
        self._armed.write_text(json.dumps(data))
        try:
            yield
        finally:
            self._armed.unlink()

    def _judge(self, outcome: Outcome) -> None:
        course, balance = self._course, self._account.balance()
        outcome.lost, outcome.phantoms = balance.lost, balance.phantoms
        outcome.duplicates = len(balance.duplicates)
        broken = self._broken_promise(outcome) if self._case.exactly_once else ""
        if course.harmed is None:
            outcome.problem = outcome.problem or "the step was never reached: no fault was injected"
            return
        outcome.open_records = sum(course.read_to.values()) - sum(course.committed.values())
        outcome.recovery_seconds = round(course.recovery_seconds, 1)
        is_known_at_once = self._case.harm in ("cut", "twice")
        late = RECOVERY_SECONDS_MAX * self._slowness + (0.0 if is_known_at_once else LEASE_SECONDS)
        if self._case.broker:
            late = brokers.RECOVERY_SECONDS_MAX + course.outage_seconds
        strange = [
            f"{partition} {number}"
            for partition, number in balance.duplicates
            if self._case.exactly_once
            or not course.committed.get(partition, 0) <= number < course.read_to[partition]
        ]
        if outcome.problem:
            return
        if balance.lost or balance.phantoms:
            outcome.problem = f"{balance.lost} records lost, {balance.phantoms} invented"
        elif strange:
            excuse = "" if self._case.exactly_once else " and were not in flight"
            outcome.problem = f"{len(strange)} records were duplicated{excuse}: {strange[0]} …"
        elif broken:
            outcome.problem = broken
        elif outcome.recovery_seconds > late:
            outcome.problem = f"new records came only after {outcome.recovery_seconds} s"

    def _broken_promise(self, outcome: Outcome) -> str:
        """Return the exactly-once violation that the state or the reader shows, if any."""
        rows, reader = self._account.rows(), self._reader
        reader.see(rows)
        outcome.taken_back, outcome.looks = len(reader.gone), reader.midway
        if missing := missing_ranks(rows, COUNT):
            return f"the state has miscounted: no row has {missing} of its numbers"
        state = None if self._case.cuts else counted(open_database(self._state))
        if state not in (None, dict.fromkeys(PARTITIONS, COUNT)):
            return f"the state has miscounted: {state}"
        if self._case.target == "file":  # Readers of files can see uncommitted rows.
            return ""
        if reader.gone:
            return f"the reader has seen {len(reader.gone)} rows that were rolled back"
        return f"the reader has seen {reader.twice} records twice" if reader.twice else ""
