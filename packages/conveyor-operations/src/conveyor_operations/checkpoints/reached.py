"""Compute the record IDs at which sources resume, so that transforms can check them.

After a crash, a source is read again from its committed position. Until it has caught up, the
transforms' state includes records beyond that position, and a checkpoint taken then would count
those records twice. A service with a database keeps deduplication records by record ID, so it can
detect this when given the ID of each partition's next record.

A record ID depends on the record's path (see `conveyor_sdk.carrier.lineage`): the stages that it
passed, and its index among each stage's outputs. Only the first few outputs of each stage are
tried. Tables have other paths than rows (`conveyor_sdk.carrier.table_paths`), which are tried too
where a stage may receive tables.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass, field

from conveyor_grpc.wire.checkpoint_pb2 import Position
from conveyor_registry.model import Order, Pipeline
from conveyor_registry.model.service_kind import ServiceKind
from conveyor_registry.model.storage_ids import identity
from conveyor_sdk.carrier import LINEAGE_BYTES, Origin, lineage, mix
from conveyor_sdk.carrier.lineage import cursor_id
from conveyor_sdk.carrier.table_paths import cut_path, table_path

OUTPUTS_MAX = 4
"""How many of a transform's outputs per record are followed."""
WAYS_MAX = 64
"""The maximum number of paths of each kind from one source to one stage."""


@dataclass(slots=True)
class _Paths:
    """The paths from one source to one stage, those of first outputs first.

    Attributes:
        rows: The paths on which there was no multi-row table.
        tables: The others.
    """

    rows: list[int] = field(default_factory=list)
    tables: list[int] = field(default_factory=list)


def reached(
    pipeline: Pipeline,
    positions: Iterable[Position],
    storage_ids: Mapping[str, str] | None = None,
    table_stages: Container[str] = (),
) -> dict[str, list[bytes]]:
    """Return, for each stage, the IDs that the next record of every partition would have there."""
    known: dict[str, dict[str, _Paths]] = {}
    found: dict[str, list[bytes]] = {}
    places, ids = list(positions), storage_ids or {}
    for stage in pipeline.stages:
        ways = _ways(pipeline, ids, table_stages, stage.id, known)
        lineages = found[stage.id] = []
        for one in places:
            if one.stage in ways:
                source = identity(ids, one.stage)
                origin = Origin(pipeline.id, source, one.partition, term=one.replay_term)
                paths = ways[one.stage].rows + ways[one.stage].tables
                lineages += [lineage(origin, one.ordinal, path) for path in paths]
                # The cursor is ahead of the position only after the routers were restored.
                lineages.append((cursor_id(origin) + one.ordinal + 1).to_bytes(LINEAGE_BYTES))
    return found


def _ways(
    pipeline: Pipeline,
    ids: Mapping[str, str],
    table_stages: Container[str],
    stage: str,
    known: dict[str, dict[str, _Paths]],
) -> dict[str, _Paths]:
    """Return the paths to a stage from each source, and cache them in `known`."""
    if stage in known:
        return known[stage]
    ways: dict[str, _Paths] = {}
    for edge in pipeline.edges:
        if edge.to_stage != stage:
            continue
        before = pipeline.stage(edge.from_stage)
        by_key = Order.KEY in {one.order for one in pipeline.edges if one.from_stage == before.id}
        if before.kind is ServiceKind.SOURCE:
            found = ways.setdefault(before.id, _Paths())
            found.rows.append(0)
            if stage in table_stages:  # A cut with one key bucket has the path of a whole table.
                found.tables += [cut_path(by_key=one) for one in sorted({False, by_key})]
            continue
        name = identity(ids, before.id)
        for source, paths in _ways(pipeline, ids, table_stages, before.id, known).items():
            found = ways.setdefault(source, _Paths())
            for one in range(OUTPUTS_MAX if before.kind is ServiceKind.TRANSFORM else 1):
                found.rows += [mix(path, name, one) for path in paths.rows]
                if stage in table_stages:
                    parents = paths.tables + paths.rows[:OUTPUTS_MAX]
                    found.tables += [table_path(path, name, one, by_key=by_key) for path in parents]
                found.tables += [mix(path, name, one) for path in paths.tables]
    for found in ways.values():
        del found.rows[WAYS_MAX:], found.tables[WAYS_MAX:]
    known[stage] = ways
    return ways
