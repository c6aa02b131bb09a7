"""Plan the commands for one pipeline.

`conveyor_registry.planner` states the invariants. This module implements them for one pipeline: it
places the stages, assigns the source partitions, and records the phase with its reason.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import lru_cache
from operator import attrgetter

from conveyor_raft.router import (
    InstanceAssignment,
    PipelinePhase,
    PipelineRecord,
    RouterCommand,
    RouterState,
    StageSlot,
)
from conveyor_raft.router.commands import SingleCommand
from conveyor_registry.core.canary_admission import admitted_canaries
from conveyor_registry.core.ends_of_input import EndsOfInput
from conveyor_registry.core.entries import lists
from conveyor_registry.core.handover import HandOver
from conveyor_registry.core.hosting import PipelineHosts, StageHosts
from conveyor_registry.core.load import Load
from conveyor_registry.core.matching import (
    PARSED_MAX,
    Candidate,
    Matcher,
    ServiceKey,
    parsed_pipeline,
)
from conveyor_registry.core.observations import Observations
from conveyor_registry.core.placement import place
from conveyor_registry.core.reasons import pointed_out, why_missing, why_short
from conveyor_registry.core.rebalancing import RebalanceGate
from conveyor_registry.core.sources import SourcePartitions
from conveyor_registry.core.stage_databases import (
    StageDatabase,
    databases_of,
    databases_seen,
    recording,
)
from conveyor_registry.core.stage_needs import unmet_needs
from conveyor_registry.core.stage_origins import StageOrigin, origins_of
from conveyor_registry.core.stage_versions import after_verdicts, departing, with_version
from conveyor_registry.core.tick_partitions import tick_commands
from conveyor_registry.core.zones import ranked_by_zone
from conveyor_registry.model import (
    DocumentRefused,
    Pipeline,
    Severity,
    Stage,
    StageConnector,
    document_of,
)
from conveyor_registry.model.policies import Delivery
from conveyor_registry.model.service_kind import ServiceKind
from conveyor_registry.model.short_pause import seconds_of, switched
from conveyor_registry.model.validate import check_meaning, check_promises

REASON_MAX = 1_024
NOT_DRAINED = "it was not drained after"
"""Marks the reason of a pipeline that was stopped with records still in flight."""

_owner = attrgetter("sidecar_id", "service_id")
_revoked_ms = attrgetter("revoked_ms")

_Placement = dict[str, dict[int, Candidate]]
"""The instances of each stage, by index."""


class PipelineSteps:
    """Builds the commands for one pipeline.

    Attributes:
        pipeline: The parsed document, or None if it is being deleted or is unreadable.
        is_active: Whether its stages were placed, so that the plan depends on their services.
        connectors: The connector of each stage that has one.
        lacks: The stage that the pipeline is waiting for, if any.
        meant: The registered service name that is suggested for that stage.
        surplus: The instances that exceed their stage's parallelism or run an unused version.
        gates: The gate of each stage with a `rebalance` policy.
    """

    def __init__(
        self,
        state: RouterState,
        record: PipelineRecord,
        matcher: Matcher,
        load: Load,
        hand_over: HandOver,
    ) -> None:
        self._state = state
        self._record = record
        self._matcher = matcher
        self._load = load
        self._hand_over = hand_over
        self._instances = state.instances_of(record.pipeline_id)
        self._partitions = state.partitions_of(record.pipeline_id)
        self._rows: dict[str, list[InstanceAssignment]] = defaultdict(list)
        for row in self._instances:
            self._rows[row.stage].append(row)
        self._leaving: dict[str, dict[int, ServiceKey]] = {}
        """The instances that are draining before their removal, by stage."""
        self._commands: list[SingleCommand] = []
        self._unreadable = ""
        self.pipeline: Pipeline | None = None
        self.is_active = False
        self.connectors: Mapping[str, StageConnector] = {}
        self.lacks: Stage | None = None
        self.meant = ""
        self.gates: dict[str, RebalanceGate] = {}
        self.surplus: Sequence[InstanceAssignment] = ()

    def plan(
        self, seen: Observations, now_ms: int, gates: Mapping[str, RebalanceGate] | None = None
    ) -> Sequence[SingleCommand]:
        """Return the commands to propose, in order. `gates` are those of the previous plan."""
        record = self._record
        hosts = None if record.deleting else self._host()
        pause_ends_ms = _pause_ends_ms(record)
        if pause_ends_ms is not None and pause_ends_ms <= now_ms:
            self._commands.append(resume_command(record))
        elif not record.enabled or record.deleting:
            self._wind_down(hosts, seen, now_ms)
        elif record.phase is PipelinePhase.FAILED or (
            record.phase is PipelinePhase.COMPLETED and record.pipeline_id not in seen.redriven
        ):
            self._revoke_all()
        elif self.pipeline is not None and hosts is not None:
            for stage in self.pipeline.stages:
                if stage.rebalance is not None:
                    round_ms = gates[stage.id].round_ms if gates and stage.id in gates else None
                    self.gates[stage.id] = RebalanceGate(
                        stage.rebalance, now_ms, round_ms, skips_waits=seen.skips_waits
                    )
            self._run(after_verdicts(record, self.pipeline), hosts, seen)
        else:
            reason = f"this release cannot read the document: {self._unreadable}"
            self._phase(PipelinePhase.PENDING, reason)
        return self._commands

    @property
    def owners(self) -> set[tuple[str, str]]:
        """The `(sidecar, service)` pairs that run its stages or own its partitions."""
        found = set(map(_owner, self._partitions)) | set(map(_owner, self._instances))
        return {owner for owner in found if owner[0]}

    def due_ms(self, drain_max_ms: int, now_ms: int) -> int | None:
        """Return when the pipeline's next timeout expires, or None."""
        since = set(map(_revoked_ms, self._partitions)) - {None}
        if self._record.phase is PipelinePhase.DRAINING:
            since.add(self._record.phase_since_ms)
        ends = {one + drain_max_ms for one in since} | {_pause_ends_ms(self._record)}
        ends |= {gate.deferral.due_ms for gate in self.gates.values() if gate.deferral}
        return min((one for one in ends if one is not None and one > now_ms), default=None)

    def _host(self) -> PipelineHosts | None:
        """Parse the document, and choose the hosts of its connector stages."""
        try:
            self.pipeline = parsed_pipeline(self._record.manifest)
        except DocumentRefused as error:
            self._unreadable = str(error)
            return None
        hosts = PipelineHosts(self._state, self._record, self.pipeline, self._matcher, self._load)
        self.connectors = {stage: one.connector for stage, one in hosts.stages.items()}
        self._commands += hosts.commands()
        return hosts

    # Enabled pipelines

    def _run(self, pipeline: Pipeline, hosts: PipelineHosts, seen: Observations) -> None:
        """Place the stages, assign the partitions, and record the phase."""
        self.is_active = True
        sources = self._sources(pipeline)
        candidates = {stage.id: hosts.candidates(stage) for stage in pipeline.stages}
        unmet = tuple(unmet_needs(pipeline, candidates))
        wrong = "; ".join((*self._errors(pipeline), *unmet))
        origins = origins_of(self._state, self._record, {one: candidates[one] for one in sources})
        databases = databases_of(self._state, self._record, pipeline, candidates)
        candidates |= {stage: one.admitted for stage, one in (origins | databases).items()}
        filters: tuple[Mapping[str, StageHosts | StageOrigin | StageDatabase], ...]
        filters = (hosts.stages, origins, databases)
        left_out = {o: why for some in filters for o, one in some.items() if (why := one.reason)}
        placement = self._place(pipeline, hosts, candidates, sources)
        resumed = self._resume(sources, placement)
        read = [
            stage
            for stage, parts in sources.items()
            if parts.completed(placement[stage])
            and stage not in resumed
            and _has_same_input(placement[stage], origins.get(stage), stage in hosts.stages)
        ]
        missing = [one for one in pipeline.stages if not placement[one.id] and one.id not in read]
        goes_on = self._record.phase is PipelinePhase.RUNNING and any(placement.values())
        ready = not wrong and (not missing or goes_on)
        of = self._record.pipeline_id
        ends = EndsOfInput(
            self._state, of, pipeline, placement, completed=read, leaving=self._leaving
        )
        if sources and len(read) == len(sources) and ends.are_over and of not in seen.redriven:
            self._revoke_all()
            self._phase(PipelinePhase.COMPLETED, "every partition of every source is finished")
            return
        if ready:  # No record flows before this, so the database is not yet fixed.
            names = {stage: one.name for stage, one in databases.items()}
            names |= databases_seen(self._record, pipeline, placement)
            self._commands += recording(self._record, names)
            self._commands += [command for one in origins.values() for command in one.commands()]
        self._assign_stages(placement)
        for stage, parts in sources.items():
            readers = {} if unmet else placement[stage]  # `Pending` alone stops no reader.
            self._commands += parts.commands(readers, ready=ready, gate=self.gates.get(stage))
        if not wrong:
            self._commands += tick_commands(self._state, of, pipeline, placement, self._leaving)
            self._commands += ends.commands()
        if wrong:
            self._phase(PipelinePhase.PENDING, wrong)
        elif missing:
            # A stage that is merely starting must not hide one that needs an operator.
            starting = {o for o, one in hosts.stages.items() if not (one.problem or one.candidates)}
            if lacking := [one for one in missing if one.id not in starting]:
                missing = lacking
                left_out = {stage: one for stage, one in left_out.items() if stage not in starting}
            reason = self._why_missing(pipeline, missing[0], candidates[missing[0].id], left_out)
            self._phase(PipelinePhase.RUNNING if goes_on else PipelinePhase.PENDING, reason)
        else:
            remark = seen.remarks.get(self._record.pipeline_id, "")
            shortage = why_short(pipeline, placement, candidates, self._leaving)
            reasons = filter(None, (remark, shortage, *left_out.values()))
            self._phase(PipelinePhase.RUNNING, "; ".join(reasons))

    def _resume(self, sources: Mapping[str, SourcePartitions], placement: _Placement) -> set[str]:
        """Resume the finished connector sources whose new config is unbounded, and return them."""
        resumed = set()
        for stage in sorted(sources.keys() & self.connectors.keys()):
            if commands := list(sources[stage].reopened(placement[stage])):
                self._commands += commands
                resumed.add(stage)
        return resumed

    def _why_missing(
        self,
        pipeline: Pipeline,
        stage: Stage,
        candidates: Sequence[Candidate],
        left_out: dict[str, str],
    ) -> str:
        """Return why a stage has no instance, followed by the exclusions of other stages."""
        self.lacks = stage
        if stage.id in left_out and not candidates:
            reason = left_out.pop(stage.id)
        else:
            reason = why_missing(self._matcher, pipeline, stage, candidates, self._record.reason)
            self.meant = pointed_out(reason)
        return reason if self.meant else "; ".join([reason, *left_out.values()])

    def _errors(self, pipeline: Pipeline) -> tuple[str, ...]:
        wrong = errors_of(self._record.manifest)
        if pipeline.delivery is not Delivery.AT_LEAST_ONCE:
            documents = [
                self._matcher.document(pipeline.namespace, stage.kind, stage.service)
                for stage in pipeline.stages
            ]
            broken = check_promises(
                pipeline, self._matcher.offers(pipeline), filter(None, documents)
            )
            wrong += tuple(one.message for one in broken)
        return wrong

    def _sources(self, pipeline: Pipeline) -> dict[str, SourcePartitions]:
        of = self._record.pipeline_id
        return {
            stage.id: SourcePartitions(
                self._state, of, stage.id, self._hand_over, stage.load_balancing
            )
            for stage in pipeline.stages
            if stage.kind is ServiceKind.SOURCE
        }

    def _place(
        self,
        pipeline: Pipeline,
        hosts: PipelineHosts,
        candidates: Mapping[str, Sequence[Candidate]],
        sources: Mapping[str, SourcePartitions],
    ) -> _Placement:
        placement: _Placement = {}
        surplus = departing(self._state, self._record, pipeline, self._instances)
        self.surplus = [row for row in self._instances if (row.stage, row.index) in surplus]
        for stage in pipeline.stages:
            rows = self._rows[stage.id]
            self._load.leave(row.sidecar_id for row in rows)
            static = self._matcher.is_static(pipeline.namespace, stage)
            wanted = stage.parallelism or (1 if static else None)
            current = {row.index: (row.sidecar_id, row.service_id) for row in rows}
            if stage.id in sources:
                held = sources[stage.id].held()
            else:
                held = {row.index for row in rows if self._hand_over.works_off(row, surplus)}
            ranked = ranked_by_zone(self._state, stage.load_balancing, candidates[stage.id])
            if stage.canary is None:
                chosen = place(current, ranked, wanted, self._load, held)
            else:
                canaries = hosts.candidates(with_version(stage, stage.canary.version))
                keys = {one.key for one in canaries}
                on_trial = {index: key for index, key in current.items() if key in keys}
                chosen = place(current, ranked, wanted, self._load, {*held, *on_trial})
                canaries = admitted_canaries(pipeline, canaries, chosen.values())
                chosen |= place(on_trial, canaries, wanted, self._load, {*held, *chosen})
            self._leaving[stage.id] = {index: current[index] for index in held - chosen.keys()}
            self._load.come(one.sidecar_id for one in chosen.values())
            placement[stage.id] = chosen
        return placement

    def _assign_stages(self, placement: _Placement) -> None:
        gone: dict[str, list[StageSlot]] = defaultdict(list)
        for row in self._instances:
            stays = row.index in placement.get(row.stage, ())
            if not stays and row.index not in self._leaving.get(row.stage, ()):
                gone[row.sidecar_id].append(StageSlot(stage=row.stage, index=row.index))
        of = self._record.pipeline_id
        for sidecar_id in sorted(gone):
            self._commands += [
                RouterCommand.RevokePipeline(pipeline_id=of, sidecar_id=sidecar_id, stages=stages)
                for stages in lists(gone[sidecar_id])
            ]
        given: dict[str, list[StageSlot]] = defaultdict(list)
        for stage, chosen in placement.items():
            present = {row.index: row for row in self._rows[stage]}
            for index, one in chosen.items():
                now = present.get(index)
                if now is None or not self._runs(now, one):
                    slot = StageSlot(
                        stage=stage, index=index, service_id=one.service_id, endpoint=one.endpoint
                    )
                    given[one.sidecar_id].append(slot)
        for sidecar_id in sorted(given):
            self._commands += [
                RouterCommand.AssignPipeline(pipeline_id=of, sidecar_id=sidecar_id, stages=stages)
                for stages in lists(given[sidecar_id])
            ]

    def _runs(self, row: InstanceAssignment, one: Candidate) -> bool:
        sidecar = self._state.sidecars[one.sidecar_id]
        wanted = (one.sidecar_id, sidecar.boot_id, one.service_id, one.endpoint)
        return (row.sidecar_id, row.boot_id, row.service_id, row.endpoint) == wanted

    # Disabled and deleted pipelines

    def _wind_down(self, hosts: PipelineHosts | None, seen: Observations, now_ms: int) -> None:
        """Drain and stop the pipeline, and purge it if it was deleted."""
        record, why = self._record, "deleted" if self._record.deleting else "disabled"
        rows = self._instances
        if not rows:
            if record.deleting:
                self._commands.append(RouterCommand.PurgePipeline(pipeline_id=record.pipeline_id))
            elif record.phase not in (
                PipelinePhase.STOPPED,
                PipelinePhase.COMPLETED,
                PipelinePhase.FAILED,
            ):
                self._phase(PipelinePhase.STOPPED, why + self._interruption(hosts))
            return
        reading = any(row.owned for row in self._partitions)
        reading = reading or any(self._matcher.is_pushed(row.service_id) for row in rows)
        if record.phase in (PipelinePhase.PENDING, PipelinePhase.RUNNING) and reading:
            self._phase(PipelinePhase.DRAINING, why)
            return
        if record.phase is PipelinePhase.DRAINING:
            late = now_ms - record.phase_since_ms >= seen.drain_max_ms
            busy = {row.sidecar_id for row in rows}
            if not late and any((record.pipeline_id, one) not in seen.drained for one in busy):
                return
            if late:
                why += f"; {NOT_DRAINED} {seen.drain_max_ms / 1_000:g} s"
        else:
            why += self._interruption(hosts)
        self._revoke_all()
        if record.phase not in (PipelinePhase.COMPLETED, PipelinePhase.FAILED):
            self._phase(PipelinePhase.STOPPED, why)

    def _interruption(self, hosts: PipelineHosts | None) -> str:
        """Return the suffix of the reason if records may have been in flight when a service left.

        Their replay must take the same routes, so a stop without a drain must not count as one.
        """
        pipeline, of = self.pipeline, self._record.pipeline_id
        if pipeline is None or pipeline.delivery is not Delivery.EXACTLY_ONCE:
            return ""
        read = [stage for stage in self._sources(pipeline) if self._state.partitions_of(of, stage)]
        hosted = hosts.stages if hosts else {}
        lacks_host = any(stage in hosted and not hosted[stage].candidates for stage in read)
        if lacks_host or (read and self._errors(pipeline)):
            return f"; {NOT_DRAINED} a service became unavailable"
        return ""

    def _revoke_all(self) -> None:
        """Revoke all of the pipeline's stage instances."""
        for sidecar_id in sorted({row.sidecar_id for row in self._instances}):
            self._commands.append(
                RouterCommand.RevokePipeline(
                    pipeline_id=self._record.pipeline_id, sidecar_id=sidecar_id
                )
            )

    def _phase(self, phase: PipelinePhase, reason: str) -> None:
        reason = reason[:REASON_MAX]
        if (self._record.phase, self._record.reason) != (phase, reason):
            self._commands.append(
                RouterCommand.SetPipelinePhase(
                    pipeline_id=self._record.pipeline_id, phase=phase, reason=reason
                )
            )


@lru_cache(maxsize=PARSED_MAX)
def errors_of(manifest: bytes) -> tuple[str, ...]:
    """Return the errors of a parseable document that do not depend on cluster state."""
    problems = check_meaning(parsed_pipeline(manifest))
    return tuple(one.message for one in problems if one.severity is Severity.ERROR)


def _has_same_input(
    chosen: Mapping[int, Candidate], origin: StageOrigin | None, is_connector: bool
) -> bool:
    """Return whether a source that has finished is known to have no other input now."""
    if origin is None and not is_connector:
        return True
    is_described = any(not one.service.no_partitions for one in chosen.values())
    return is_described and not (origin and origin.restarts)


def _pause_ends_ms(record: PipelineRecord) -> int | None:
    """Return the log time at which a timed pause expires, or None if there is none."""
    if record.enabled or record.deleting:
        return None
    try:
        seconds = seconds_of(parsed_pipeline(record.manifest).metadata.labels)
    except DocumentRefused:
        return None
    return None if seconds is None else record.updated_ms + seconds * 1_000


def resume_command(record: PipelineRecord) -> SingleCommand:
    """Return the command that ends a pause, unless the pipeline has changed by then."""
    document = document_of(switched(parsed_pipeline(record.manifest).plain(), enabled=True))
    return RouterCommand.UpdatePipeline(
        pipeline_id=record.pipeline_id,
        manifest=document.canonical(),
        digest=document.digest,
        enabled=True,
        expected_version=record.version,
    )
