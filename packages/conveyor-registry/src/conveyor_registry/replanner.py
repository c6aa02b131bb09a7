"""An incremental planner whose cost is proportional to what has changed.

The leader calls it after each change. It returns the same commands as `conveyor_registry.plan`, but
examines only the affected pipelines, one at a time, so that the caller can do other work in
between. Unlike `plan`, it remembers when partitions last moved, and so enforces `rebalance.every`.

A pipeline is planned again when:

- Its replicated state changes: its document, phase, stage instances, source partitions, or whether
  a partition is finished.
- A dependency of its plan changes (`core/topics`): the documents and services that its stages can
  use, their sidecars, or a name similar to that of a missing service.
- The observations about it change, or one of its timeouts expires.
- Its previous plan returned commands, because their outcome is not known here.

A change in sidecar load alone triggers nothing. Load only determines where new instances go, and a
pipeline that needs new instances has commands to propose anyway.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import TypeVar

from conveyor_raft.router import (
    InstanceAssignment,
    PipelineRecord,
    RouterCommand,
    RouterState,
    SidecarRecord,
    Table,
)
from conveyor_registry.core import topics
from conveyor_registry.core.entries import entries
from conveyor_registry.core.handover import HandOver
from conveyor_registry.core.load import Load
from conveyor_registry.core.matching import Matcher, choice_of, fits
from conveyor_registry.core.observations import Observations
from conveyor_registry.core.pipeline_steps import PipelineSteps
from conveyor_registry.core.rebalancing import Deferral, RebalanceGate
from conveyor_registry.core.topics import Topic, Topics
from conveyor_registry.model import Match

V = TypeVar("V")


@dataclass(slots=True)
class _Followed:
    """The planner's cached data for one `RouterState` object."""

    state: RouterState
    matcher: Matcher
    revision: int
    concerned: set[str]
    """The pipelines that need planning."""
    sidecars: dict[str, SidecarRecord]
    topics: Topics = field(default_factory=Topics)
    choices: dict[tuple[str, str], dict[str, Match]] = field(default_factory=dict)
    """The `match` criteria of service documents, by kind and namespace, then by name."""
    shifts: dict[str, Mapping[str, int]] = field(default_factory=dict)
    """How each settled plan changes the load of the sidecars."""
    due_ms: dict[str, int] = field(default_factory=dict)
    """The next timeout of each pipeline."""
    gates: dict[str, dict[str, RebalanceGate]] = field(default_factory=dict)
    surplus: dict[str, tuple[InstanceAssignment, ...]] = field(default_factory=dict)


class Replanner:
    """An incremental version of `plan`. Create one for each term of leadership.

    Args:
        apart: Keep information about other namespaces out of a pipeline's reason.

    Attributes:
        planned: The number of times a pipeline has been planned, as a measure of cost.
    """

    def __init__(self, *, apart: bool = False) -> None:
        self._apart = apart
        self._known: _Followed | None = None
        self._seen = Observations()
        self.planned = 0

    @property
    def surplus(self) -> list[InstanceAssignment]:
        """The instances that exceed their stage's `parallelism` and must be removed."""
        if self._known is None:
            return []
        return [row for rows in self._known.surplus.values() for row in rows]

    def deferrals(self, pipeline_id: str) -> dict[str, Deferral]:
        """Return what the `rebalance` policy of each stage deferred in a pipeline's last plan."""
        gates = self._known.gates.get(pipeline_id, {}) if self._known else {}
        return {stage: gate.deferral for stage, gate in gates.items() if gate.deferral}

    def plan(
        self, state: RouterState, observations: Observations | None = None, now_ms: int = 0
    ) -> list[RouterCommand]:
        """Return the same commands as `conveyor_registry.plan` for these arguments."""
        steps = self.steps(state, observations, now_ms)
        return [command for commands in steps for command in commands]

    def steps(
        self, state: RouterState, observations: Observations | None = None, now_ms: int = 0
    ) -> Iterator[list[RouterCommand]]:
        """Plan one pipeline at a time and yield its commands, which may be an empty list.

        The state may change between steps; each step sees the current state. If the caller stops
        iterating, the remaining pipelines are planned in the next round.

        Args:
            state: The replicated state. Passing a different object replans every pipeline.
            observations: What the leader has learnt from heartbeats, which is not replicated.
            now_ms: The wall-clock time, comparable with log timestamps.
        """
        seen = observations or Observations()
        known = self._follow(state)
        if seen.drain_max_ms != self._seen.drain_max_ms:
            known.concerned |= state.pipelines.keys()
        known.concerned |= seen.changed_since(self._seen)
        known.concerned |= {one for one, due_ms in known.due_ms.items() if due_ms <= now_ms}
        self._seen = seen
        load = Load(state)
        hand_over = HandOver(state, seen.released, now_ms - seen.drain_max_ms, seen.worked_off)
        for pipeline_id in sorted(known.concerned | known.shifts.keys()):
            if pipeline_id not in known.concerned:
                load.add(known.shifts.get(pipeline_id, {}))
                continue
            record = state.pipelines.get(pipeline_id)
            if record is None:
                _forget(known, pipeline_id)
                continue
            steps = PipelineSteps(state, record, known.matcher, load, hand_over)
            commands = entries(steps.plan(seen, now_ms, known.gates.get(pipeline_id)))
            self.planned += 1
            _remember(known, record, steps, load.end(), steps.due_ms(seen.drain_max_ms, now_ms))
            if not commands:
                known.concerned.discard(pipeline_id)
            yield commands
            if self._follow(state) is not known:
                return

    def _follow(self, state: RouterState) -> _Followed:
        """Mark the pipelines that are affected by changes since the previous call."""
        known = self._known
        touched = None
        if known is not None and known.state is state:
            if known.revision == state.revision:
                return known
            touched = state.touched_since(known.revision)
        if known is None or touched is None:
            known = self._known = _Followed(
                state=state,
                matcher=Matcher(state, apart=self._apart),
                revision=state.revision,
                concerned=set(state.pipelines),
                sidecars=dict(state.sidecars),
            )
            return known
        known.revision = state.revision
        keys: dict[Table, list[str]] = {Table.SERVICES: [], Table.SIDECARS: []}
        about: list[Topic] = []
        for table, key in touched:
            if isinstance(key, str):
                keys.setdefault(table, []).append(key)
            else:
                kind, namespace, name = map(str, key)
                known.choices.get((kind, namespace), {}).pop(name, None)
                about.append(topics.service(kind, namespace, name))
                about.append(topics.document(kind, namespace, name))
        known.concerned.update(keys.get(Table.PIPELINES, ()))
        about += _about_sidecars(known, keys[Table.SIDECARS])
        known.concerned |= _by_services(known, keys[Table.SERVICES])
        known.concerned |= known.topics.of(about)
        return known


def _about_sidecars(known: _Followed, sidecar_ids: Iterable[str]) -> Iterator[Topic]:
    """Yield the topics of changed sidecars: what they run and what they could run."""
    for sidecar_id in sidecar_ids:
        yield topics.beside(sidecar_id)
        old, new = known.sidecars.pop(sidecar_id, None), known.state.sidecars.get(sidecar_id)
        if new is not None:
            known.sidecars[sidecar_id] = new
        for record in filter(None, (old, new)):
            yield topics.sidecars(record.namespace)
            for service_id in record.service_ids:
                yield from _about_service(known, service_id)


def _by_services(known: _Followed, service_ids: Iterable[str]) -> set[str]:
    """Return the pipelines that depend on the old or new state of changed services."""
    service_ids = list(service_ids)
    about = [topic for one in service_ids for topic in _about_service(known, one)]
    names: dict[tuple[str, str], list[str]] = defaultdict(list)
    for namespace, kind, name in known.matcher.renew(service_ids):
        about.append(topics.named(kind, name))
        names[kind, namespace].append(name)
    about += [topic for one in service_ids for topic in _about_service(known, one)]
    found = known.topics.of(about)
    for (kind, namespace), changed in names.items():
        gone = sum(not known.matcher.is_offered(namespace, kind, name) for name in changed)
        if known.matcher.compares(namespace, kind, more=gone):
            found |= known.topics.like(kind, namespace, changed)
        elif known.matcher.compares(namespace, kind):
            found |= known.topics.lacking(kind, namespace)
    return found


def _about_service(known: _Followed, service_id: str) -> Iterator[Topic]:
    """Yield the topics of a service and of every name under which stages can use it."""
    yield topics.runs(service_id)
    record = known.matcher.known(service_id)
    if record is None:
        return
    kind, namespace = record.service_type.value, record.namespace
    yield topics.service(kind, namespace, record.service_name)
    for name, match in known.choices.get((kind, namespace), {}).items():
        if fits(record, match):
            yield topics.service(kind, namespace, name)


def _forget(known: _Followed, pipeline_id: str) -> None:
    """Drop the cached data of a deleted pipeline."""
    known.concerned.discard(pipeline_id)
    known.topics.put(pipeline_id, ())
    for remembered in (known.shifts, known.due_ms, known.gates, known.surplus):
        remembered.pop(pipeline_id, None)


def _remember(
    known: _Followed,
    record: PipelineRecord,
    steps: PipelineSteps,
    shift: Mapping[str, int],
    due_ms: int | None,
) -> None:
    """Record the dependencies and timeouts that trigger a pipeline's next plan."""
    pipeline_id = record.pipeline_id
    _keep(known.shifts, pipeline_id, shift)
    _keep(known.gates, pipeline_id, steps.gates)
    _keep(known.due_ms, pipeline_id, due_ms)
    _keep(known.surplus, pipeline_id, tuple(steps.surplus))
    known.topics.put(pipeline_id, set(_rests_on(known, record, steps)))


def _rests_on(known: _Followed, record: PipelineRecord, steps: PipelineSteps) -> Iterator[Topic]:
    """Yield the dependencies of a plan, other than the pipeline's own state."""
    for sidecar_id, service_id in steps.owners:
        yield topics.beside(sidecar_id)
        yield topics.runs(service_id)
    pipeline = steps.pipeline
    if pipeline is None:
        return
    namespace = pipeline.namespace
    for stage in pipeline.stages:
        kind, name = stage.kind, stage.service
        connector = steps.connectors.get(stage.id)
        if connector is not None:
            yield topics.sidecars(namespace)
            yield topics.service(kind, namespace, connector.service)
        if connector is not None or not steps.is_active:
            yield topics.document(kind, namespace, name)
            continue
        yield topics.service(kind, namespace, name)
        document = known.matcher.document(namespace, stage.kind, name)
        if document is None:
            continue
        if document.spec.endpoint is not None:
            yield topics.sidecars(namespace)
        elif (match := choice_of(document)) is not None:
            known.choices.setdefault((kind, namespace), {})[name] = match
    if steps.lacks is not None:
        kind, name = steps.lacks.kind, steps.lacks.service
        yield topics.named(kind, name)
        if steps.meant:
            yield topics.service(kind, namespace, steps.meant)
        else:
            yield topics.lacking(kind, namespace, name)


def _keep(remembered: dict[str, V], pipeline_id: str, value: V | None) -> None:
    if value:
        remembered[pipeline_id] = value
    else:
        remembered.pop(pipeline_id, None)
