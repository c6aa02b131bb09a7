"""Decides whether a stage emits tables or rows. See docs/internals/tables.md.

The result depends only on the manifest and on the routers' durable list of stages that accept
tables. Every sidecar therefore computes the same value, before and after a crash.
"""

from __future__ import annotations

from collections.abc import Container

from conveyor_registry import model
from conveyor_sdk.wire import tables_pb2
from conveyor_sidecar.core.table import TableOutput

TABLE_OUTPUTS = {
    TableOutput.ROWS: tables_pb2.TABLE_OUTPUT_UNSPECIFIED,
    TableOutput.WHOLE: tables_pb2.TABLE_OUTPUT_WHOLE,
    TableOutput.BY_KEY: tables_pb2.TABLE_OUTPUT_BY_KEY,
}

PER_ROW = frozenset({"key", "event_time"})
"""The fields that differ between the rows of one table."""


def table_output(pipeline: model.Pipeline, stage: str, accepting: Container[str]) -> TableOutput:
    """Return what a stage emits for a table, given the stages that accept tables."""
    edges = [edge for edge in pipeline.edges if edge.from_stage == stage]
    if not edges or not all(_carries_tables(pipeline, edge, accepting) for edge in edges):
        return TableOutput.ROWS
    keyed = any(edge.order is model.Order.KEY for edge in edges)
    return TableOutput.BY_KEY if keyed else TableOutput.WHOLE


def _carries_tables(pipeline: model.Pipeline, edge: model.Edge, accepting: Container[str]) -> bool:
    return (
        edge.to_stage in accepting
        and pipeline.stage(edge.to_stage).kind is not model.ServiceKind.LOOKUP
        and (edge.when is None or PER_ROW.isdisjoint(model.parse_predicate(edge.when).fields))
    )
