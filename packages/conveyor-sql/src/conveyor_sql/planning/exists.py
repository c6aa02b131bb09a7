"""Turns `WHERE [NOT] EXISTS` over a stream into a semi or anti join."""

from __future__ import annotations

from collections.abc import Callable

from conveyor_sql.planning import functions, scopes, syntax, windows
from conveyor_sql.planning.graph import Relation
from conveyor_sql.planning.syntax import Ast, fold
from conveyor_sql.planning.usage import Usage


def as_joins(select: Ast, stream_of: Callable[[Ast], Relation | None], usage: Usage) -> Ast:
    """Move such conditions to FROM. `stream_of` returns the stream that a table's name means."""
    source, kept = select["from_table"], []
    for condition in syntax.conjuncts(select["where_clause"]):
        is_negated = condition["type"] == "OPERATOR_NOT"
        inner = _filter(condition["children"][0] if is_negated else condition, source)
        if inner is None or (stream := stream_of(inner["from_table"])) is None:
            kept.append(condition)
            continue
        # The stage also binds the original text, which needs these columns.
        usage.read(
            stream, (n for one in syntax.walk(inner["select_list"]) for n in syntax.path(one))
        )
        source = _without_commas(source)
        join = syntax.statement(f"FROM a {'ANTI' if is_negated else 'SEMI'} JOIN b ON true")
        sides = {"left": source, "right": inner["from_table"], "condition": inner["where_clause"]}
        source = join["from_table"] | sides
    return {**select, "from_table": source, "where_clause": syntax.conjunction(kept)}


def _without_commas(table: Ast) -> Ast:
    """Write `a, b` as a CROSS JOIN, which can be the side of another join."""
    if not table.get("is_implicit"):
        return table
    return {**table, "is_implicit": False, "left": _without_commas(table["left"])}


def _filter(condition: Ast, outer: Ast) -> Ast | None:
    """Return the query of an EXISTS that only filters one table, and whose names fit in a join."""
    if condition.get("subquery_type") != "EXISTS":
        return None
    query: Ast = condition["subquery"]["node"]
    if query["type"] != "SELECT_NODE" or query["cte_map"]["map"] or windows.combines_rows(query):
        return None
    table, items, where = query["from_table"], query["select_list"], query["where_clause"]
    aliases = {(fold(item["alias"]),) for item in items}
    fits = (
        table["type"] == "BASE_TABLE"
        and where
        and not scopes.has_star(where)
        and syntax.table_alias(table) not in map(syntax.table_alias, syntax.walk(outer))
        and aliases.isdisjoint(map(syntax.path, syntax.walk(where)))
        and not any(map(functions.is_unnest, syntax.expressions(items)))
    )
    return query if fits else None
