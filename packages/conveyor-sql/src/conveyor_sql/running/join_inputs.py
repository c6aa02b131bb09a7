"""Checks the columns of joined streams, which the planner does not know."""

from __future__ import annotations

from collections.abc import Sequence

from conveyor_sql.errors import QueryError
from conveyor_sql.plan import Time
from conveyor_sql.running.flow import Flow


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
