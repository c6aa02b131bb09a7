"""Checks a query against the columns that arrive, and stops the stage if it does not fit them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import pyarrow as pa

from conveyor_sdk.errors import Busy, Reject
from conveyor_sdk.state.advice import warn_once
from conveyor_sdk.state.name_kinds import RETRY_AFTER_S
from conveyor_sql.errors import QueryError
from conveyor_sql.plan import Input
from conveyor_sql.running.flow import Flow
from conveyor_sql.running.names import spelled
from conveyor_sql.text_columns import order_warnings


@contextmanager
def stopping() -> Iterator[None]:
    """Have the input retried after an error in the query, because no row is at fault."""
    try:
        yield
    except QueryError as error:
        raise Busy(
            f"{error}\nNo record is lost. Correct the query, or declare the input's columns under "
            "`types` (schema= in Python) if records may omit a field, or have times as text. "
            "For example, `types: {note: text}` reads a missing field `note` as NULL.",
            after=RETRY_AFTER_S,
        ) from None


def check_columns(flow: Flow, node: Input, table: pa.Table, before: Flow | None) -> None:
    """Check every node whose inputs are known.

    Args:
        flow: The query, with the columns of the new rows.
        node: The input that receives them.
        table: The new rows, with their unused columns, from which DuckDB suggests names.
        before: The query with the former columns, if the rows are to blame for changing them.

    Raises:
        QueryError: The query does not fit. The position refers to the user's text.
        Reject: It did fit before.
    """
    if (error := _misfit(flow)) is None:
        for warning in order_warnings(flow.graph.plan.query, table):
            warn_once((flow.graph.plan.query, warning), warning)
        return
    lacks_field = error.message.startswith("Could not find key")  # A later record may have it.
    if before is not None and not lacks_field and _misfit(before) is None:
        raise Reject(f"the row has a type that the query cannot process: {error.message}")
    tables = {one.stream: flow.empty(name) for name, one in flow.graph.inputs.items()}
    try:
        flow.graph.sandbox.describe(flow.graph.plan.query, tables | {node.stream: table[:0]})
    except QueryError as located:
        # A guess for another stream can cause an error of its own.
        if flow.is_known(flow.graph.result) or located.message[:30] == error.message[:30]:
            raise
    raise QueryError(error.message, rewrite=error.rewrite)


def _new_tuple(flow: Flow, name: str) -> str:
    """Return a node's column with a tuple, which Arrow turns into a struct with other casts."""

    def with_tuples(node: str) -> list[str]:
        nested = [field for field in flow.empty(node).schema if field.type.num_fields]
        return [field.name for field in nested if "struct<element1: " in str(field.type)]

    found = [] if name in flow.graph.inputs else with_tuples(name)
    return found[0] if found and not any(map(with_tuples, flow.graph.inputs)) else ""


def _misfit(flow: Flow) -> QueryError | None:
    for node in flow.graph.plan.nodes:
        try:
            names = flow.empty(node.name).column_names if flow.is_known(node.name) else []
            if names and node.name == flow.graph.result:
                flow.named(flow.empty(node.name))  # Only the whole query shows ambiguous names.
        except QueryError as error:
            return error
        if names and node.name != flow.graph.result and (name := _new_tuple(flow, node.name)):
            return QueryError(
                f"column {name} has a tuple, which cannot pass between the steps of a query",
                rewrite="Name its fields, as in {id: id, shop: shop}, or cast it to a STRUCT.",
            )
        for name in sorted(node.absent):
            if spelled(name, names):
                return QueryError(
                    f"{name} is both a column and an alias, or the name of two columns",
                    rewrite="Choose another alias.",
                )
    return None
