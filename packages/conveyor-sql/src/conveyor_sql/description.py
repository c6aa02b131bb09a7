"""What a query stores, when it emits, and whether it can use the state of another query.

A signature holds the query's text, not its syntax tree, whose format changes with DuckDB. Two
signatures are compared by planning both with the installed version.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from dataclasses import replace
from datetime import timedelta
from functools import lru_cache
from typing import Any, NamedTuple

from conveyor_sql.errors import QueryError
from conveyor_sql.plan import (
    Input,
    Joined,
    Node,
    Plan,
    Rowwise,
    Running,
    Sessions,
    Time,
    Windowed,
    readers,
)
from conveyor_sql.planning import syntax
from conveyor_sql.planning.planner import plan_query


class StepDescription(NamedTuple):
    """A part of a query. `kind` is `stateless`, `window`, `sessions`, `join` or `running`."""

    kind: str
    state: str
    emits: str


def describe(plan: Plan) -> list[StepDescription]:
    """Describe the parts of a query that keep state, or else say that it keeps none."""
    steps = [_described(node, plan) for node in _stateful(plan)]
    return steps or [StepDescription("stateless", "none", "as rows arrive")]


def signature(plan: Plan, *, references: Iterable[str] = (), time_zone: str = "UTC") -> str:
    """Return the string to store with a query's state. Compare it with `misfit`."""
    times = dict(plan.declared_times)
    arguments = {"references": sorted(references), "event_times": times, "time_zone": time_zone}
    return json.dumps({"query": plan.query, "arguments": arguments, "nodes": _outline(plan)})


@lru_cache(maxsize=16)
def misfit(stored: str, current: str) -> str:
    """Return why the state with one signature is unusable for another, or an empty string."""
    try:
        was, now = json.loads(stored), json.loads(current)
        if not was["nodes"]:
            return ""
        old, new = (plan_query(one["query"], **one["arguments"]) for one in (was, now))
    except (QueryError, ValueError, LookupError, TypeError):
        return "the state is not that of a query which this release can plan"
    if _outline(old) != was["nodes"]:
        return "this release stores the query's state in another form"
    if was["arguments"]["time_zone"] != now["arguments"]["time_zone"]:
        return f"the time zone has changed from {was['arguments']['time_zone']}"
    return _difference(old, new)


def inputs(plan: Plan) -> list[Input]:
    """Return the streams that a query reads."""
    return [node for node in plan.nodes if isinstance(node, Input)]


def _stateful(plan: Plan) -> list[Node]:
    return [node for node in plan.nodes if not isinstance(node, Input | Rowwise)]


def _keeps_rows(node: Node) -> bool:
    if isinstance(node, Windowed | Running):
        return node.partials is None
    return not (isinstance(node, Sessions) and node.merge)


def _outline(plan: Plan) -> dict[str, str]:
    return {node.name: "rows" if _keeps_rows(node) else "partials" for node in _stateful(plan)}


def _described(node: Node, plan: Plan) -> StepDescription:
    kept = "the rows" if _keeps_rows(node) else "partial results"
    if isinstance(node, Windowed):
        windows = " and ".join(dict.fromkeys(map(_written, node.windows)))
        limit = ", up to maxWindowBytes" if _keeps_rows(node) else ""
        state = f"{kept} of each open window, by {windows}{limit}"
        return StepDescription("window", state, "when the watermark passes the window's end")
    if isinstance(node, Sessions):
        gap = timedelta(microseconds=node.gap)
        emits = f"when the watermark is {gap} past the session's last row"
        return StepDescription("sessions", f"{kept} of each open session", emits)
    if isinstance(node, Running):
        key = ", ".join(plan.upsert_key or ())
        state = f"one entry for each ({key}), which never expires" if key else "one entry"
        return StepDescription("running", state, "an upsert whenever a result changes")
    assert isinstance(node, Joined)
    left, right = (timedelta(microseconds=max(0, side.reach[1])) for side in node.sides)
    state = f"a join's left rows until the watermark is {left} past them, its right rows {right}"
    when = ["matches as they arrive"] if node.sql else []
    if any(side.final for side in node.sides):
        rows = "unmatched rows" if node.sql else "rows"
        when.append(f"{rows} when the watermark passes their time bound")
    return StepDescription("join", state, ", and ".join(when))


def _written(time: Time) -> str:
    """Return a window's expression much as the user wrote it."""
    text = syntax.render(syntax.expression(time.value, t=syntax.column(time.column)))
    text = re.sub(r"CAST\(('[^']*') AS INTERVAL\)", r"INTERVAL \1", text)
    text = re.sub(r"conveyor_local\((.*)\)\)$", r"\1)", text)
    unquoted = r"to_(\w+)\((?:CAST\(trunc\()?CAST\('?(\d+)'? AS DOUBLE\)(?:\) AS \w+\))?\)"
    return re.sub(unquoted, r"INTERVAL '\2 \1'", text)


def _difference(old: Plan, new: Plan) -> str:
    if _layout(old) != _layout(new):
        was, now = ("; ".join(step.state for step in describe(plan)) for plan in (old, new))
        if was != now:
            return f"the query's state was {was}, and would be {now}"
        return "the query has other keys, aggregates or bounds, or other steps before them"
    if any(map(_keeps_rows, _stateful(new))):
        stored = {node.name: node.columns for node in inputs(old)}
        for node in inputs(new):
            had, needed = stored.get(node.name), {"*"} if node.columns is None else node.columns
            if had is not None and (added := needed - had):
                return f"the stored rows of {node.stream} lack {', '.join(sorted(added))}"
    return ""


def _layout(plan: Plan) -> dict[str, object]:
    """Return what decides the meaning of the state: its nodes, and the nodes that they read."""
    layout: dict[str, object] = {}
    included: list[Node] = []
    for node in reversed(plan.nodes):
        downstream = readers(node.name, included)
        if downstream or not isinstance(node, Input | Rowwise):
            included.append(node)
            layout[node.name] = _meaning(node, downstream)
    return layout


def _meaning(node: Node, downstream: list[Node]) -> object:
    """Reduce a node to what affects stored data. Its results do only if read `downstream`."""
    if isinstance(node, Input):
        return node.event_time
    if isinstance(node, Rowwise):
        tree = _normal(node.sql)
        for part in syntax.walk(tree, lambda each: "class" not in each):
            part.pop("where_clause", None)  # An edited filter applies to the rows that follow.
        if not any(map(_keeps_rows, downstream)) and all(
            map(_is_plain, tree.get("select_list", ()))
        ):
            tree.pop("select_list", None)  # The readers' aggregates name the columns that matter.
        return tree
    if isinstance(node, Running):
        return _normal(node.partials.start)
    if isinstance(node, Windowed):
        times = {time for some in node.times.values() for time in some} | {*node.windows}
        start = node.partials and _normal(node.partials.start)
        return node.windows, times, start, _normal(node.sql) if downstream else None
    if isinstance(node, Joined) and not downstream:
        statements = node.sql, *(side.final for side in node.sides)
        joins = [sql and _normal(sql)["from_table"] for sql in statements]
        times = {time for some in node.times.values() for time in some}
        return [(side.time, side.reach) for side in node.sides], times, joins
    return replace(node, absent=frozenset())


def _is_plain(item: syntax.Ast) -> bool:
    """Return whether an item of a select list passes columns on unchanged."""
    if item["class"] == "STAR":
        return not any(map(item.get, ("alias", "relation_name", "replace_list", "rename_list")))
    return len(syntax.path(item)) == 1 and not item["alias"]


def _normal(sql: str) -> Any:
    """Return the tree of a statement, without positions and with lower-case column references."""

    def folded(part: syntax.Ast) -> syntax.Ast | None:
        names = syntax.path(part)  # A longer path may end in a JSON key, whose case matters.
        return {**part, "column_names": names} if len(names) == 1 else None

    return syntax.transform(syntax.statement(sql), folded)
