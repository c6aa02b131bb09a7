"""Choose the connector hosts that run the services of connector stages.

A connector stage has no service until a host builds one. The planner therefore first records the
stage's hosts, the routing tables pass the stage to them, and the services that they then register
are placed like any others.

Invariants:

- A stage gets `parallelism` hosts (default one) of its namespace that can run its connector and
  have its labels.
- A host keeps a stage while it is healthy and not draining, in every phase of the pipeline. A seek,
  a checkpoint or a redrive needs the services of a pipeline that is not running.
- A lost host stays chosen until another can replace it. A replaced host keeps the service until its
  instance has drained.
- Only a service that was built from the current configuration is a candidate.
- A stage that uses local paths has no candidate while it could run on more hosts than it asks for,
  because each host has different files.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from zlib import crc32

from conveyor_raft.router import (
    InstanceAssignment,
    PipelineRecord,
    RouterCommand,
    RouterState,
    ServiceHealth,
    SidecarRecord,
)
from conveyor_raft.router.commands import SingleCommand
from conveyor_registry.core import host_reasons
from conveyor_registry.core.host_reasons import offered
from conveyor_registry.core.load import Load
from conveyor_registry.core.matching import Candidate, Matcher
from conveyor_registry.core.stage_storage import is_outdated
from conveyor_registry.model import Pipeline, Stage, StageConnector


class PipelineHosts:
    """The hosts of one pipeline's connector stages, for one plan.

    Attributes:
        stages: The choice for each connector stage.
    """

    def __init__(
        self,
        state: RouterState,
        record: PipelineRecord,
        pipeline: Pipeline,
        matcher: Matcher,
        load: Load,
    ) -> None:
        self._state = state
        self._record = record
        self._pipeline = pipeline
        self._matcher = matcher
        self.stages: dict[str, StageHosts] = {}
        in_use = {one for hosts in record.hosts.values() for one in hosts}
        for stage in pipeline.stages:
            if connector := matcher.connector(record.pipeline_id, stage):
                one = StageHosts(
                    state, record, stage, connector, hosts=self._hosts, matcher=matcher
                )
                load.come(one.choose(in_use, load))
                in_use.update(one.chosen)
                self.stages[stage.id] = one

    @cached_property
    def _hosts(self) -> list[SidecarRecord]:
        sidecars, namespace = self._state.sidecars, self._pipeline.namespace
        found = (one for one in sidecars.values() if one.host and one.namespace == namespace)
        return sorted((one for one in found if not one.worker_of), key=lambda one: one.sidecar_id)

    def commands(self) -> Iterator[SingleCommand]:
        """Yield the command that records the hosts, if they have changed."""
        hosts = {stage: one.sidecar_ids for stage, one in self.stages.items() if one.sidecar_ids}
        if hosts != self._record.hosts:
            yield RouterCommand.SetStageHosts(pipeline_id=self._record.pipeline_id, hosts=hosts)

    def candidates(self, stage: Stage) -> list[Candidate]:
        """Return the candidates for any stage of the pipeline, sorted by service ID."""
        if stage.id in self.stages:
            return self.stages[stage.id].candidates
        found = self._matcher.candidates(self._pipeline.namespace, stage)
        return [self._if_upgraded(one) for one in found] if self.stages else found

    def _if_upgraded(self, one: Candidate) -> Candidate:
        """Exclude a sidecar that cannot read the pipeline's manifest."""
        if not is_outdated(self._state.sidecars[one.sidecar_id]):
            return one
        obstacle = f"sidecar {one.sidecar_id} is too old for pipelines with connectors; upgrade it"
        return replace(one, usable=False, obstacle=obstacle)


class StageHosts:
    """The hosts of one connector stage. Call `choose` first.

    Attributes:
        connector: The stage's connector.
        chosen: The sidecars whose hosts should run the stage.
    """

    def __init__(
        self,
        state: RouterState,
        record: PipelineRecord,
        stage: Stage,
        connector: StageConnector,
        *,
        hosts: Sequence[SidecarRecord],
        matcher: Matcher,
    ) -> None:
        self._state = state
        self._record = record
        self._stage = stage.id
        self._wanted = stage.parallelism or 1
        self._hosts = hosts
        self._matcher = matcher
        self._recorded = record.hosts.get(stage.id, ())
        self._rows = state.instances_of(record.pipeline_id, stage.id)
        self._able = {
            one.sidecar_id: one
            for one in hosts
            if one.host and connector.fits(one.host.labels)
            if (found := offered(one, connector)) and not found.problem
        }
        self.connector = connector
        self.chosen: list[str] = []

    def choose(self, in_use: Collection[str], load: Load) -> list[str]:
        """Choose the hosts, and return those that are new.

        Args:
            in_use: The hosts of the pipeline's other stages. They are preferred, because records
                between two stages on one sidecar stay in its process.
            load: The instances per sidecar.
        """
        ready = {name for name, one in self._able.items() if _is_ready(one)}
        kept = [one for one in self._recorded if one in ready]
        if len(kept) > self._wanted:  # The instances with the highest indexes are the surplus.
            first = _first_indexes(self._rows, self._matcher)
            kept = sorted(kept, key=lambda one: (one not in first, first.get(one)))[: self._wanted]
        of = self._record.pipeline_id
        new = sorted(
            ready.difference(self._recorded),
            key=lambda one: (one not in in_use, load.get(one), crc32(f"{of}/{one}".encode()), one),
        )[: self._wanted - len(kept)]
        lost = [one for one in self._recorded if one not in ready and self._may_return(one)]
        self.chosen = [*kept, *new, *lost][: self._wanted]
        return new

    def _may_return(self, sidecar_id: str) -> bool:
        sidecar = self._state.sidecars.get(sidecar_id)
        if sidecar is None:
            return True
        if sidecar.draining or sidecar.namespace != self._record.pipeline_id.partition("/")[0]:
            return False
        return sidecar.host is None or sidecar_id in self._able

    @cached_property
    def sidecar_ids(self) -> tuple[str, ...]:
        """The chosen hosts, followed by those whose instances have yet to drain."""
        running = _first_indexes(self._rows, self._matcher)
        leaving = (one for one in self._recorded if one in running and one not in self.chosen)
        return (*self.chosen, *leaving)

    @cached_property
    def _built(self) -> list[Candidate]:
        """The best service of each host. The workers of one sidecar all register a source."""
        ailing = [one for one in self.sidecar_ids if one in self._able]
        hosts = {*self.chosen, *(one for one in ailing if not _is_ready(self._able[one]))}
        running = {row.service_id for row in self._rows}
        best: dict[str, Candidate] = {}
        for one in sorted(
            self._matcher.built(self._record, self._stage, self.connector, hosts),
            key=lambda one: (not one.usable, one.service_id not in running),
        ):
            best.setdefault(self._matcher.host_of(one.sidecar_id), one)
        return sorted(best.values(), key=lambda one: one.service_id)

    @cached_property
    def _is_ambiguous(self) -> bool:
        is_local = any(one.service.uses_local_paths for one in self._built)
        return is_local and len(self._able) > self._wanted

    @cached_property
    def candidates(self) -> list[Candidate]:
        """The services that may run the stage."""
        return [] if self._is_ambiguous else [o for o in self._built if not o.service.problem]

    @cached_property
    def starting(self) -> list[str]:
        """The hosts that have yet to build the stage's service."""
        done = {self._matcher.host_of(one.sidecar_id) for one in self._built}
        able = (self._able[one] for one in self.chosen if one in self._able and one not in done)
        return [one.sidecar_id for one in able if _is_ready(one)]

    @property
    def problem(self) -> str:
        """Why a host or service is missing and what to do, or `""` if it suffices to wait."""
        waits = f"stage {self._stage!r} waits: "
        if rejected := next((one for one in self._built if one.service.problem), None):
            return host_reasons.rejected(self._stage, rejected, alone=not self.candidates)
        if self._is_ambiguous:
            return waits + host_reasons.ambiguous(list(self._able), self._wanted)
        if self.candidates or self.starting:
            return ""
        namespace = self._record.pipeline_id.partition("/")[0]
        return waits + host_reasons.no_host(namespace, self.connector, self._hosts)

    @property
    def reason(self) -> str:
        """Like `problem`, but also reports a stage whose service is being built."""
        if self.problem or self.candidates:
            return self.problem
        return f"stage {self._stage!r} is starting on connector host {', '.join(self.starting)}"


def _is_ready(sidecar: SidecarRecord) -> bool:
    return sidecar.health is not ServiceHealth.UNHEALTHY and not sidecar.draining


def _first_indexes(rows: Iterable[InstanceAssignment], matcher: Matcher) -> Mapping[str, int]:
    """Return the lowest instance index on each host. The rows are sorted by index."""
    first: dict[str, int] = {}
    for row in rows:
        first.setdefault(matcher.host_of(row.sidecar_id), row.index)
    return first
