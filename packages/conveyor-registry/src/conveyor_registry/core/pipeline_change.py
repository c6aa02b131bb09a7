"""What a new document would do to a pipeline's state, positions and deduplication.

A stage's data belongs to its ID, so a stage whose ID disappears from the document loses it. This
module names each such loss. Those that would give a wrong result need the user's confirmation.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import cached_property

from conveyor_raft.router import PipelineRecord, RouterState
from conveyor_raft.router.commands import SingleCommand
from conveyor_registry.core.changed_ways import is_drained
from conveyor_registry.core.data_effects import (
    DataEffect,
    EffectKind,
    counted,
    has_run,
    is_transactional,
    keeps_state,
)
from conveyor_registry.core.matching import Matcher, parsed_pipeline
from conveyor_registry.core.stage_databases import NOT_REACHED, database_used, name_of
from conveyor_registry.core.stage_needs import missing_order
from conveyor_registry.core.stage_storage import pending_renames, predecessors, storage_commands
from conveyor_registry.model import (
    DocumentKey,
    DocumentRefused,
    Graph,
    Pipeline,
    Problem,
    ServiceDocument,
    ServiceKind,
    Stage,
    connector_of,
)
from conveyor_registry.model.policies import Delivery
from conveyor_registry.model.problem import Path


class PipelineChange:
    """The effects of applying a new document to an existing pipeline.

    Args:
        state: The replicated state.
        matcher: The matcher for that state.
        record: The current pipeline record.
        after: The new document.
        restored: If the document comes from a checkpoint, the current ID of each stage by its ID
            there. The caller then replaces all state and positions, so nothing counts as lost.
        dead_letters: The number of dead letters that the pipeline has.
        incompatible: Why a transform cannot use its state any more, by its current ID.

    Attributes:
        before: The current document.
        renames: The previous ID of each renamed stage, by its new ID.
    """

    def __init__(
        self,
        state: RouterState,
        matcher: Matcher,
        record: PipelineRecord,
        after: Pipeline,
        *,
        restored: Mapping[str, str] | None = None,
        dead_letters: int = 0,
        incompatible: Mapping[str, str] | None = None,
    ) -> None:
        self._state = state
        self._matcher = matcher
        self._record = record
        self.before = before = parsed_pipeline(record.manifest)
        self._after = after
        self._is_restore = restored is not None
        self._dead_letters = dead_letters
        self._incompatible = incompatible or {}
        self._old_ids = {stage.id for stage in before.stages}
        if restored is None:
            self.renames = pending_renames(before, after)
        else:
            self.renames = {
                stage.id: old
                for stage in after.stages
                if (old := restored.get(stage.id)) in self._old_ids and old != stage.id
            }
        self._continued = predecessors(before, after, self.renames)
        kept = set(self._continued.values())
        self._removed = [stage for stage in before.stages if stage.id not in kept]
        self._added = [stage for stage in after.stages if stage.id not in self._continued]

    @cached_property
    def effects(self) -> list[DataEffect]:
        """What happens to the data of each stage."""
        found = [self._renamed(new, old) for new, old in self.renames.items()]
        if self._is_restore or not has_run(self._state, self._record):
            return found
        for stage in self._removed:
            found += self._of_removed(stage)
        for new, old in self._continued.items():
            found += self._of_other_service(self.before.stage(old), self._after.stage(new))
            found += self._of_incompatible(self.before.stage(old))
        return found

    def problems(self) -> Iterator[Problem]:
        """Yield the problems with renames, which no confirmation can override."""
        for index, stage in enumerate(self._after.stages):
            path: Path = ("spec", "stages", index, "renamedFrom")
            if stage.id in self.renames:
                old = self.before.stage(self.renames[stage.id])
                if old.kind is not stage.kind:
                    yield Problem.error(
                        path,
                        f"stage {old.id!r} is a {old.kind.lower()}, and cannot be renamed to a"
                        f" {stage.kind.lower()}",
                    )
            elif stage.renamed_from and stage.id not in self._old_ids and not self._is_restore:
                yield Problem.warning(
                    path,
                    f"the pipeline has no stage {stage.renamed_from!r}, so nothing is carried over;"
                    f" its stages are {', '.join(sorted(self._old_ids))}",
                )

    def lost_order(self, given: Mapping[DocumentKey, ServiceDocument]) -> Iterator[Problem]:
        """Yield an error for each stage that has the order it needs, and would lose it.

        A connector's needs follow from its config, so the planner checks those of a new config once
        a host has built it. Only a source is assumed to keep its need for order by key.

        Args:
            given: The service documents that are applied together with the pipeline.
        """
        for new_id, old_id in self._continued.items():
            old, new = self.before.stage(old_id), self._after.stage(new_id)
            services = [one.service for one in self._matcher.candidates_in(self._record, old)]
            is_same = (old.service, old.version) == (new.service, new.version)
            if not is_same or not any(one.needs_order for one in services):
                continue
            by_partition = any(one.needs_partition_order for one in services)
            if missing_order(self.before, old, by_partition=by_partition):
                continue
            if before := self._matcher.connector(self._after.id, old):
                key = DocumentKey(new.kind, self._after.namespace, new.service)
                stored = self._matcher.document(self._after.namespace, new.kind, new.service)
                after = connector_of(self._after.id, new, given.get(key, stored))
                if after is None or after.name != before.name:
                    continue
                if after.config != before.config:
                    if new.kind is not ServiceKind.SOURCE:
                        continue
                    by_partition = False
            if missing := missing_order(self._after, new, by_partition=by_partition):
                yield Problem.error(
                    ("spec", "edges"), f"this change would stop stage {new.id!r}: {missing}"
                )

    def path_of(self, effect: DataEffect) -> Path:
        """Return the path in the new document that causes an effect."""
        old = self.before.stage(effect.stage)
        same = [self._after.stage(new) for new, one in self._continued.items() if one == old.id]
        stage = same[0] if same else self._successor(old)
        return ("spec",) if stage is None else ("spec", "stages", self._after.stages.index(stage))

    def commands(self) -> list[SingleCommand]:
        """Return the commands to commit before the document, once all effects are confirmed."""
        lost = {one.stage for one in self.effects if one.remedy}
        resets = lost & {*self._incompatible, *(stage.id for stage in self._removed)}
        return list(storage_commands(self._state, self._record, self.renames, resets))

    def _renamed(self, new: str, old: str) -> DataEffect:
        stage = self.before.stage(old)
        kept = "record IDs"
        if stage.kind is ServiceKind.SOURCE:
            kept = "positions, record IDs"
        elif keeps_state(self._matcher, self._record, stage) and old not in self._incompatible:
            kept = "state, deduplication records"
        elif stage.kind is ServiceKind.SINK:
            kept = "deduplication records"
        message = f"stage {old!r} is renamed to {new!r} and keeps its {kept} and dead letters"
        return DataEffect(new, EffectKind.RENAMED, message, other=old)

    def _of_removed(self, stage: Stage) -> Iterator[DataEffect]:
        successor = self._successor(stage)
        if stage.kind is ServiceKind.SOURCE:
            if successor is not None:
                yield from self._reread(stage, successor)
            return
        keeps = keeps_state(self._matcher, self._record, stage)
        # The service of a renamed function is gone; its replacement shows what kind it was.
        if keeps is None and successor is not None:
            keeps = is_transactional(self._matcher, self._record, successor)
        if keeps:
            starts = f"; {successor.id!r} starts with an empty state" if successor else ""
            message = f"the state of stage {stage.id!r} is lost{starts}"
            yield DataEffect(stage.id, EffectKind.STATE_LOST, message, _carry(stage, successor))
        elif successor is not None:
            yield from self._duplicates(stage, successor)
        if self._dead_letters:
            yield DataEffect(
                stage.id,
                EffectKind.DEAD_LETTERS,
                f"the pipeline has {counted(self._dead_letters, 'dead letter')}; any of stage"
                f" {stage.id!r} can then be redriven only with `--to STAGE`",
            )

    def _reread(self, stage: Stage, successor: Stage) -> Iterator[DataEffect]:
        of = self._record.pipeline_id
        partitions = self._state.partitions_of(of, stage.id)
        positions = [one for one in self._state.positions_of(of) if one.stage == stage.id]
        # Without a committed position, records may still have been read and written.
        if not positions and (not partitions or is_drained(self._state, self._record, self.before)):
            return
        reached = Graph.of(self._after).descendants([successor.id])
        sinks = [one.id for one in self._after.stages if one.sink and one.id in reached]
        yield DataEffect(
            stage.id,
            EffectKind.REREAD,
            f"the positions of source {stage.id!r} in {counted(len(partitions), 'partition')} are"
            f" lost; {successor.id!r} reads from the beginning, and everything is written again to"
            f" {', '.join(map(repr, sinks))}",
            _carry(stage, successor),
        )

    def _duplicates(self, stage: Stage, successor: Stage) -> Iterator[DataEffect]:
        """Report in-flight records that deduplicating stages would not recognize any more."""
        delivery = self._after.delivery
        if delivery is Delivery.EXACTLY_ONCE or is_drained(self._state, self._record, self.before):
            return  # With exactly-once, `changed_ways` requires a drained pipeline.
        is_promised = delivery is Delivery.EFFECTIVELY_ONCE
        reached = Graph.of(self._after).descendants([successor.id])
        affected = [
            one.id
            for one in self._after.stages
            if one.id in reached
            and ((is_promised and one.sink) or is_transactional(self._matcher, self._record, one))
        ]
        if not affected:
            return
        message = (
            f"records in flight through stage {stage.id!r} are redelivered as new ones, so"
            f" {', '.join(map(repr, affected))} may apply them twice"
        )
        remedy = f"{_carry(stage, successor)}, or pause the pipeline first"
        if is_promised:
            yield DataEffect(stage.id, EffectKind.DUPLICATES, message, remedy)
        else:
            yield DataEffect(stage.id, EffectKind.DUPLICATES, f"{message}. {remedy}")

    def _of_other_service(self, old: Stage, new: Stage) -> Iterator[DataEffect]:
        """Report a stage whose new service does not have the database with its state."""
        if old.service == new.service or not keeps_state(self._matcher, self._record, old):
            return
        if old.id == new.id and self._after.delivery is Delivery.EXACTLY_ONCE:
            return  # The stage waits for its database, and its status says so.
        said = self._databases(new)
        had = {database_used(self._record, old.id), *map(name_of, self._databases(old))} - {""}
        if not had or said == {""} or new.abandon_database in had:
            return
        if said and set(map(name_of, said)) <= had:
            return
        if not said or NOT_REACHED in said:
            message = (
                f"the state of stage {old.id!r} may be lost: transform {new.service!r} is not"
                " running or has not reached its database"
            )
            remedy = "Start the transform first"
        else:
            message = (
                f"the state of stage {old.id!r} is lost: it is in the database of transform"
                f" {old.service!r}, and transform {new.service!r} has another database"
            )
            remedy = (
                "Give it the same database (a default state file is named after its transform:"
                f' declare database=SqliteDatabase("{old.service}.state.sqlite"), or stop the'
                f" service and rename {old.service}.state.sqlite* to {new.service}.state.sqlite*)"
            )
        yield DataEffect(old.id, EffectKind.STATE_LOST, message, remedy)

    def _of_incompatible(self, stage: Stage) -> Iterator[DataEffect]:
        why = self._incompatible.get(stage.id)
        if why and stage.kind is ServiceKind.TRANSFORM and self._may_have_processed(stage):
            message = f"the state of stage {stage.id!r} is lost: {why:.1000}"
            remedy = "Undo the change, or make it in an additional stage"
            yield DataEffect(stage.id, EffectKind.STATE_LOST, message, remedy)

    def _may_have_processed(self, stage: Stage) -> bool:
        """Return False if no input was acknowledged, as when a query has a misspelled column."""
        of, upstream = self._record.pipeline_id, Graph.of(self.before).ancestors([stage.id])
        read = {one.stage for one in self._state.positions_of(of) if one.ordinal or one.position}
        return any(
            source.id in read
            or not self._state.partitions_of(of, source.id)  # Pushed records have no positions.
            for source in self.before.stages
            if source.source and source.id in upstream
        )

    def _databases(self, stage: Stage) -> set[str]:
        candidates = self._matcher.candidates_in(self._record, stage)
        return {one.service.database for one in candidates}

    def _successor(self, stage: Stage) -> Stage | None:
        """Return the added stage that most likely replaces a removed one."""
        added = [one for one in self._added if one.kind is stage.kind]
        if same := [one for one in added if one.service == stage.service]:
            return same[0]
        removed = [one for one in self._removed if one.kind is stage.kind]
        matched = {one.service for one in added} & {one.service for one in removed}
        added = [one for one in added if one.service not in matched]
        removed = [one for one in removed if one.service not in matched]
        if not added or stage not in removed:
            return None
        return added[min(removed.index(stage), len(added) - 1)]


def _carry(stage: Stage, successor: Stage | None) -> str:
    """Return how to keep the data of a removed stage."""
    if successor is None or successor.id == stage.id:
        return f"Keep the stage, or add `renamedFrom: {stage.id}` to the stage that replaces it"
    if successor.id == successor.service:
        return (
            f"If this is a rename, add `renamedFrom: {stage.id}` to stage {successor.id!r} (in the"
            f" short form, `renamedFrom: {{{successor.id}: {stage.id}}}` to the spec)"
        )
    return f"If this is a rename, add `renamedFrom: {stage.id}` to stage {successor.id!r}"


class DuplicatePipelines:
    """Finds the pipeline that a new one repeats, as when `metadata.name` was changed."""

    def __init__(self, state: RouterState) -> None:
        self._state = state

    def effects(self, document: Pipeline) -> list[DataEffect]:
        """Return what creating a pipeline does to data that another one has already written."""
        other = self._by_ends.get(_ends(document))
        if other is None:
            return []
        name = other.partition("/")[2]
        message = (
            f"pipeline {name!r} has the same sources and sinks. A pipeline cannot be renamed: this"
            " one starts with an empty state, reads from the beginning and writes everything again"
        )
        return [DataEffect("", EffectKind.DUPLICATE_PIPELINE, message, other=name)]

    @cached_property
    def _by_ends(self) -> dict[object, str]:
        found: dict[object, str] = {}
        for pipeline_id in sorted({key[0] for key in self._state.positions}):
            try:
                pipeline = parsed_pipeline(self._state.pipelines[pipeline_id].manifest)
            except DocumentRefused:
                continue
            found.setdefault(_ends(pipeline), pipeline_id)
        return found


def _ends(pipeline: Pipeline) -> object:
    return pipeline.namespace, frozenset(
        (stage.kind, stage.service, frozenset(stage.resolved().config.items()))
        for stage in pipeline.stages
        if stage.source or stage.sink
    )
