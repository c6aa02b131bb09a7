"""Plans an aggregation without a window, whose results replace earlier ones by key."""

from __future__ import annotations

from conveyor_sdk.queries.plan import Running
from conveyor_sdk.queries.planning import functions, syntax
from conveyor_sdk.queries.planning.graph import Graph, Relation
from conveyor_sdk.queries.planning.partials import split
from conveyor_sdk.queries.planning.scopes import Block
from conveyor_sdk.queries.planning.syntax import Ast, Rejection

_WITH_WINDOW = (
    "SELECT shop, time_bucket(INTERVAL '1 hour', seen) AS hour, {} FROM input GROUP BY ALL"
)
_RISING = ("count", "count_star", "count_if", "countif", "max")
_STAYS_TRUE = {
    "COMPARE_GREATERTHAN": _RISING,
    "COMPARE_GREATERTHANOREQUALTO": _RISING,
    "COMPARE_LESSTHAN": ("min",),
    "COMPARE_LESSTHANOREQUALTO": ("min",),
}
"""The aggregates for which no further row can make a comparison with a constant false."""


def plan_running(graph: Graph, block: Block) -> Relation:
    """Add a `Running` node for a grouping of one node by explicit expressions."""
    select = block.select
    _check_one_row_per_group(select)
    try:
        partials = split(select, None)
    except Rejection as part:
        raise Rejection(
            part.at,
            f"an aggregation without a window cannot use {part}. It keeps no rows, only each "
            "group's count, sum, avg, min, max, arg_min, arg_max, any_value, and bool_ and bit_ "
            "aggregates",
            _WITH_WINDOW.format("median(cents), count(DISTINCT user_id)"),
        ) from None
    if select["having"]:
        _check_stays_true(select["having"], select)
    source = select["from_table"]["table_name"]
    node = Running(name=graph.name("running"), input=source, partials=partials)
    return graph.add(node, block.columns, upsert_key=_key(select))


def _key(select: Ast) -> tuple[str, ...]:
    """Return the output column of each expression in GROUP BY."""
    names = {syntax.canonical(one): syntax.output_name(one) for one in select["select_list"][::-1]}
    key = []
    for group in select["group_expressions"]:
        if name := names.get(syntax.canonical(group)):
            key.append(name)
        elif not syntax.is_constant(group):
            raise Rejection(
                group,
                "without a window, a result replaces the earlier one with the same key, so the "
                "query must select every expression that it groups by",
                "SELECT shop, count(*) AS orders FROM input GROUP BY shop",
            )
    return tuple(dict.fromkeys(key))


def _check_one_row_per_group(select: Ast) -> None:
    parts = syntax.expressions(select["select_list"])
    others = [one for one in parts if one["class"] == "WINDOW" or functions.is_unnest(one)]
    for part in filter(None, [*others, select["qualify"], *select["modifiers"]]):
        raise Rejection(
            part,
            "OVER, UNNEST, DISTINCT, ORDER BY and LIMIT on an aggregation without a window would "
            "have to retract earlier results; add a window, or query the sink's table",
            _WITH_WINDOW.format("count(*) AS orders"),
        )


def _check_stays_true(condition: Ast, select: Ast) -> None:
    """Reject a HAVING condition that a group can stop meeting."""
    if condition["class"] == "CONJUNCTION":
        for child in condition["children"]:
            _check_stays_true(child, select)
        return
    aliases: dict[tuple[str, ...], Ast] = {
        (item["alias"].lower(),): item for item in select["select_list"]
    }
    expanded = syntax.transform(
        condition, lambda one: one if functions.is_aggregate(one) else aliases.get(syntax.path(one))
    )
    if not functions.aggregates(expanded):
        return
    allowed = _STAYS_TRUE.get(expanded["type"])
    if (
        not allowed
        or syntax.function_name(expanded["left"]) not in allowed
        or functions.aggregates(expanded["right"])
    ):
        raise Rejection(
            condition,
            "without a window, a group could stop meeting this condition, and its result would "
            "have to be retracted; select the condition as a column instead",
            "SELECT shop, sum(cents) > 100 AS is_large FROM input GROUP BY shop",
        )
