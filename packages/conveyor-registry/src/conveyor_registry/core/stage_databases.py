"""Pin each stage of an exactly-once pipeline to its database.

A stage's state and deduplication records are in its database. An instance with a different database
would start from empty state and write records again, without any error.

The database that a stage has when its pipeline first runs is therefore recorded, and the stage is
never assigned to an instance that reports another one. If no instance has it, the stage waits. Only
an operator can change the database: by seeking the stage's sources to the start, by restoring a
transform's state, or with `abandonDatabase`. If instances have different copies of one file, only
those with the same copy are used. If the stage must restart and several copies exist, it waits
until one remains.

A service that reports no database is never excluded. A service that has not reached its database
yet is used only if there is no alternative and the stage's database is recorded. Calls carry the
database name, so the service itself rejects them if it has another.

Other pipelines require no database. For their transforms the planner records which one it has seen,
so that a later change can be checked for lost state even when the service is gone. These entries
share `PipelineRecord.databases`, under keys that are not valid stage IDs. Routers of the previous
release can read that field, so running a stateful pipeline does not rule out a downgrade.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from hashlib import blake2b

from conveyor_raft.router import (
    PartitionSeek,
    PipelineRecord,
    RouterCommand,
    RouterState,
)
from conveyor_raft.router.commands import SingleCommand
from conveyor_registry.core.matching import Candidate, Matcher, ServiceKey, parsed_pipeline
from conveyor_registry.model import Graph, Pipeline, Stage
from conveyor_registry.model.policies import Delivery
from conveyor_registry.model.service_kind import ServiceKind

NOT_REACHED = "?"
"""What a service reports while it has not reached its database."""
HAS_COPY = "has a copy of it"
"""Marks the reason of a stage that cannot restart until one copy of its database remains."""
_NAMED_MAX = 3
"""The maximum number of instances that a reason lists."""
_SEEN = "seen."
_KEY_LENGTH_MAX = 63


def name_of(said: str) -> str:
    """Return the name of a reported database without its copy ID, or `""` if unknown."""
    return "" if said == NOT_REACHED else said.partition("@")[0]


class StageDatabase:
    """Selects one stage's database and eligible instances for one plan.

    Args:
        stage: A stage of an exactly-once pipeline.
        recorded: The stage's recorded database, or an empty string.
        candidates: The candidates for the stage, sorted by service ID.
        running: The candidates that currently run it.

    Attributes:
        name: The stage's database from now on, or an empty string if it has none yet.
        admitted: The candidates that may run the stage.
    """

    def __init__(
        self,
        stage: Stage,
        recorded: str,
        candidates: Sequence[Candidate],
        running: Collection[ServiceKey] = (),
    ) -> None:
        self._stage = stage
        self._recorded = "" if recorded == stage.abandon_database else recorded
        best = _best_first(stage, candidates, running)
        self.name = self._recorded or next(map(name_of, best), "")
        copies = [one for one in best if name_of(one) == self.name]
        is_used = any(one.key in running and one.service.database in copies for one in candidates)
        self._in_doubt = bool(self._recorded) and len(copies) > 1 and not is_used
        """Whether it is unknown which copy is up to date, as after a pause."""
        self._copy = "" if self._in_doubt else next(iter(copies), "")
        """The copy in use, or an empty string if no usable service has the database."""
        self.admitted = [one for one in candidates if not self._objection(one)]
        self._left_out = [one for one in candidates if one.usable and self._objection(one)]

    @property
    def reason(self) -> str:
        """Which instances are excluded, why, and what to do. Empty if none is."""
        if not self._left_out:
            return ""
        stage, named = self._stage, self._left_out[:_NAMED_MAX]
        who = ", ".join(f"{one.service_id} {self._objection(one)}" for one in named)
        if more := len(self._left_out) - len(named):
            who += f", and {more} more"
        if not self.name:
            return f"stage {stage.id!r} waits for a database: {who}"
        if self._in_doubt:
            return (
                f"stage {stage.id!r} waits because there are several copies of its database"
                f" {self.name}: {who}. Stop the instances that do not have the most recently used"
                " copy"
            )
        if self.admitted:
            return (
                f"stage {stage.id!r} leaves out instances without its database {self.name}: {who}"
                " (give all instances the same database, or stop these)"
            )
        has_state = stage.kind is ServiceKind.TRANSFORM
        restore = "`conveyor checkpoint restore` or " if has_state else ""
        return (
            f"stage {stage.id!r} waits for its database {self.name}, which holds its progress:"
            f" {who}. Make the database available again. If it is lost, recover with {restore}"
            "`conveyor seek --to start` on each source, or continue without it by setting"
            f" `abandonDatabase: {self.name}` on the stage"
        )

    def _objection(self, one: Candidate) -> str:
        """Return why a service is excluded, or an empty string."""
        said = one.service.database
        if not said or said == self._copy:
            return ""
        if said == NOT_REACHED:
            if self._recorded and not self._copy:
                return ""
            cause = one.service.database_problem
            return f"has not connected to its database yet{f' ({cause})' if cause else ''}"
        if name_of(said) == self._stage.abandon_database:
            return f"has the abandoned database {name_of(said)}"
        if name_of(said) != self.name:
            return f"has {name_of(said)}"
        return HAS_COPY if (self._copy or self._in_doubt) and one.usable else ""


def _best_first(
    stage: Stage, candidates: Iterable[Candidate], running: Collection[ServiceKey]
) -> list[str]:
    """Return the databases of usable services: those in use first, then the most common."""
    named = [
        one
        for one in candidates
        if one.usable and name_of(one.service.database) not in {"", stage.abandon_database}
    ]
    counts = Counter(one.service.database for one in named)
    in_use = {one.service.database for one in named if one.key in running}
    return sorted(counts, key=lambda said: (said not in in_use, -counts[said]))


def databases_of(
    state: RouterState,
    record: PipelineRecord,
    pipeline: Pipeline,
    candidates: Mapping[str, Sequence[Candidate]],
) -> dict[str, StageDatabase]:
    """Return the `StageDatabase` of each stage that has or had a database."""
    if pipeline.delivery is not Delivery.EXACTLY_ONCE:
        return {}
    return {
        stage.id: StageDatabase(
            stage,
            record.databases.get(stage.id, ""),
            candidates[stage.id],
            {
                (row.sidecar_id, row.service_id)
                for row in state.instances_of(record.pipeline_id, stage.id)
            },
        )
        for stage in pipeline.stages
        if stage.id in record.databases or any(one.service.database for one in candidates[stage.id])
    }


def seen_key(stage: str) -> str:
    """Return the key in `PipelineRecord.databases` for the database a transform was seen with."""
    key = _SEEN + stage
    if len(key) <= _KEY_LENGTH_MAX:
        return key
    return _SEEN + blake2b(stage.encode(), digest_size=16).hexdigest()


def database_used(record: PipelineRecord, stage: str) -> str:
    """Return the database that a stage has run with, or `""` if none is known."""
    return record.databases.get(stage) or record.databases.get(seen_key(stage), "")


def required_databases(record: PipelineRecord) -> dict[str, str]:
    """Return, by stage, the database that its instances must have."""
    return {key: one for key, one in record.databases.items() if not key.startswith(_SEEN)}


def databases_seen(
    record: PipelineRecord, pipeline: Pipeline, placement: Mapping[str, Mapping[int, Candidate]]
) -> dict[str, str]:
    """Return the entries to record for the transforms of a pipeline that requires no databases."""
    if pipeline.delivery is Delivery.EXACTLY_ONCE:
        return {}
    seen = {}
    for stage in pipeline.stages:
        if stage.kind is ServiceKind.TRANSFORM:
            said = {one.service.database for one in placement[stage.id].values()}
            names, known = set(map(name_of, said)) - {""}, database_used(record, stage.id)
            if said != {""}:  # Otherwise the service keeps no state.
                seen[seen_key(stage.id)] = known if known in names or not names else min(names)
    return seen


def recording(record: PipelineRecord, names: Mapping[str, str]) -> Iterator[SingleCommand]:
    """Yield the command that records these stage databases, if they have changed."""
    named = {stage: name for stage, name in names.items() if name}
    if named != record.databases:
        yield RouterCommand.SetStageDatabases(pipeline_id=record.pipeline_id, databases=named)


def databases_given_up(
    state: RouterState,
    record: PipelineRecord,
    source: str,
    seeks: Sequence[PartitionSeek],
    *,
    restored: bool,
) -> Iterator[SingleCommand]:
    """Yield the commands that must be committed together with a source's seek.

    A downstream stage whose database is gone adopts the available one if all its input will be
    reread, or if it is a transform whose state has been `restored`. All stages then restart under
    new terms. Otherwise records queued for that stage would be counted in addition to the reread
    ones.
    """
    if not record.databases:
        return
    pipeline, names = parsed_pipeline(record.manifest), dict(record.databases)
    graph, matcher = Graph.of(pipeline), Matcher(state)
    places = {
        (row.stage, row.partition): row.ordinal > 0
        for row in state.positions_of(record.pipeline_id)
    } | {(source, one.partition): one.position is not None for one in seeks}
    sources = {one.id for one in pipeline.stages if one.kind is ServiceKind.SOURCE}
    begun = {stage for (stage, _), has_moved in places.items() if has_moved} & sources
    for stage in map(pipeline.stage, names.keys() & graph.descendants([source])):
        candidates = matcher.candidates_in(record, stage)
        registered = {name_of(one.service.database) for one in candidates}
        if restored and stage.kind is ServiceKind.TRANSFORM:
            # Among several databases, a restore has written into the stage's own.
            if len(registered) == 1:
                names[stage.id] = registered.pop() or names[stage.id]
        elif begun.isdisjoint(graph.ancestors([stage.id])):
            usable = [name_of(said) for said in _best_first(stage, candidates, ())]
            if names[stage.id] not in (usable or registered):
                names[stage.id] = next(iter(usable), "")
    if names != record.databases:
        of = record.pipeline_id
        for sidecar_id in sorted({row.sidecar_id for row in state.instances_of(of)}):
            yield RouterCommand.RevokePipeline(pipeline_id=of, sidecar_id=sidecar_id)
        yield from recording(record, names)
