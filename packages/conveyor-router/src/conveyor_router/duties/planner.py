"""Runs the planner and proposes new assignments whenever the cluster changes.

`conveyor_registry.Replanner` makes the decisions incrementally, from the replicated state and
heartbeat data. This duty decides when to run it:

- immediately after a change to documents, services, sidecars or assignments;
- shortly after positions advance, because a finished partition may complete a pipeline;
- periodically, and more often during a drain, whose end is reported by heartbeats or a timeout.

A pipeline is planned in the trace that applied it, so one trace leads from the CLI to the
assignment.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from functools import partial

from opentelemetry import trace
from opentelemetry.trace import NonRecordingSpan

from conveyor_grpc.errors import RefusedError
from conveyor_raft.errors import CommandRejected
from conveyor_raft.router import RouterCommand, RouterState
from conveyor_registry import Observations, Replanner
from conveyor_registry.core.observations import DRAIN_MAX_MS
from conveyor_router.control_plane import ControlPlane
from conveyor_router.duties.rebalance_reports import rebalance_reports
from conveyor_router.sidecars.counters import SidecarReport

IDLE_S = 5.0
DRAINING_S = 0.1
"""The planning interval during a drain. Heartbeats report its progress, and are not in the log."""
PIPELINE_DRAIN_S = 0.01
"""The interval while a whole pipeline drains, as for a checkpoint, when it reads nothing."""
PIPELINE_DRAIN_SHARE = 0.1
"""The share of time that such planning may take. The interval grows up to `DRAINING_S`."""
POSITIONS_SHARE = 0.02
"""The share of time for plans that only follow positions, with a pause of at most the next
value.
"""
POSITIONS_PAUSE_S = 0.25
UNSETTLED_PAUSE_S = 1.0
SLICE_S = 0.003
"""How long to plan before yielding to the event loop. At least one pipeline is planned."""
PIPELINES_AT_ONCE = 128
"""The number of plans proposed concurrently, so that they share Raft messages and flushes."""
ROUNDS_MAX = 8
"""The limit on consecutive rounds. One is enough unless the state changes in the meantime."""

_log = logging.getLogger(__name__)
_tracer = trace.get_tracer("conveyor.router")


_Since = tuple[int, int]
"""The table revision that announced a drain, and the time in milliseconds when it did."""


class Planner:
    """The planner for one term of leadership. `finished` is set when a partition finishes."""

    def __init__(self, plane: ControlPlane, finished: asyncio.Event | None = None) -> None:
        self._plane = plane
        self._finished = finished or asyncio.Event()
        self._replanner = Replanner(apart=plane.options.credentials is not None)
        plane.policy_reporters["rebalance"] = partial(rebalance_reports, self._replanner)
        self._moving = False
        self._draining: dict[str, int] = {}
        """Draining pipelines, with the table revision that announced the drain."""
        self._leaving: dict[tuple[str, str], _Since] = {}
        """Draining sidecars, by ID and boot."""
        self._surplus: dict[tuple[str, str, int], _Since] = {}
        """Surplus instances, by pipeline, stage and index."""

    async def run(self) -> None:
        """Plan while this node is the leader."""
        feed = self._plane.feed
        while not feed.revision.closed:
            self._finished.clear()
            state = await self._plane.node.state()
            planned, tables = state.revision, state.table_revision
            began_s = time.perf_counter()
            if not await self.settle():
                await asyncio.sleep(UNSETTLED_PAUSE_S)
            idle_s = DRAINING_S if self._moving else IDLE_S
            took_s = time.perf_counter() - began_s
            if self._draining:
                idle_s = min(max(PIPELINE_DRAIN_S, took_s / PIPELINE_DRAIN_SHARE), DRAINING_S)
            if await feed.revision.wait_above(planned, idle_s):
                state = await self._plane.node.state()
                if state.table_revision == tables:
                    await self._pause(took_s, idle_s)

    async def _pause(self, took_s: float, idle_s: float) -> None:
        """Limit the plans that only follow positions, unless a pipeline may be waiting for one."""
        with suppress(TimeoutError):
            async with asyncio.timeout(min(took_s / POSITIONS_SHARE, POSITIONS_PAUSE_S, idle_s)):
                await asyncio.sleep(took_s)  # Even if partitions finish all the time.
                await self._finished.wait()

    async def settle(self) -> bool:
        """Plan and propose until no changes remain. Return False if that takes too many rounds."""
        for _ in range(ROUNDS_MAX):
            commands = await self._plan()
            if not commands:
                return True
            plans: defaultdict[str, list[RouterCommand]] = defaultdict(list)
            for command in commands:
                plans[next(_pipelines_of(command), "")].append(command)
            waiting = list(plans.items())
            for start in range(0, len(waiting), PIPELINES_AT_ONCE):
                some = waiting[start : start + PIPELINES_AT_ONCE]
                proposals = [self._propose_all(*plan) for plan in some]
                # Wait for all proposals before raising an error or starting the next round.
                for failure in await asyncio.gather(*proposals, return_exceptions=True):
                    if failure is not None:
                        raise failure
        _log.warning("the plan did not converge; retrying after a pause")
        return False

    async def _plan(self) -> list[RouterCommand]:
        """Return the commands to propose, yielding to the event loop between slices of work."""
        state = await self._plane.node.state()
        commands: list[RouterCommand] = []
        begun, now_ms = time.perf_counter(), self._plane.log_ms(state)
        for planned in self._replanner.steps(state, self._observe(state), now_ms):
            commands += planned
            if time.perf_counter() - begun < SLICE_S:
                continue
            await asyncio.sleep(0)
            if await self._plane.node.state() is not state:
                break  # A backup was restored. The next round replans everything.
            begun = time.perf_counter()
        self._moving = (
            bool(state.revoked_partitions)
            or bool(self._replanner.surplus)
            or any(state.count_on(one.sidecar_id) for one in state.draining_sidecars)
        )
        return commands

    async def _propose_all(self, pipeline_id: str, plan: list[RouterCommand]) -> None:
        """Propose a pipeline's plan, and stop at the first rejected command."""
        for command in plan:
            if not await self._propose(pipeline_id, command):
                return  # The remaining commands depend on the rejected one.

    async def _propose(self, pipeline_id: str, command: RouterCommand) -> bool:
        """Propose one command of a plan, and return whether it was accepted."""
        origin = self._plane.take_origin(pipeline_id)
        context = None if origin is None else trace.set_span_in_context(NonRecordingSpan(origin))
        with _tracer.start_as_current_span(
            "conveyor.router/plan", context=context, attributes={"conveyor.pipeline": pipeline_id}
        ):
            try:
                await self._plane.propose(command)
            except (CommandRejected, RefusedError) as refusal:
                _log.info("the plan for %s was rejected: %s", pipeline_id, refusal)
                return False
            _log.info("planned %s: %s", pipeline_id, describe(command))
            return True

    def _observe(self, state: RouterState) -> Observations:
        """Collect finished drains, released partitions and running redrives from heartbeats."""
        plane = self._plane
        self._draining = {
            one.pipeline_id: self._draining.get(one.pipeline_id, state.table_revision)
            for one in state.draining_pipelines
        }
        drained = set()
        for pipeline_id, revision in self._draining.items():
            for sidecar_id in {row.sidecar_id for row in state.instances_of(pipeline_id)}:
                report = self._report(state, sidecar_id, revision)
                if report is not None and not report.open_of(pipeline_id):
                    drained.add((pipeline_id, sidecar_id))
        released = set()
        for row in state.revoked_partitions:
            key = (row.pipeline_id, row.stage, row.partition)
            report = self._report(state, row.sidecar_id, row.revision)
            if report is not None and report.has_released(*key):
                released.add(key)
        return Observations(
            drained=drained,
            released=released,
            worked_off=self._worked_off(state),
            redriven=plane.counters.redriven(),
            remarks=plane.ledger_remarks(),
        )

    def _worked_off(self, state: RouterState) -> set[tuple[str, str, int]]:
        """Return the leaving instances that have finished their work or run out of time.

        An instance is leaving if its sidecar is draining or its stage has too many instances.
        """
        now_ms = self._plane.now_ms()
        told = (state.table_revision, now_ms)
        self._leaving = {
            key: self._leaving.get(key, told)
            for key in ((one.sidecar_id, one.boot_id) for one in state.draining_sidecars)
        }
        surplus = {(row.pipeline_id, row.stage, row.index): row for row in self._replanner.surplus}
        self._surplus = {key: self._surplus.get(key, told) for key in surplus}
        leaving = [
            (row, since)
            for (sidecar_id, _), since in self._leaving.items()
            for row in state.instances_on(sidecar_id)
        ]
        leaving += [(surplus[key], since) for key, since in self._surplus.items()]
        found = set()
        for row, (revision, since_ms) in leaving:
            report = self._report(state, row.sidecar_id, revision)
            stage = row.pipeline_id, row.stage
            released = report is not None and report.has_released(*stage, str(row.index))
            if released or now_ms - since_ms >= DRAIN_MAX_MS:
                found.add((*stage, row.index))
        return found

    def _report(self, state: RouterState, sidecar_id: str, revision: int) -> SidecarReport | None:
        """Return a sidecar's last heartbeat, if the sidecar had applied `revision` by then."""
        sidecar = state.sidecars.get(sidecar_id)
        report = self._plane.counters.report(sidecar_id)
        if sidecar is None or report is None or report.boot_id != sidecar.boot_id:
            return None
        return report if report.revision_applied >= revision else None


def _pipelines_of(command: RouterCommand) -> Iterator[str]:
    parts = command.commands if isinstance(command, RouterCommand.Batch) else (command,)
    for part in parts:
        pipeline_id = getattr(part, "pipeline_id", "")
        if pipeline_id:
            yield pipeline_id


def describe(command: RouterCommand) -> str:
    """Return the kinds of a command's parts, for log messages."""
    parts = command.commands if isinstance(command, RouterCommand.Batch) else (command,)
    return ", ".join(str(getattr(part, "kind", "?")) for part in parts)
