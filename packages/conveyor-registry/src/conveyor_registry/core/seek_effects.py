"""What a seek or a state reset does to the stages of a pipeline."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from conveyor_raft.router import PartitionSeek, PipelineRecord, RouterState
from conveyor_registry.core.data_effects import DataEffect, EffectKind, counted, keeps_state
from conveyor_registry.core.matching import Matcher, parsed_pipeline
from conveyor_registry.model import Graph, ServiceKind

_TO_TIME = bytes(8) + b"#log:time:"


def is_to_time(seek: PartitionSeek) -> bool:
    """Return whether a seek is to a time, whose offset only the source can find."""
    return seek.position is not None and seek.position.startswith(_TO_TIME)


class SeekEffects:
    """The consequences of one seek.

    Args:
        state: The replicated state before the seek.
        record: The pipeline.
        source: The source stage.
        seeks: The new positions of its partitions.
        origin: The new input that the source adopts, if any. None of its records was read before.

    Attributes:
        stateful: The downstream transforms that keep state or may do so. The value tells whether
            that is certain.
    """

    def __init__(
        self,
        state: RouterState,
        record: PipelineRecord,
        source: str,
        seeks: Sequence[PartitionSeek],
        origin: str = "",
    ) -> None:
        self._origin = origin
        self._state = state
        self._of = record.pipeline_id
        self._source = source
        self._seeks = seeks
        pipeline, matcher = parsed_pipeline(record.manifest), Matcher(state)
        self._graph = Graph.of(pipeline)
        reached = self._graph.descendants([source])
        self._sources = {one.id for one in pipeline.stages if one.kind is ServiceKind.SOURCE}
        self._sinks = [one.id for one in pipeline.stages if one.sink and one.id in reached]
        self.stateful = {
            stage.id: keeps is not None
            for stage in pipeline.stages
            if stage.id in reached and (keeps := keeps_state(matcher, record, stage)) is not False
        }

    def effects(self, *, reset_state: bool) -> Iterator[DataEffect]:
        """Yield the effects on the source and on each downstream stage."""
        moves = [] if self._origin else [self._move(seek) for seek in self._seeks]
        if self._origin:
            yield DataEffect(
                self._source,
                EffectKind.NEW_INPUT,
                f"source {self._source!r} drops the positions of its previous input, and reads"
                f" {self._origin}; records that both inputs have are written again",
            )
        if skipped := sum(move for move in moves if move is not None and move > 0):
            message = f"source {self._source!r} skips {counted(skipped, 'offset')}"
            yield DataEffect(self._source, EffectKind.SKIPPED, message)
        is_back = any(move is not None and move < 0 for move in moves)
        rereads = is_back or None in moves
        condition = "" if is_back else "if the new position is an earlier one, "
        for stage, is_known in self.stateful.items():
            if reset_state:
                yield state_reset(stage, self._not_reread(stage))
            elif rereads:
                keeps = "keeps its state" if is_known else "is not running; if it has state, it"
                yield DataEffect(
                    stage,
                    EffectKind.COUNTED_TWICE,
                    f"{condition}stage {stage!r} {keeps}{' and' if is_known else ''} counts the"
                    " reread records twice; `--reset-state` empties the state",
                )
        for sink in self._sinks if rereads else ():
            yield DataEffect(
                sink,
                EffectKind.WRITTEN_AGAIN,
                f"{condition}sink {sink!r} writes the reread records again, even with exactly-once;"
                " remove its earlier rows first if you need each once",
            )

    def _move(self, seek: PartitionSeek) -> int | None:
        """Return how many offsets a partition moves (negative is back), or None if unknown."""
        now = self._state.positions.get((self._of, self._source, seek.partition))
        ordinal = 0 if now is None else now.ordinal
        if seek.position is None:
            return -max(ordinal, 1)  # Records may have been written beyond the committed position.
        if is_to_time(seek):
            return None
        if seek.ordinal != ordinal:
            return seek.ordinal - ordinal
        return 0 if now is not None and now.position == seek.position else None

    def _not_reread(self, stage: str) -> str:
        """Return the upstream sources that are not reread from the start, or `""`."""
        upstream = self._graph.ancestors([stage]) & self._sources
        from_start = {one.partition for one in self._seeks if one.position is None}
        begun = {
            one.stage
            for one in self._state.positions_of(self._of)
            if one.ordinal and (one.stage != self._source or one.partition not in from_start)
        }
        if any(
            is_to_time(one) or (one.position is not None and one.ordinal) for one in self._seeks
        ):
            begun.add(self._source)
        return ", ".join(map(repr, sorted(begun & upstream)))


def state_reset(stage: str, not_reread: str) -> DataEffect:
    """Return the effect of emptying a stage's state; `not_reread` names sources, or is empty."""
    message = f"stage {stage!r} starts with an empty state"
    if not_reread:
        message += f", without the earlier records of {not_reread}, which are not read again"
    return DataEffect(stage, EffectKind.STATE_RESET, f"{message}; rows in its own tables stay")
