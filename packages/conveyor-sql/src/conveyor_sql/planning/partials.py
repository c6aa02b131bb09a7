"""Splits an aggregation into partial results, so that its input rows need not be stored.

Partial results are ordinary SQL values rather than DuckDB's exported states. They therefore
survive an upgrade of DuckDB, and a cast converts them when an input column widens.
"""

from __future__ import annotations

from conveyor_sql.plan import Partials
from conveyor_sql.planning import functions, rewrites, syntax
from conveyor_sql.planning.syntax import Ast, Rejection, fold

_SELF_MERGING = ("sum", "min", "max", "any_value", "bool_and", "bool_or")
_MERGES = {
    **{name: f"{name}(p)" for name in (*_SELF_MERGING, "bit_and", "bit_or", "bit_xor")},
    **dict.fromkeys(("count", "count_star"), "sum(p)::BIGINT"),
    **dict.fromkeys(("count_if", "countif"), "sum(p)"),
}
"""How each aggregate with at most one argument combines its own results `p`."""
_EXTREMES = {
    **dict.fromkeys(("arg_min", "argmin", "min_by"), "min"),
    **dict.fromkeys(("arg_max", "argmax", "max_by"), "max"),
}
_AFTER_GROUPING = ("select_list", "having", "qualify", "modifiers")
_OPAQUE = ("SUBQUERY", "LAMBDA")


def decompose(select: Ast, window: Ast | None) -> Partials | None:
    """Like `split`, but return None if the aggregation needs its rows."""
    try:
        return split(select, window)
    except Rejection:
        return None


def split(select: Ast, window: Ast | None) -> Partials:
    """Split a grouping of one node by explicit expressions, of which `window` becomes the first.

    Raises:
        Rejection: A part of it cannot be computed from partial results.
    """
    groups = select["group_expressions"]
    if len(select["group_sets"]) > 1:
        raise Rejection(next(iter(groups), None), "ROLLUP, CUBE or GROUPING SETS", rewrites.ROLLUP)
    if not groups and not functions.aggregates(select):
        raise Rejection(select["select_list"][0], "a result without aggregates")
    for part in syntax.expressions(select):
        if part["class"] in ("COLLATE", "STAR") or part.get("type_name", "").upper() == "ENUM":
            raise Rejection(part, "COLLATE, ENUM or COLUMNS")
    items = [syntax.aliased(item, syntax.output_name(item)) for item in select["select_list"]]
    select = {**select, "select_list": items}
    columns = _Columns([window, *groups] if window else groups, items)
    keys = tuple(item["alias"] for item in columns.start)
    final = {name: syntax.transform(select[name], columns.final) for name in _AFTER_GROUPING}
    stored = syntax.table("$partials")
    finish = syntax.select([], stored, final.pop("having")) | final
    return Partials(
        start=syntax.render(grouped(columns.start, select["from_table"], len(keys))),
        merge=syntax.render(grouped(columns.merge, stored, len(keys))),
        finish=syntax.render(finish),
        keys=keys,
    )


def grouped(items: list[Ast], source: Ast, keys: int) -> Ast:
    """Build a query that groups by the first `keys` of its items."""
    return syntax.select(items, source) | {
        "group_expressions": [syntax.expression(str(place + 1)) for place in range(keys)],
        "group_sets": [list(range(keys))] if keys else [],
    }


class _Columns:
    """Collects the columns of the partial results, as the select lists of `start` and `merge`."""

    def __init__(self, groups: list[Ast], items: list[Ast]) -> None:
        self.start: list[Ast] = []
        self.merge: list[Ast] = []
        self._known: dict[str, Ast] = {}
        self._aliases = {(fold(item["alias"]),) for item in items}
        for group in groups:
            self._stored(group, "p")

    def final(self, part: Ast) -> Ast | None:
        """Return an aggregate or a key in terms of the partial results."""
        if "class" not in part:
            return None
        if functions.is_aggregate(part):
            return syntax.aliased(self._aggregate(part), part["alias"])
        if not syntax.is_constant(part) and (key := self._known.get(syntax.canonical(part))):
            return syntax.aliased(key, part["alias"])
        if part["class"] in _OPAQUE or part["type"] == "GROUPING_FUNCTION":
            raise Rejection(part, "a subquery, a lambda or GROUPING outside an aggregate")
        if syntax.path(part) and syntax.path(part) not in self._aliases:
            raise Rejection(part, "a column that is neither in GROUP BY nor in an aggregate")
        return None

    def _aggregate(self, call: Ast) -> Ast:
        name, values = syntax.function_name(call), syntax.arguments(call)
        if name in ("first", "last"):
            raise Rejection(call, name, rewrites.LATEST)
        if call["distinct"] or call["order_bys"]["orders"]:
            raise Rejection(call, f"{name} with DISTINCT or ORDER BY")
        if call["schema"] or call["export_state"] or any(one["name"] for one in call["arguments"]):
            raise Rejection(call, f"this form of {name}")
        if name in _MERGES and len(values) <= 1:
            return self._stored(call, _MERGES[name])
        if name in ("avg", "mean") and len(values) == 1:
            return self._average(values[0], call["filter"])
        if name in _EXTREMES and len(values) == 2:
            # These aggregates skip the rows whose first argument is null.
            counts = [syntax.expression("x IS NOT NULL", x=values[0]), call["filter"]]
            best = syntax.expression(f"{_EXTREMES[name]}(x)", x=values[1])
            best["filter"] = syntax.conjunction(filter(None, counts))
            rank = self._stored(best, _MERGES[_EXTREMES[name]])
            return self._stored(call, f"{name}(p, rank)", rank=rank)
        raise Rejection(call, name)

    def _average(self, value: Ast, condition: Ast | None) -> Ast:
        if condition:  # A macro takes no FILTER.
            value = syntax.expression("CASE WHEN c THEN x END", c=condition, x=value)
        total = self._stored(syntax.expression("conveyor_total(x)", x=value), "conveyor_total(p)")
        count = self._aggregate(syntax.expression("count(x)", x=value))
        model = self._aggregate(syntax.expression("min(x)", x=value))
        average = "conveyor_average(s, n, m)"
        sql = average if condition else f"conveyor_quotient({average}, s, n)"
        return syntax.expression(sql, s=total, n=count, m=model)

    def _stored(self, start: Ast, merge: str, **others: Ast) -> Ast:
        """Add a column unless it exists, and return a reference to it."""
        if (identity := syntax.canonical(start)) not in self._known:
            name = f"$p{len(self.start)}"
            self._known[identity] = column = syntax.column(name)
            self.start.append(syntax.aliased(start, name))
            self.merge.append(syntax.aliased(syntax.expression(merge, p=column, **others), name))
        return self._known[identity]
