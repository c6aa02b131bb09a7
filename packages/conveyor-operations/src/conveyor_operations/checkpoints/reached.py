"""Where sources go on, in the words in which transforms note the records that they have handled.

After a crash a source is read again from its committed position. Until it has come to where it was,
transforms remember records that the positions do not have yet: a checkpoint of that moment would
count them twice. Services with a database note which records they have handled, by lineage; so they
can tell, if they are asked with the lineage of each partition's next record.

A lineage depends on the way that a record has come (`conveyor_sdk.carrier.lineage`): through which
stages, and as which output of theirs. Not all ways are tried, but the first outputs of each stage.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from conveyor_grpc.wire.checkpoint_pb2 import Position
from conveyor_registry.model import Pipeline
from conveyor_registry.model.service_kind import ServiceKind
from conveyor_registry.model.storage_ids import identity
from conveyor_sdk.carrier import LINEAGE_BYTES, Origin, lineage, mix
from conveyor_sdk.carrier.lineage import cursor_id

OUTPUTS_MAX = 4
"""Of a transform's outputs for one record, so many are followed."""
WAYS_MAX = 64
"""From one source to one stage."""

_Ways = Mapping[str, Sequence[int]]
"""By source stage, the paths of records that come from there."""


def reached(
    pipeline: Pipeline, positions: Iterable[Position], storage_ids: Mapping[str, str] | None = None
) -> dict[str, list[bytes]]:
    """Return, for each stage, the lineages that the next records of all partitions would have."""
    known: dict[str, _Ways] = {}
    found: dict[str, list[bytes]] = {}
    places, ids = list(positions), storage_ids or {}
    for stage in pipeline.stages:
        ways = _ways(pipeline, ids, stage.id, known)
        lineages = found[stage.id] = []
        for one in places:
            if one.stage in ways:
                source = identity(ids, one.stage)
                origin = Origin(pipeline.id, source, one.partition, term=one.replay_term)
                lineages += [lineage(origin, one.ordinal, path) for path in ways[one.stage]]
                # The cursor is ahead of the position only after the routers were restored.
                lineages.append((cursor_id(origin) + one.ordinal + 1).to_bytes(LINEAGE_BYTES))
    return found


def _ways(pipeline: Pipeline, ids: Mapping[str, str], stage: str, known: dict[str, _Ways]) -> _Ways:
    """Return the ways to a stage, and remember them."""
    if stage not in known:
        ways: dict[str, list[int]] = {}
        for edge in pipeline.edges:
            if edge.to_stage != stage:
                continue
            before = pipeline.stage(edge.from_stage)
            if before.kind is ServiceKind.SOURCE:
                ways.setdefault(before.id, []).append(0)
                continue
            outputs = OUTPUTS_MAX if before.kind is ServiceKind.TRANSFORM else 1
            for source, paths in _ways(pipeline, ids, before.id, known).items():
                name = identity(ids, before.id)
                more = [mix(path, name, one) for one in range(outputs) for path in paths]
                ways.setdefault(source, []).extend(more)
        known[stage] = {source: paths[:WAYS_MAX] for source, paths in ways.items()}
    return known[stage]
