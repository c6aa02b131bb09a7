"""Predict the effect of commands on running pipelines without applying them.

`conveyor plan` uses this to show what an apply or delete would start, stop and move. The prediction
comes from the real planner. The commands are applied to a copy of the replicated state, and
`Replanner` runs on the copy until it has nothing left to propose. Every drain and partition
handover is assumed to complete normally, and every connector host to accept its configuration.

The copy is settled before the commands are applied, and that result is the baseline. Changes that
the planner would have made anyway are therefore not reported.

A forecast can take too long for an event loop. It shares no data with the original state, so it can
run in another thread.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import zip_longest
from typing import TypeVar

from conveyor_raft.errors import CommandRejected
from conveyor_raft.router import (
    InstanceAssignment,
    PartitionOwner,
    PipelinePhase,
    PipelineRecord,
    RouterCommand,
    RouterState,
    Table,
)
from conveyor_raft.router.apply import apply_command
from conveyor_raft.router.outcome import Moment
from conveyor_registry.core.assumed_services import assumed_services
from conveyor_registry.core.changed_ways import keeps_ways
from conveyor_registry.core.matching import applied_document, parsed_pipeline
from conveyor_registry.core.observations import Observations
from conveyor_registry.model import DocumentRefused, Pipeline
from conveyor_registry.model.policy_descriptions import PolicyChange, policy_changes
from conveyor_registry.model.service_kind import ServiceKind
from conveyor_registry.replanner import Replanner

K = TypeVar("K")
V = TypeVar("V")

ROUNDS_MAX = 32
"""The maximum number of consecutive planning rounds. Replacing a pipeline takes four."""

_AT_WORK = frozenset({PipelinePhase.RUNNING, PipelinePhase.DRAINING})


@dataclass(frozen=True, slots=True)
class Move:
    """Instances or source partitions that move from one sidecar to another.

    Attributes:
        before: The current sidecar, or an empty string if they are unassigned.
        after: The new sidecar, or an empty string if they become unassigned. It equals `before` if
            they move to another service of the same sidecar.
        names: The instance indexes or partition names.
    """

    before: str
    after: str
    names: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class StageForecast:
    """The predicted changes to one stage.

    Attributes:
        stage: The stage ID.
        before: The current number of instances.
        after: The predicted number of instances.
        instances: The instances that start, stop or move.
        partitions: The partitions whose owner changes.
        from_start: The number of new partitions, which are read from the beginning.
    """

    stage: str
    before: int
    after: int
    instances: tuple[Move, ...] = ()
    partitions: tuple[Move, ...] = ()
    from_start: int = 0


@dataclass(frozen=True, slots=True)
class PipelineForecast:
    """The predicted changes to one pipeline.

    Attributes:
        pipeline_id: The pipeline's `namespace/name`.
        phase_before: The current phase, or None if the pipeline does not exist yet.
        phase_after: The phase after all draining, or None if the pipeline is deleted.
        reason: What the pipeline will be waiting for or short of.
        repeated: Why in-flight records will be redelivered, or an empty string if none will be.
        stages: The stages in document order, followed by the removed stages.
        policies: Its routing policies before and after.
    """

    pipeline_id: str
    phase_before: PipelinePhase | None
    phase_after: PipelinePhase | None
    reason: str
    repeated: str
    stages: tuple[StageForecast, ...]
    policies: tuple[PolicyChange, ...] = ()


@dataclass(frozen=True, slots=True)
class _Seen:
    """A snapshot of one pipeline's state."""

    record: PipelineRecord | None = None
    instances: Mapping[tuple[str, int], InstanceAssignment] = field(default_factory=dict)
    partitions: Mapping[tuple[str, str], PartitionOwner] = field(default_factory=dict)
    stable: frozenset[str] = frozenset()
    """The stages whose services declare stable offsets."""
    renames: Mapping[str, str] = field(default_factory=dict)
    """Maps the stage IDs in `record` to the new IDs, which the other attributes use."""

    def renamed(self, renames: Mapping[str, str]) -> _Seen:
        """Return a copy with the new stage IDs, so a renamed stage is compared with itself."""

        def moved(rows: Mapping[tuple[str, K], V]) -> dict[tuple[str, K], V]:
            return {
                (renames.get(stage, stage), name): row
                for (stage, name), row in rows.items()
                if stage in renames or stage not in renames.values()
            }

        stable = frozenset(renames.get(stage, stage) for stage in self.stable)
        return _Seen(self.record, moved(self.instances), moved(self.partitions), stable, renames)


class Forecast:
    """Predicts the effect of commands on a copy of the replicated state.

    Args:
        state: A copy of the state. The forecast modifies it.
        now_ms: The current time on the log's clock.
        redriven: The pipelines with a redrive in progress.
        apart: See `Replanner`.
    """

    def __init__(
        self,
        state: RouterState,
        now_ms: int,
        redriven: Collection[str] = frozenset(),
        *,
        apart: bool = False,
    ) -> None:
        self._state = state
        self._now_ms = now_ms
        self._redriven = redriven
        self._replanner = Replanner(apart=apart)
        self._worked_off: set[tuple[str, str, int]] = set()
        """The instances that drained their in-flight records before they were removed."""
        self._assumed: defaultdict[str, dict[str, None]] = defaultdict(dict)
        """The connector stages whose services are assumed, by pipeline."""

    def after(self, commands: Iterable[RouterCommand]) -> Sequence[PipelineForecast]:
        """Return a forecast for each pipeline that the commands affect, sorted by ID.

        Raises:
            CommandRejected: The routers would reject one of the commands.
        """
        self._settle()
        state = self._state
        before = {pipeline_id: self._look(pipeline_id) for pipeline_id in state.pipelines}
        revision = state.revision
        self._worked_off.clear()
        for command in commands:
            self._apply(command)
            if isinstance(command, RouterCommand.SetStageStorage):
                before[command.pipeline_id] = before[command.pipeline_id].renamed(command.renames)
        self._settle()
        touched = state.touched_since(revision)
        concerned = (
            {*before, *state.pipelines}
            if touched is None
            else {str(key) for table, key in touched if table is Table.PIPELINES}
        )
        worked_off: defaultdict[str, set[tuple[str, int]]] = defaultdict(set)
        for pipeline_id, stage, index in self._worked_off:
            worked_off[pipeline_id].add((stage, index))
        return [
            self._with_assumptions(
                _compared(one, before.get(one, _Seen()), self._look(one), worked_off[one])
            )
            for one in sorted(concerned)
        ]

    def _with_assumptions(self, found: PipelineForecast) -> PipelineForecast:
        stages = self._assumed.get(found.pipeline_id)
        if not stages or found.phase_after is not PipelinePhase.RUNNING:
            return found
        note = (
            f"provided that a connector host accepts the config of {', '.join(map(repr, stages))}"
        )
        if not stages.keys().isdisjoint(self._state.pipelines[found.pipeline_id].origins):
            note += " (a source with another input waits for `conveyor seek`)"
        return replace(found, reason="; ".join(filter(None, (found.reason, note))))

    def _assume_services(self) -> bool:
        """Register the services that connector hosts would build. Return whether there are any."""
        state = self._state
        for pipeline_id, stage, service in list(assumed_services(state)):
            self._assumed[pipeline_id][stage] = None
            state.put(service)
        return state.commit(state.revision + 1, self._now_ms)

    def _apply(self, command: RouterCommand) -> None:
        apply_command(self._state, command, Moment(self._state.revision + 1, self._now_ms))

    def _settle(self) -> None:
        """Plan until there is nothing left to propose and every drain has completed."""
        seen = Observations(redriven=self._redriven, skips_waits=True)
        for _ in range(ROUNDS_MAX):
            commands = self._replanner.plan(self._state, seen, self._now_ms)
            for command in commands:
                try:
                    self._apply(command)
                except CommandRejected:  # As on a router, a later round plans it again.
                    continue
            if commands:
                continue
            ended = self._ended()
            if ended == seen and not self._assume_services():
                return
            seen = ended

    def _ended(self) -> Observations:
        """Return the observations after all drains and handovers have completed."""
        state = self._state
        leaving = [
            row for one in state.draining_sidecars for row in state.instances_on(one.sidecar_id)
        ]
        worked_off = {
            (row.pipeline_id, row.stage, row.index) for row in (*leaving, *self._replanner.surplus)
        }
        self._worked_off |= worked_off
        return Observations(
            drained={
                (one.pipeline_id, row.sidecar_id)
                for one in state.draining_pipelines
                for row in state.instances_of(one.pipeline_id)
            },
            released={
                (row.pipeline_id, row.stage, row.partition) for row in state.revoked_partitions
            },
            worked_off=worked_off,
            redriven=self._redriven,
            skips_waits=True,
        )

    def _look(self, pipeline_id: str) -> _Seen:
        state = self._state
        record = state.pipelines.get(pipeline_id)
        if record is None:
            return _Seen()
        instances = {(row.stage, row.index): row for row in state.instances_of(pipeline_id)}
        return _Seen(
            record=record,
            instances=instances,
            partitions={
                (row.stage, row.partition): row for row in state.partitions_of(pipeline_id)
            },
            stable=self._stable(record, instances.values()),
        )

    def _stable(
        self, record: PipelineRecord, instances: Iterable[InstanceAssignment]
    ) -> frozenset[str]:
        services = self._state.services
        said = {
            row.stage
            for row in instances
            if row.service_id in services and services[row.service_id].stable_offsets
        }
        pipeline = _document_of(record)
        for stage in () if pipeline is None else pipeline.stages:
            document = applied_document(
                self._state.manifests,
                record.pipeline_id.partition("/")[0],
                stage.kind,
                stage.service,
            )
            declares = None if document is None else document.spec.declares
            if declares is not None and declares.stable_offsets:
                said.add(stage.id)
        return frozenset(said)


def _document_of(record: PipelineRecord | None) -> Pipeline | None:
    if record is None:
        return None
    try:
        return parsed_pipeline(record.manifest)
    except DocumentRefused:
        return None


def _compared(
    pipeline_id: str, old: _Seen, new: _Seen, worked_off: Collection[tuple[str, int]]
) -> PipelineForecast:
    before, after = _document_of(old.record), _document_of(new.record)
    order = [
        stage.id
        for document in (after, before)
        if document is not None
        for stage in document.stages
        if document is after or stage.id not in old.renames
    ]
    return PipelineForecast(
        pipeline_id=pipeline_id,
        phase_before=None if old.record is None else old.record.phase,
        phase_after=None if new.record is None else new.record.phase,
        reason="" if new.record is None else new.record.reason,
        repeated=_repeated(before, after, old, new, worked_off),
        stages=tuple(_stage(stage, old, new) for stage in dict.fromkeys(order)),
        policies=policy_changes(before, after),
    )


def _repeated(
    before: Pipeline | None,
    after: Pipeline | None,
    old: _Seen,
    new: _Seen,
    worked_off: Collection[tuple[str, int]],
) -> str:
    """Return why in-flight records will be redelivered, or `""` if they will not."""
    if before is None or after is None or old.record is None or new.record is None:
        return ""
    if old.record.phase not in _AT_WORK or new.record.phase not in _AT_WORK:
        return ""  # The pipeline drains first, or nothing is in flight.
    if not old.instances:
        return ""
    if old.renames:
        return "a rename restarts its stages"
    if not keeps_ways(before, after):
        return "its stages or edges change"
    both = {stage for stage, _ in old.instances} & {stage for stage, _ in new.instances}
    if old.stable & both != new.stable & both:
        return "the stable offsets setting of a service changes"
    sources = {
        stage.id
        for document in (before, after)
        for stage in document.stages
        if stage.kind is ServiceKind.SOURCE
    }
    left = {
        key[0]
        for key, row in old.instances.items()
        if key[0] not in sources
        and key not in worked_off
        and ((now := new.instances.get(key)) is None or now.term != row.term)
    }
    return (
        f"{', '.join(map(repr, sorted(left)))} will run on other service instances" if left else ""
    )


def _stage(stage: str, old: _Seen, new: _Seen) -> StageForecast:
    rows = [
        {i: row for (of, i), row in seen.instances.items() if of == stage} for seen in (old, new)
    ]
    parts = [
        {name: row.sidecar_id for (of, name), row in seen.partitions.items() if of == stage}
        for seen in (old, new)
    ]
    known = parts[0].keys()
    return StageForecast(
        stage=stage,
        before=len(rows[0]),
        after=len(rows[1]),
        instances=_instances(*rows),
        partitions=_moves(
            (parts[0].get(name, ""), parts[1].get(name, ""), name)
            for name in dict.fromkeys((*parts[0], *parts[1]))
        ),
        from_start=sum(bool(owner) and name not in known for name, owner in parts[1].items()),
    )


def _instances(
    old: Mapping[int, InstanceAssignment], new: Mapping[int, InstanceAssignment]
) -> tuple[Move, ...]:
    """Return the instances that start, stop or move.

    An instance that must drain first is replaced under a new index, so removed and added instances
    are paired in order and reported as moves.
    """
    moves = [
        (row.sidecar_id, new[index].sidecar_id, str(index))
        for index, row in old.items()
        if index in new and _runner(row) != _runner(new[index])
    ]
    gone = [index for index in old if index not in new]
    come = [index for index in new if index not in old]
    for left, taken in zip_longest(gone, come):
        moves.append(
            (
                "" if left is None else old[left].sidecar_id,
                "" if taken is None else new[taken].sidecar_id,
                str(left if taken is None else taken),
            )
        )
    return _moves(moves, same=True)


def _runner(row: InstanceAssignment) -> tuple[str, str, str]:
    return row.sidecar_id, row.boot_id, row.service_id


def _moves(found: Iterable[tuple[str, str, str]], *, same: bool = False) -> tuple[Move, ...]:
    """Group names by their move. Names that stay on a sidecar count only with `same`."""
    ways: defaultdict[tuple[str, str], list[str]] = defaultdict(list)
    for before, after, name in found:
        if same or before != after:
            ways[before, after].append(name)
    return tuple(Move(*way, tuple(names)) for way, names in sorted(ways.items()))
