"""Compute the record IDs at which sources resume, so that transforms can check them.

After a crash, a source is read again from its committed position. Until it has caught up, the
transforms' state includes records beyond that position, and a checkpoint taken then would count
those records twice. A service with a database keeps deduplication records by record ID, so it can
detect this when given the ID of each partition's next record.

A record ID depends on the record's path (see `conveyor_sdk.carrier.lineage`): the stages that it
passed, and its index among each stage's outputs. Only the first few outputs of each stage are
tried.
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
"""How many of a transform's outputs per record are followed."""
WAYS_MAX = 64
"""The maximum number of paths from one source to one stage."""

_Ways = Mapping[str, Sequence[int]]
"""The paths of the records from each source stage."""


def reached(
    pipeline: Pipeline, positions: Iterable[Position], storage_ids: Mapping[str, str] | None = None
) -> dict[str, list[bytes]]:
    """Return, for each stage, the IDs that the next record of every partition would have there."""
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
    """Return the paths to a stage, and cache them in `known`."""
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
