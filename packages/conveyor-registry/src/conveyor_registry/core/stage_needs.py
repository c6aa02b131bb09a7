"""Check what a stage's service requires of the rest of its pipeline.

Without the order or the stable offsets that it asks for, a service would give a wrong result
without any error. The pipeline is Pending instead.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from operator import attrgetter
from typing import Protocol

from conveyor_registry.model import Graph, Order, Pipeline, ServiceKind, Stage

_has_stable_offsets = attrgetter("service.stable_offsets")
_needs_order = attrgetter("service.needs_order")
_needs_partition_order = attrgetter("service.needs_partition_order")
_needs_stable_offsets = attrgetter("service.needs_stable_offsets")


class Candidate(Protocol):
    """An instance that could run a stage."""

    @property
    def service(self) -> object:
        """Its description, with `stable_offsets` and the `needs_*` attributes."""


def unmet_needs(pipeline: Pipeline, candidates: Mapping[str, Sequence[Candidate]]) -> Iterator[str]:
    """Yield a reason, with its remedy, for each requirement that the pipeline does not meet."""
    for stage in pipeline.stages:
        if any(map(_needs_order, candidates[stage.id])):
            by_partition = any(map(_needs_partition_order, candidates[stage.id]))
            if missing := missing_order(pipeline, stage, by_partition=by_partition):
                yield f"stage {stage.id!r} waits: {missing}"
        if any(map(_needs_stable_offsets, candidates[stage.id])):
            yield from _unstable(pipeline, stage, candidates)


def missing_order(pipeline: Pipeline, stage: Stage, *, by_partition: bool) -> str:
    """Describe any unordered edges downstream of a source, or upstream of another stage."""
    graph = Graph.of(pipeline)
    reach = graph.descendants if stage.kind is ServiceKind.SOURCE else graph.ancestors
    way = {stage.id, *reach([stage.id])}
    enough = (Order.PARTITION,) if by_partition else (Order.KEY, Order.PARTITION)
    unordered = [
        edge.id
        for edge in pipeline.edges
        if edge.order not in enough and edge.from_stage in way and edge.to_stage in way
    ]
    if not unordered:
        return ""
    settings = " or ".join(f"`order: {order.value}`" for order in enough)
    return (
        f"it needs the records of each {enough[0].value} in order."
        f" Set {settings} under `edges` for {', '.join(unordered)}"
    )


def _unstable(
    pipeline: Pipeline, stage: Stage, candidates: Mapping[str, Sequence[Candidate]]
) -> Iterator[str]:
    upstream = Graph.of(pipeline).ancestors([stage.id]) - {stage.id}
    for source in pipeline.stages:
        is_feeding = source.kind is ServiceKind.SOURCE and source.id in upstream
        if is_feeding and not all(map(_has_stable_offsets, candidates[source.id])):
            yield (
                f"stage {stage.id!r} waits: it needs stable offsets to recognize replayed records,"
                f" and source {source.id!r} has none. Use a source with stable offsets, or remove"
                " the stage and let the sink ignore duplicates"
            )
