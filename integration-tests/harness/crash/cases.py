"""One case of the crash matrix: a fresh pipeline, one harm at one step, and the account after it.

Two readers (a source with its sidecar) and two writers (a sink with its sidecar) offer the same
services; the pipeline wants one of each. Whoever is at work when the failpoint is reached suffers,
and the other takes over if the lease ends meanwhile. A router that was killed is started again.

Each harm comes to a pipeline that delivers at least once, and to some that do so exactly once.
A case is good if no record is lost or invented, if whatever was written twice was open at the
moment of the harm (read, and its position not committed) or read before another took over from a
paused process, which may have it and go on, and if records that had not been read at the harm
arrive within `RECOVERY_SECONDS_MAX` after it can be known: at once for broken connections, after
the lease for a process that is silent.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import time
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any, NamedTuple

from conveyor_cli.processes import free_ports
from conveyor_grpc.errors import ControlError
from harness.crash.account import (
    LAKE,
    POSTGRESQL,
    TABLE,
    TOPIC,
    Account,
    make_postgresql_table,
    make_table,
)
from harness.crash.failpoints import HARMS, MOMENTS, Failpoint, Harmed
from harness.crash.processes import ForkedProcess
from harness.crash.roles import (
    run_file_sink,
    run_lake_sink,
    run_postgresql_sink,
    run_sidecar,
    run_sink,
    run_source,
    run_table_sink,
    run_topic_sink,
    run_two_phase_sink,
)
from harness.crash.steps import STEPS, Step
from harness.deployment import Deployment
from harness.kafka import make_topic
from harness.postgresql import make_database

COUNT = 10_000
"""Records in each partition."""
PAUSE_SECONDS = 0.02
"""Rest of the source after a hundred records of a partition."""
LEASE_SECONDS = 3.0
SILENCE_SECONDS = LEASE_SECONDS + 1.5
"""How long a paused process stands still."""
RECOVERY_SECONDS_MAX = 15.0
CASE_SECONDS_MAX = 60.0


class Servers(NamedTuple):
    """How to reach what all cases share."""

    kafka: str
    postgresql: str


class Case(NamedTuple):
    """A harm before or after a step of a pipeline into one of `TARGETS`."""

    step: Step
    moment: str
    harm: str
    target: str

    @property
    def name(self) -> str:
        """What it is called on the command line, and its pipeline."""
        into = f"-{self.target}" if self.exactly_once else ""
        return f"{self.step.name}-{self.moment}-{self.harm}{into}"

    @property
    def exactly_once(self) -> bool:
        """What the pipeline promises; else at least once."""
        return self.target != "counters"


TARGETS = ("counters", "table", "postgresql", "file", "lake", "topic", "two-phase")
CASES = [
    Case(step, moment, harm, target)
    for target in TARGETS
    for step in STEPS
    for moment in MOMENTS
    for harm in HARMS
]
QUICK = [
    Case(
        STEPS[place % len(STEPS)],
        MOMENTS[(place + place // 6) % len(MOMENTS)],
        HARMS[place % len(HARMS)],
        TARGETS[place // len(HARMS) % len(TARGETS)],
    )
    for place in range(len(HARMS) * len(TARGETS))
]
"""Every step, and every harm to every target."""


@dataclass
class Outcome:
    """What came of a case; `problem` is empty if it is good."""

    case: str
    problem: str = ""
    lost: int = 0
    duplicates: int = 0
    phantoms: int = 0
    open_records: int = 0
    recovery_seconds: float = 0.0
    seconds: float = 0.0


@dataclass
class Course:
    """A case under way, as it is seen from outside.

    Attributes:
        committed: Positions before the harm, by partition.
        harmed: The harm, when it has happened.
        read_to: How far the source had been read by then.
        recovery_seconds: How long after it a record arrived that had not been read by then.
    """

    committed: dict[str, int] = field(default_factory=dict)
    harmed: Harmed | None = None
    read_to: dict[str, int] = field(default_factory=dict)
    recovery_seconds: float = 0.0


class CaseRun:
    """Runs one case on a cluster of routers that others have used and will use.

    Args:
        deployment: The routers.
        case: Which case.
        folder: For the account and the processes' data.
        armed: The file in which routers find their failpoint.
        servers: Where sinks write that need a server.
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
        self._course = Course()

    async def run(self) -> Outcome:
        """Run it to its end."""
        began = time.monotonic()
        self._folder.mkdir(parents=True)
        outcome = Outcome(self._case.name)
        with self._router_armed():
            processes = self._start()
            watching = asyncio.create_task(self._see_harm())
            try:
                async with asyncio.timeout(CASE_SECONDS_MAX):
                    await self._apply()
                    await self._see_end()
                    if self._failpoint.harmed() is not None:
                        await watching
            except TimeoutError:
                outcome.problem = f"not at its end after {CASE_SECONDS_MAX:g} s"
            finally:
                watching.cancel()
                await self._stop(processes)
        self._judge(outcome)
        outcome.seconds = round(time.monotonic() - began, 1)
        return outcome

    def _manifest(self) -> str:
        name = self._case.name
        return f"""
apiVersion: conveyor/v1
kind: Pipeline
metadata: {{name: {name}}}
spec:
  delivery: {"exactly-once" if self._case.exactly_once else "at-least-once"}
  stages:
  - {{id: in, source: from-{name}, parallelism: 1}}
  - {{id: out, sink: to-{name}, parallelism: 1}}
"""

    def _sink(self, number: int) -> tuple[Callable[..., None], tuple[Any, ...]]:
        name = f"to-{self._case.name}"
        if self._case.target == "table":
            return run_table_sink, (name, self._folder / TABLE)
        if self._case.target == "file":
            return run_file_sink, (name, self._folder / "files")
        if self._case.target == "lake":
            return run_lake_sink, (name, self._folder / LAKE)
        if self._case.target == "topic":
            return run_topic_sink, (name, self._servers.kafka)
        if self._case.target == "two-phase":
            return run_two_phase_sink, (name, self._folder)
        if self._case.target == "postgresql":
            return run_postgresql_sink, (name, (self._folder / POSTGRESQL).read_text())
        return run_sink, (name, self._folder / f"sink-{number}", COUNT)

    def _start(self) -> list[ForkedProcess]:
        name = self._case.name
        if self._case.target == "table":
            make_table(self._folder)
        if self._case.target == "topic":
            make_topic(self._servers.kafka, f"to-{name}")
            (self._folder / TOPIC).write_text(f"{self._servers.kafka} to-{name}")
        if self._case.target == "postgresql":
            database = make_database(self._servers.postgresql, name)
            make_postgresql_table(self._folder, database)
        started: list[ForkedProcess] = []
        for number in (1, 2):
            source = (f"from-{name}", self._folder / f"source-{number}", COUNT, PAUSE_SECONDS)
            started += self._pod(f"{name}-reader-{number}", run_source, source)
            started += self._pod(f"{name}-writer-{number}", *self._sink(number))
        return started

    def _pod(
        self, name: str, target: Callable[..., None], arguments: tuple[Any, ...]
    ) -> list[ForkedProcess]:
        """Start a service and the sidecar beside it."""
        cluster = self._deployment.cluster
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
        failpoint = self._failpoint
        if self._case.step.name == "answer":  # the sidecar sees it, the service suffers
            failpoint = replace(failpoint, victim=service.pid, victim_port=port)
        described = cluster.add_sidecar(name, sidecar_port, [port])
        sidecar = ForkedProcess(
            name,
            (),
            described.log,
            described.environment,
            target=run_sidecar,
            arguments=(failpoint,),
        )
        del cluster.processes[name]
        sidecar.start()
        return [service, sidecar]

    async def _stop(self, processes: list[ForkedProcess]) -> None:
        for process in processes:
            process.terminate()
        await asyncio.gather(*(asyncio.to_thread(each.join, 10.0) for each in processes))

    async def _apply(self) -> None:
        """Apply the pipeline as soon as a leader takes it: the last case may have harmed one, and
        exactly-once wants to know the services first.
        """
        taken = False
        while not taken:
            with contextlib.suppress(ControlError):
                taken = await self._deployment.apply_documents(self._manifest())
            if not taken:
                await asyncio.sleep(0.1)

    async def _see_end(self) -> None:
        """Note what is committed before the harm, and wait until the pipeline is completed."""
        name = self._case.name
        while await self._deployment.phase(name) != "Completed":
            if self._course.harmed is None:
                with contextlib.suppress(ControlError):
                    found = await self._deployment.checkpoints.get_positions(f"default/{name}")
                    if self._failpoint.harmed() is None:
                        self._course.committed = {each.partition: each.ordinal for each in found}
            await asyncio.sleep(0.05)

    async def _see_harm(self) -> None:
        """Wait for the harm, take back what can be, and see new records arrive."""
        course = self._course
        while (harmed := self._failpoint.harmed()) is None:
            await asyncio.sleep(0.01)
        course.read_to = self._account.read_to()
        course.harmed = harmed
        async with asyncio.TaskGroup() as group:
            group.create_task(self._take_back(harmed))
            while not self._account.wrote_beyond(course.read_to):
                await asyncio.sleep(0.05)
            course.recovery_seconds = time.monotonic() - harmed.at_seconds
            if self._case.harm == "pause":  # until now it could be sent more, and writes it later
                course.read_to = self._account.read_to()

    async def _take_back(self, harmed: Harmed) -> None:
        """Let a paused process go on after its lease; start a router that was killed again."""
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
        if course.harmed is None:
            outcome.problem = outcome.problem or "the step was never reached: nothing was harmed"
            return
        outcome.open_records = sum(course.read_to.values()) - sum(course.committed.values())
        outcome.recovery_seconds = round(course.recovery_seconds, 1)
        late = RECOVERY_SECONDS_MAX + (0.0 if self._case.harm == "cut" else LEASE_SECONDS)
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
            excuse = "" if self._case.exactly_once else " and were not open"
            outcome.problem = f"{len(strange)} records came twice{excuse}: {strange[0]} …"
        elif outcome.recovery_seconds > late:
            outcome.problem = f"new records came only after {outcome.recovery_seconds} s"
