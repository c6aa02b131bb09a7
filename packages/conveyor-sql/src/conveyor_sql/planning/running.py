"""Plans an aggregation without a window, whose results replace earlier ones by key."""

from __future__ import annotations

from conveyor_sql.plan import Running
from conveyor_sql.planning import functions, rewrites, syntax
from conveyor_sql.planning.graph import Graph, Relation
from conveyor_sql.planning.partials import split
from conveyor_sql.planning.scopes import Block
from conveyor_sql.planning.syntax import Ast, Rejection, fold

_WITH_WINDOW = rewrites.GROUPED.replace("sum(cents) AS cents", "median(cents), count(DISTINCT id)")
_NESTED = ("list_value", "struct_pack", "row", "map")
_RISING = ("count", "count_star", "count_if", "countif", "max")
_STAYS_TRUE = {
    "COMPARE_GREATERTHAN": {"left": _RISING, "right": ("min",)},
    "COMPARE_LESSTHAN": {"left": ("min",), "right": _RISING},
}
"""For each side of a comparison, the aggregates with which no further row can make it false."""


def plan_running(graph: Graph, block: Block) -> Relation:
    """Add a `Running` node for a grouping of one node by explicit expressions."""
    select = block.select
    for call in filter(functions.is_unnest, syntax.expressions(select["select_list"])):
        raise Rejection(
            call,
            "UNNEST in an aggregation without a window could have to retract earlier results; "
            "move it to FROM, or add a window",
            "SELECT tag, count(*) FROM input, unnest(tags) AS t(tag) GROUP BY tag",
        )
    try:
        partials = split(select, None)
    except Rejection as part:
        raise Rejection(
            part.at,
            f"an aggregation without a window cannot use {part}. It keeps no rows, only each "
            "group's count, sum, avg, min, max, arg_min, arg_max, any_value, and bool_ and bit_ "
            f"aggregates. Use those, or add {graph.bucket_advice()} to GROUP BY",
            part.rewrite or _WITH_WINDOW,
        ) from None
    if select["having"]:
        _check_stays_true(select["having"], select)
    source = select["from_table"]["table_name"]
    node = Running(name=graph.name("running"), input=source, partials=partials)
    return graph.add(node, block.columns, upsert_key=_key(select))


def _key(select: Ast) -> tuple[str, ...]:
    """Return the output column of each expression in GROUP BY."""
    names = {syntax.canonical(one): syntax.output_name(one) for one in select["select_list"][::-1]}
    columns = [fold(syntax.output_name(one)) for one in select["select_list"]]
    key = []
    for group in select["group_expressions"]:
        if syntax.function_name(group) in _NESTED:
            reason = "the key of an upsert cannot be a list, a struct or a map; group by its fields"
            raise Rejection(group, reason, rewrites.TOTALS)
        if name := names.get(syntax.canonical(group)):
            if columns.count(fold(name)) > 1:
                reason = f"the results are upserts by {name}, but two columns have that name"
                raise Rejection(group, f"{reason}; rename one with AS")
            key.append(name)
        elif not syntax.is_constant(group):
            raise Rejection(
                group,
                "without a window, a result replaces the earlier one with the same key, so the "
                "query must select every expression that it groups by",
                rewrites.TOTALS,
            )
    return tuple(dict.fromkeys(key))


def _check_stays_true(condition: Ast, select: Ast) -> None:
    """Reject a HAVING condition that a group can stop meeting."""
    if condition["class"] == "CONJUNCTION":
        for child in condition["children"]:
            _check_stays_true(child, select)
        return
    aliases: dict[tuple[str, ...], Ast] = {
        (fold(item["alias"]),): item for item in select["select_list"]
    }
    expanded = syntax.transform(
        condition, lambda one: one if functions.is_aggregate(one) else aliases.get(syntax.path(one))
    )
    if not functions.aggregates(expanded):
        return
    sides = _STAYS_TRUE.get(expanded["type"].removesuffix("OREQUALTO"), {})
    if not sides or any(
        functions.aggregates(expanded[side]) and syntax.function_name(expanded[side]) not in allowed
        for side, allowed in sides.items()
    ):
        raise Rejection(
            condition,
            "without a window, a group could stop meeting this condition, and its result would "
            "have to be retracted; select the condition as a column instead",
            "SELECT shop, sum(cents) > 100 AS is_large FROM input GROUP BY shop",
        )
