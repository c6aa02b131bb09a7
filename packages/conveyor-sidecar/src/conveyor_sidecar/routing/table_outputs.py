"""Decides whether a stage emits tables or rows. See docs/internals/tables.md.

The result depends only on the manifest and on the routers' durable list of stages that accept
tables. Every sidecar therefore computes the same value, before and after a crash.
"""

from __future__ import annotations

from collections.abc import Container

from conveyor_registry import model
from conveyor_registry.model.table_edges import emits_tables
from conveyor_sdk.wire import tables_pb2
from conveyor_sidecar.core.table import TableOutput

TABLE_OUTPUTS = {
    TableOutput.ROWS: tables_pb2.TABLE_OUTPUT_UNSPECIFIED,
    TableOutput.WHOLE: tables_pb2.TABLE_OUTPUT_WHOLE,
    TableOutput.BY_KEY: tables_pb2.TABLE_OUTPUT_BY_KEY,
}


def table_output(pipeline: model.Pipeline, stage: str, accepting: Container[str]) -> TableOutput:
    """Return what a stage emits for a table, given the stages that accept tables."""
    if not emits_tables(pipeline, stage, accepting):
        return TableOutput.ROWS
    keyed = any(one.from_stage == stage and one.order is model.Order.KEY for one in pipeline.edges)
    return TableOutput.BY_KEY if keyed else TableOutput.WHOLE
