"""Decides whether a stage's outgoing edges can carry tables, or need single rows."""

from collections.abc import Container

from conveyor_registry.model.pipeline import Pipeline
from conveyor_registry.model.predicate import parse_predicate
from conveyor_registry.model.service_kind import ServiceKind

PER_ROW = frozenset({"key", "event_time"})
"""The fields that differ between the rows of one table."""


def emits_tables(pipeline: Pipeline, stage: str, accepting: Container[str]) -> bool:
    """Return whether a stage emits its tables as tables, given the stages that accept them."""
    edges = [edge for edge in pipeline.edges if edge.from_stage == stage]
    return bool(edges) and all(
        edge.to_stage in accepting
        and pipeline.stage(edge.to_stage).kind is not ServiceKind.LOOKUP
        and (edge.when is None or PER_ROW.isdisjoint(parse_predicate(edge.when).fields))
        for edge in edges
    )
