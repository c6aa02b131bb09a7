"""Proposes who runs what, whenever what exists has changed.

`conveyor_registry.Replanner` decides, from the agreed state and a few soft facts, and looks only at
what has changed. This duty chooses the moments: at once after a change of documents, services,
sidecars or assignments; a little later after mere progress of positions (a finished partition may
complete a pipeline); and now and then in any case, often while something drains or is given back:
heartbeats tell when that is over, and it has a time limit.

A pipeline that was applied in a trace is planned in that trace, so one trace leads from the
command line to the assignment.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import defaultdict
from collections.abc import Iterator

from opentelemetry import trace
from opentelemetry.trace import NonRecordingSpan

from conveyor_grpc.errors import RefusedError
from conveyor_raft.errors import CommandRejected
from conveyor_raft.router import RouterCommand, RouterState
from conveyor_registry import Observations, Replanner
from conveyor_registry.core.observations import DRAIN_MAX_MS
from conveyor_router.control_plane import ControlPlane
from conveyor_router.sidecars.counters import SidecarReport

IDLE_S = 5.0
DRAINING_S = 0.1
"""Somebody waits for what drains, and heartbeats, which tell of it, are not in the log."""
RESTING_S = 0.01
"""A pipeline that drains reads nothing meanwhile, as for a checkpoint: so often it is looked at,"""
RESTING_SHARE = 0.1
"""unless that takes more than this share of the time; then up to `DRAINING_S`."""
POSITIONS_SHARE = 0.02
"""Of the time, for plans after mere progress of positions; so long they wait at most:"""
POSITIONS_PAUSE_S = 0.25
UNSETTLED_PAUSE_S = 1.0
SLICE_S = 0.003
"""For so long, or for one pipeline, it plans before others on the event loop have their turn."""
PIPELINES_AT_ONCE = 128
"""Their plans are proposed side by side, so that they share messages and flushes."""
ROUNDS_MAX = 8
"""Plans in a row without a pause; one is enough unless the log overtakes it."""

_log = logging.getLogger(__name__)
_tracer = trace.get_tracer("conveyor.router")


_Since = tuple[int, int]
"""The revision of the table that told of something, and when that was, in wall milliseconds."""


class Planner:
    """One leadership's planner."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane = plane
        self._replanner = Replanner(apart=plane.options.credentials is not None)
        self._moving = False
        self._draining: dict[str, int] = {}
        """Pipelines, with the revision of the table that told of it."""
        self._leaving: dict[tuple[str, str], _Since] = {}
        """Sidecars that drain, by id and boot."""
        self._surplus: dict[tuple[str, str, int], _Since] = {}
        """Instances that their stages have too many, by pipeline, stage and index."""

    async def run(self) -> None:
        """Plan for as long as this node leads and lives."""
        feed = self._plane.feed
        while not feed.revision.closed:
            state = await self._plane.node.state()
            planned, tables = state.revision, state.table_revision
            began_s = time.perf_counter()
            if not await self.settle():
                await asyncio.sleep(UNSETTLED_PAUSE_S)
            idle_s = DRAINING_S if self._moving else IDLE_S
            took_s = time.perf_counter() - began_s
            if self._draining:
                idle_s = min(max(RESTING_S, took_s / RESTING_SHARE), DRAINING_S)
            if await feed.revision.wait_above(planned, idle_s):
                state = await self._plane.node.state()
                if state.table_revision == tables:
                    await asyncio.sleep(min(took_s / POSITIONS_SHARE, POSITIONS_PAUSE_S, idle_s))

    async def settle(self) -> bool:
        """Plan and propose until nothing is left to propose; tell whether it came to that."""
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
                # All have ended before the next round looks at the state, or a failure gets out.
                for failure in await asyncio.gather(*proposals, return_exceptions=True):
                    if failure is not None:
                        raise failure
        _log.warning("the plan does not settle; going on after a pause")
        return False

    async def _plan(self) -> list[RouterCommand]:
        """Return what should be recorded; others have their turn after each slice of the work."""
        state = await self._plane.node.state()
        commands: list[RouterCommand] = []
        begun, now_ms = time.perf_counter(), self._plane.log_ms(state)
        for planned in self._replanner.steps(state, self._observe(state), now_ms):
            commands += planned
            if time.perf_counter() - begun < SLICE_S:
                continue
            await asyncio.sleep(0)
            if await self._plane.node.state() is not state:
                break  # a backup was restored: the next round looks at everything
            begun = time.perf_counter()
        self._moving = (
            bool(state.revoked_partitions)
            or bool(self._replanner.surplus)
            or any(state.count_on(one.sidecar_id) for one in state.draining_sidecars)
        )
        return commands

    async def _propose_all(self, pipeline_id: str, plan: list[RouterCommand]) -> None:
        """Have the plan for a pipeline recorded, as long as the log does not overtake it."""
        for command in plan:
            if not await self._propose(pipeline_id, command):
                return  # What follows a refused command was decided together with it.

    async def _propose(self, pipeline_id: str, command: RouterCommand) -> bool:
        """Have a part of a plan recorded; tell whether the log had not overtaken it."""
        origin = self._plane.take_origin(pipeline_id)
        context = None if origin is None else trace.set_span_in_context(NonRecordingSpan(origin))
        with _tracer.start_as_current_span(
            "conveyor.router/plan", context=context, attributes={"conveyor.pipeline": pipeline_id}
        ):
            try:
                await self._plane.propose(command)
            except (CommandRejected, RefusedError) as refusal:
                _log.info("a plan for %s was not taken: %s", pipeline_id, refusal)
                return False
            _log.info("planned %s: %s", pipeline_id, describe(command))
            return True

    def _observe(self, state: RouterState) -> Observations:
        """Tell what has ended of what drains or shall be given back, and what redrives."""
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
        """Return the instances that leave and have ended what they had begun, or had the time to.

        They are those on sidecars that drain, and those that their stages have too many.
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
        """Return the last heartbeat of a sidecar, if it knew the table of a revision by then."""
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
    """Return the kinds of a command's parts, for the log."""
    parts = command.commands if isinstance(command, RouterCommand.Batch) else (command,)
    return ", ".join(str(getattr(part, "kind", "?")) for part in parts)
