"""The effects of an operation on a stage's data, as far as the routers can tell."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum

from conveyor_raft.router import PipelinePhase, PipelineRecord, RouterState
from conveyor_registry.core.matching import Matcher, parsed_pipeline
from conveyor_registry.core.stage_databases import database_used
from conveyor_registry.model import DocumentRefused, ServiceKind, Stage


class EffectKind(StrEnum):
    """The values of `DataEffect.kind` in the API and in JSON output."""

    RENAMED = "renamed"
    STATE_LOST = "state-lost"
    REREAD = "reread"
    DUPLICATES = "duplicates"
    DEAD_LETTERS = "dead-letters"
    DUPLICATE_PIPELINE = "duplicate-pipeline"
    COUNTED_TWICE = "counted-twice"
    WRITTEN_AGAIN = "written-again"
    SKIPPED = "skipped"
    NEW_INPUT = "new-input"
    STATE_RESET = "state-reset"
    LEFT_BEHIND = "left-behind"


@dataclass(frozen=True, slots=True)
class DataEffect:
    """One consequence of an apply, a seek, a reset or a delete.

    Attributes:
        stage: The stage whose data is affected, or an empty string for the whole pipeline.
        kind: The kind of effect.
        message: A description for the user.
        remedy: How to avoid the effect. An effect that has a remedy needs the user's confirmation.
        other: The previous ID of a renamed stage, or the pipeline that is duplicated.
    """

    stage: str
    kind: EffectKind
    message: str
    remedy: str = ""
    other: str = ""


def keeps_state(matcher: Matcher, record: PipelineRecord, stage: Stage) -> bool | None:
    """Return whether a stage keeps state, or None if its service is not registered."""
    if stage.kind is not ServiceKind.TRANSFORM:
        return False
    return bool(database_used(record, stage.id)) or is_transactional(matcher, record, stage)


def is_transactional(matcher: Matcher, record: PipelineRecord, stage: Stage) -> bool | None:
    """Return whether a stage's service has a database, or None if it is not registered."""
    candidates = matcher.candidates_in(record, stage)
    return any(one.service.transactional for one in candidates) if candidates else None


def left_behind(state: RouterState, record: PipelineRecord) -> Iterator[DataEffect]:
    """Yield the data that remains in the stages' databases when a pipeline is deleted."""
    try:
        stages = parsed_pipeline(record.manifest).stages if has_run(state, record) else ()
    except DocumentRefused:  # A document from a later release can still be deleted.
        return
    matcher = Matcher(state)
    for stage in stages:
        if stage.kind not in {ServiceKind.TRANSFORM, ServiceKind.SINK}:
            continue
        stores = bool(database_used(record, stage.id)) or is_transactional(matcher, record, stage)
        if stores is False:
            continue
        what = "state, deduplication records and retained outputs"
        if stage.kind is ServiceKind.SINK:
            what = "deduplication records"
        where = f"the database of {stage.kind.lower()} {stage.service!r}"
        condition = "" if stores else ", if it has one"
        message = f"the {what} of stage {stage.id!r} stay in {where}{condition}"
        yield DataEffect(stage.id, EffectKind.LEFT_BEHIND, message)


def has_run(state: RouterState, record: PipelineRecord) -> bool:
    """Whether records may have entered a pipeline.

    Partitions and databases are recorded only once every stage has a service.
    """
    return bool(record.databases or state.partitions_of(record.pipeline_id)) or (
        record.phase is not PipelinePhase.PENDING and bool(state.instances_of(record.pipeline_id))
    )


def counted(number: int, noun: str) -> str:
    """Return a number with its noun, such as `1 partition` or `1,200 records`."""
    return f"{number:,} {noun}{'' if number == 1 else 's'}"
