"""Pin each source stage to the input that its positions belong to.

A source that is pointed at another topic, table or directory would resume it at the positions of
the previous one, and skip records without any error. The origin that a source reports is therefore
recorded, and the stage is never assigned to an instance that reports another. A seek adopts the new
origin.

A stage without positions has nothing to protect, and adopts a new origin automatically. Its
partitions are then reset as by a seek, because records of the previous input may have been written
under the same record IDs. A service that reports no origin is never excluded.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from conveyor_raft.router import PartitionSeek, PipelineRecord, RouterCommand, RouterState
from conveyor_raft.router.commands import SingleCommand
from conveyor_registry.core.entries import lists
from conveyor_registry.core.matching import Candidate, Matcher, parsed_pipeline


class StageOrigin:
    """Selects one source stage's origin and eligible instances for one plan.

    Attributes:
        admitted: The candidates that may run the stage.
        restarts: Whether the stage adopts a new origin, so that its finished partitions are not.
    """

    def __init__(
        self,
        state: RouterState,
        record: PipelineRecord,
        stage: str,
        candidates: Sequence[Candidate],
    ) -> None:
        self._state = state
        self._of = record.pipeline_id
        self._stage = stage
        self._name = self._recorded = record.origins.get(stage, "")
        other = _other(self._recorded, candidates)
        if other and not (self._recorded and self._has_positions()):
            self._name = other
        self.restarts = self._recorded not in {"", self._name}
        allowed = {"", self._name}
        self.admitted = [o for o in candidates if not self._name or o.service.origin in allowed]
        self._left_out = [o for o in candidates if o.usable and o.service.origin not in allowed]

    def _has_positions(self) -> bool:
        return any(
            one.stage == self._stage and (one.ordinal or one.position)
            for one in self._state.positions_of(self._of)
        )

    @property
    def reason(self) -> str:
        """Which instances are excluded, why, and what to do. Empty if none is."""
        if not self._left_out:
            return ""
        first = self._left_out[0]
        if self.admitted:
            return (
                f"stage {self._stage!r} leaves out instances that do not read {self._name}:"
                f" {first.service_id} reads {first.service.origin} (give all instances the same"
                " input, or stop these)"
            )
        namespace, _, name = self._of.partition("/")
        return (
            f"stage {self._stage!r} waits: its positions belong to another input. Restore that"
            f" input, or run `conveyor seek {name} -n {namespace} --stage {self._stage} --to start`"
            f" to read the new one (it was {self._name}, and is now {first.service.origin})"
        )

    def commands(self) -> Iterator[SingleCommand]:
        """Yield the commands that record a new origin."""
        if self._name == self._recorded:
            return
        yield RouterCommand.SetStageOrigins(pipeline_id=self._of, origins={self._stage: self._name})
        rows = self._state.partitions_of(self._of, self._stage) if self.restarts else ()
        for seeks in lists([PartitionSeek(partition=row.partition) for row in rows]):
            yield RouterCommand.SeekPartitions(
                pipeline_id=self._of, stage=self._stage, partitions=seeks
            )


def _other(recorded: str, candidates: Sequence[Candidate]) -> str:
    """Return the most common origin of usable services, or `""` if any has the recorded one."""
    if recorded and any(one.service.origin == recorded for one in candidates):
        return ""
    counts = Counter(one.service.origin for one in candidates if one.usable and one.service.origin)
    return max(counts, key=counts.__getitem__, default="")


def origins_of(
    state: RouterState, record: PipelineRecord, candidates: Mapping[str, Sequence[Candidate]]
) -> dict[str, StageOrigin]:
    """Return the `StageOrigin` of each of these source stages that reports one."""
    return {
        stage: StageOrigin(state, record, stage, found)
        for stage, found in candidates.items()
        if any(one.service.origin and not one.service.push for one in found)
    }


def awaited_origin(state: RouterState, record: PipelineRecord, source: str) -> str:
    """Return the new origin that a seek of this source adopts, or `""` if there is none."""
    recorded = record.origins.get(source)
    if not recorded:
        return ""
    stage = parsed_pipeline(record.manifest).stage(source)
    return _other(recorded, Matcher(state).candidates_in(record, stage))
