"""Checks what the planner does not know about the inputs of a join."""

from __future__ import annotations

from collections.abc import Sequence

from conveyor_sdk.queries.errors import QueryError
from conveyor_sdk.queries.plan import Joined, Plan, Time
from conveyor_sdk.queries.planning import syntax
from conveyor_sdk.queries.running.flow import Flow
from conveyor_sdk.state.advice import warn_once


def check_comparable(flow: Flow, times: Sequence[Time]) -> None:
    """Raise `QueryError` unless the times compare in SQL as their stored integers do."""
    zone = flow.graph.sandbox.time_zone
    if len(times) < 2 or zone.upper() == "UTC":
        return
    known = [time for time in times if flow.is_known(time.node)]
    kinds = [flow.graph.applied(time.value, flow.kind(time), 0).type for time in known]
    if len({getattr(kind, "tz", None) is None for kind in kinds}) > 1:
        raise QueryError(
            f"the join compares a TIMESTAMPTZ with a local date or time in {zone}",
            rewrite="Give both the same type, as in a.seen::DATE = b.seen::DATE.",
        )


def warn_of_references(plan: Plan, references: Sequence[str]) -> None:
    """Warn of reference tables that decide an outer join's matches, which it computes twice."""
    for node in plan.nodes if references else ():
        if not (isinstance(node, Joined) and node.sql and any(one.final for one in node.sides)):
            continue
        streams = {side.time.node.lower() for side in node.sides}
        parts = map(_tables, syntax.walk(syntax.statement(node.sql)))
        joined = min((tables for tables in parts if streams <= tables), key=len)
        for name in references:
            if name.lower() in joined:
                warn_once(
                    (plan.query, name),
                    f"Reference table {name} takes part in an outer join of two streams. If it "
                    "changes while a row waits for its matches, the row can be omitted, or emitted "
                    f"both with and without a match. Join {name} to one stream in a WITH query.",
                )


def _tables(tree: syntax.Ast) -> set[str]:
    return {one["table_name"].lower() for one in syntax.walk(tree) if "table_name" in one}
