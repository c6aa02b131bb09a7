"""One `conveyor run`: supervise a project's processes until its pipelines have completed."""

from __future__ import annotations

import asyncio
import math
import time
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass
from enum import IntEnum
from pathlib import Path
from typing import NamedTuple

from conveyor_cli.dev.local_session import VIEW_S, LocalSession, Ports, Setup
from conveyor_cli.dev.progress import Progress
from conveyor_cli.dev.project import near
from conveyor_cli.dev.reopening import (
    finished_partitions,
    has_completed,
    plan_reopening,
    reopen,
    services_by_stage,
)
from conveyor_cli.dev.screen import Screen
from conveyor_cli.errors import CommandFailed, ExitCode
from conveyor_cli.manifests import connectors_in, load_checked
from conveyor_cli.processes import LocalProcess, exit_text, wait_until
from conveyor_grpc.errors import ControlError
from conveyor_grpc.wire.admin_pb2 import PipelineStatusResponse
from conveyor_operations.dead_letters.data import groups
from conveyor_operations.dead_letters.requests import list_groups, require_responses
from conveyor_operations.dead_letters.sidecars import Wanted
from conveyor_operations.errors import OperationError
from conveyor_operations.identity import sidecar_channel
from conveyor_operations.pipelines.pausing import enable
from conveyor_registry.core.changed_ways import keeps_ways
from conveyor_registry.model import Pipeline
from conveyor_sdk.process.backoff import Backoff
from conveyor_sdk.wire.info_pb2 import ServiceDescription

START_S = 120.0
"""The least time that the processes have to start, however short the stall timeout is."""
ASK_S = 10.0


class RunStatus(IntEnum):
    """The exit codes that only `conveyor run` has."""

    DEAD_LETTERS = 7
    STALLED = 8
    ALREADY_RUNNING = 75
    TIMED_OUT = 124


class Outcome(NamedTuple):
    """The exit code of a run, and the reason for it."""

    code: int
    message: str


@dataclass(frozen=True, slots=True)
class RunOptions:
    """The options of `conveyor run` that decide when and how it ends."""

    timeout: float | None
    stall_timeout: float
    keep_running: bool
    allow_dead_letters: bool
    replay: bool


class RunSession(LocalSession):
    """Runs a project as it is at the start, and restarts the processes that exit.

    Raises:
        ConfigError: A manifest is invalid.
        CommandFailed: The project has no pipeline to run.
    """

    drain_s = 25
    log_format = "json"

    def __init__(self, setup: Setup, screen: Screen, port: Ports, options: RunOptions) -> None:
        super().__init__(setup, screen, port)
        self._options = options
        self._documents = load_checked(map(near, setup.project.manifests))
        enabled = [one.id for one in self._documents.pipelines if one.spec.enabled]
        if not enabled and not options.keep_running:
            hint = "add a manifest; `conveyor dev` suggests one"
            raise CommandFailed("the project has no enabled pipeline", ExitCode.NOT_FOUND, hint)
        self._progress = {one: Progress(options.stall_timeout) for one in enabled}
        self._earlier: dict[str, PipelineStatusResponse] = {}
        """How the previous run left each pipeline that has yet to be reopened."""
        self._backoffs: dict[str, Backoff] = defaultdict(lambda: Backoff(0.5, 30, stable_s=60))
        self._restarts: dict[str, float] = {}
        self._has_started = False
        self._outcome: Outcome | None = None

    @property
    def outcome(self) -> Outcome:
        """The result of a session that has stopped."""
        if self._outcome is not None:
            return self._outcome
        left = [name for name, one in self._progress.items() if not (one.is_done or one.is_stream)]
        if not left or self._options.keep_running:
            return Outcome(0, "stopped on request")
        text = f"interrupted before {', '.join(left)} completed; the next run resumes"
        return Outcome(128 + (self.signal or 0), text)

    def _end(self, code: int, message: str) -> None:
        self._outcome = self._outcome or Outcome(code, message)
        self._stopping.set()

    async def _work(self) -> None:
        if (limit := self._options.timeout) is not None:
            text = f"timed out after {limit:g} s; the next run resumes"
            timer = asyncio.get_running_loop().call_later
            timer(limit, self._end, RunStatus.TIMED_OUT, text)
        start_s = max(START_S, self._options.stall_timeout)
        async with asyncio.TaskGroup() as self._tasks:
            try:
                async with asyncio.timeout(start_s):
                    await self._start()
            except TimeoutError:
                text = f"the project did not start in {start_s:g} s; increase --stall-timeout"
                self._end(RunStatus.STALLED, text)
            except (ControlError, OperationError) as error:
                self._end(ExitCode.UNAVAILABLE, error.message)
            self._has_started = True
            while not self._stopping.is_set():
                await self._follow_pipelines()
                await asyncio.sleep(VIEW_S)

    async def _start(self) -> None:
        project = self._setup.project
        self._report_ignored(project)
        self._router.start()
        self._screen.say("router", f"started at {self._addresses.router}")
        if named := connectors_in(self._documents):
            self._host = self._define_host()
            self._host.process.inherits_output = True
            if not self._host.report_missing_drivers(named):
                await self._host.follow_policy()
            if not self._host.process.running:
                return self._end(ExitCode.REFUSED, "the connector host cannot start")
        self._guard_processes()
        if not all(await asyncio.gather(*map(self._load, project.programs))):
            return self._end(ExitCode.REFUSED, "the project's services cannot be loaded")
        await self._wait_for_router()
        if stored := await self._statuses():
            self._earlier = {one.pipeline: one for one in stored if finished_partitions(one)}
            if self._options.replay:
                self._manifests.paused = await self._restarted_by_apply()
            # Otherwise the stored versions would process records until the manifests are applied.
            await self._manifests.apply_early(project.manifests)
            await self._pause_outdated()
        self._sidecar.start()
        self._guard_processes()
        await wait_until(self._services_are_known, "the services", timeout_seconds=math.inf)
        if not await self._manifests.apply(project.manifests, retries=False):
            return self._end(ExitCode.UNAVAILABLE, "the manifests could not be applied")
        if rejected := ", ".join(str(near(Path(one))) for one in self._manifests.rejected):
            text = f"the router rejected {rejected}; fix it, or confirm it under `conveyor dev`"
            return self._end(ExitCode.REFUSED, text)
        return None

    async def _restarted_by_apply(self) -> set[str]:
        """Return the completed pipelines that would read new input before they are rewound."""
        stored = {one.digest for one in (await self._admin.list("Pipeline")).resources}
        changed = {one.id for one in self._documents.pipelines if one.digest not in stored}
        return changed & {name for name, one in self._earlier.items() if has_completed(one)}

    async def _pause_outdated(self) -> None:
        """Pause the pipelines whose new version is accepted only once their services run.

        This drains nothing, so it must not pass for the pause that a change of edges requires.
        """
        wanted = {one.id: one for one in self._documents.pipelines}
        for stored in (await self._admin.list("Pipeline")).resources:
            old = Pipeline.parse(stored.document)
            new = wanted.get(old.id, old)
            is_enabled = old.enabled or stored.pipeline.paused_for  # A checkpoint's pause expires.
            is_active = is_enabled and stored.pipeline.phase != "Completed"
            if is_active and new.canonical() != old.canonical() and keeps_ways(old, new):
                await enable(self._admin, old.namespace, old.name, enabled=False)

    async def _load(self, program: Path) -> bool:
        loaded = await self._services.renew(program)
        text = loaded.error or f"started: {loaded.names}"
        self._screen.say(self._services.name(program), text, "red" if loaded.error else "")
        return not loaded.error

    def _check_processes(self) -> None:
        for process in (self._router, self._sidecar, *([self._host.process] if self._host else ())):
            if process.exit_code is not None:
                self._restart_when_due(process)
        for program, code in self._services.ended():
            self._tasks.create_task(self._reload(program, exit_text(code)))

    def _restart_when_due(self, process: LocalProcess) -> None:
        name, code = process.name.removesuffix("-1"), process.exit_code or 0
        if not self._has_started and code > 0:  # A restart would not fix its settings or its data.
            self._say_output()
            raise self._failure(process)
        if name not in self._restarts:
            self._restarts[name] = time.monotonic() + self._delay(name, exit_text(code))
        elif time.monotonic() >= self._restarts[name]:
            del self._restarts[name]
            process.start()

    async def _reload(self, program: Path, cause: str) -> None:
        name = self._services.name(program)
        await asyncio.sleep(self._delay(name, cause))
        while not await self._load(program):
            delay = self._delay(name, "could not be loaded")
            await asyncio.sleep(delay)

    def _delay(self, name: str, cause: str) -> float:
        delay = self._backoffs[name].delay()
        self._screen.say(name, f"{cause}; restarting in {delay:g} s", "red")
        return delay

    async def _follow_pipelines(self) -> None:
        """Observe each pipeline once, and end the run if none has anything left to do."""
        known = {name for name, one in self._progress.items() if one.stall}
        try:
            statuses = {one.pipeline: one for one in await self._statuses()}
            registered = await self._registered()
            for name, progress in self._progress.items():
                if (status := statuses.get(name)) is None:
                    progress.fails("it was deleted", time.monotonic())
                elif name in self._earlier and (
                    status.summary.phase == "Completed" or name in self._manifests.paused
                ):
                    await self._reopen(statuses.pop(name), services_by_stage(status, registered))
                else:
                    services = services_by_stage(status, registered)
                    progress.observe(status, services, time.monotonic())
            self._screen.show(list(statuses.values()))
        except ControlError as error:
            for progress in self._progress.values():
                progress.fails("" if progress.is_stream else error.message, time.monotonic())
        stalls = {n: f"{n} is stalled: {p.stall}" for n, p in self._progress.items() if p.stall}
        is_over = all(one.is_done or one.stall for one in self._progress.values())
        if self._options.keep_running or not is_over:
            for name in stalls.keys() - known:
                self._screen.say("pipeline", stalls[name], "red")
        elif stalls:
            self._end(RunStatus.STALLED, "; ".join(stalls.values()))
        else:
            self._end(*await self._completion())

    async def _reopen(
        self, status: PipelineStatusResponse, services: Mapping[str, ServiceDescription]
    ) -> None:
        name, earlier = status.pipeline, self._earlier[status.pipeline]
        replay = self._options.replay
        if replay and not has_completed(earlier):
            text = "finished the interrupted run; repeat --replay to read all input again"
            self._screen.say("pipeline", f"{name}: {text}", "yellow")
            del self._earlier[name]
            return
        plan = plan_reopening(status, services, finished_partitions(earlier), replay=replay)
        if plan.waits_for or plan.error:
            self._progress[name].fails(plan.waits_for or plan.error, time.monotonic())
            self._progress[name].stall = plan.error or self._progress[name].stall
            return
        action = "reading all input again" if replay else "looking for input since the last run"
        self._screen.say("pipeline", f"{name}: {action}")
        for warning in plan.warnings:
            self._screen.say("pipeline", f"{name}: {warning}", "yellow")
        try:
            await reopen(self._admin, name, plan, replay=replay)
        except (ControlError, OperationError) as error:
            self._end(ExitCode.UNAVAILABLE, f"cannot restart {name}: {error.message}")
        del self._earlier[name]

    async def _completion(self) -> Outcome:
        """Ask the sidecar for dead letters, because the router's count lags by a heartbeat."""
        found = []
        for name in self._progress:
            try:
                answers = await list_groups(
                    self._admin, Wanted(name), sidecar_channel, timeout_s=ASK_S
                )
                require_responses(name, answers.away)
            except (ControlError, OperationError) as error:
                text = f"{name} completed, but its dead letters are unknown: {error.message}"
                return Outcome(ExitCode.UNKNOWN, text)
            if merged := groups(answers.given):
                letters = sum(one["letters"] for one in merged)
                found.append(f"{letters:,} in {name}, such as {merged[0]['reason']!r}")
        if not found:
            return Outcome(0, "all pipelines completed")
        return Outcome(
            0 if self._options.allow_dead_letters else RunStatus.DEAD_LETTERS,
            f"completed with dead letters: {'; '.join(found)}. To redrive or drop them, start "
            "`conveyor run --keep-running` and use `conveyor dlq`",
        )
