"""Splits a SELECT that combines rows into the part that runs on arrival and the part with state.

The first part is FROM and WHERE, reduced to the columns that the second part uses. The second part
reads that one table, and spells out what ALL, ordinals and aliases stand for.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from conveyor_sql.planning import functions, rewrites, scopes, syntax
from conveyor_sql.planning.fusion import is_fusible
from conveyor_sql.planning.graph import UNKNOWN, Relation
from conveyor_sql.planning.scopes import Block
from conveyor_sql.planning.syntax import Ast, Rejection


def split(block: Block, plan_rows: Callable[[Ast], Relation]) -> Block:
    """Plan the first part with `plan_rows`, unless it has nothing to do, and return the second."""
    graph = block.graph
    assumed: set[str] = set()
    select = _explicit(block, assumed)
    source, where = select["from_table"], select["where_clause"]
    rest = {**select, "from_table": None, "where_clause": None}
    extra: list[Ast] = []
    if len(block.sources) == 1:
        rest = scopes.map_columns(
            rest, lambda each: _unqualified(each) if block.qualifier(each) else None
        )
        alias = block.sources[0].alias
    else:
        alias, (rest, extra) = "$joined", _flatten(block, rest)
    if len(block.sources) > 1 or where or is_fusible(graph.nodes[source["table_name"]]):
        items = _needed(block, rest, assumed, extra)
        if len(block.sources) > 1:
            rest, items = _move_stars(rest, items)
        name = plan_rows(syntax.select(items, source, where)).name
    else:
        name = source["table_name"]
    for each in assumed:
        graph.forbid(name, each)
    rest = _map_keys(rest, lambda key: _unmistakable(key, rest["select_list"]))
    second = Block(graph, {**rest, "from_table": syntax.table(name, alias)})
    second.aliases = {}
    return second


def _explicit(block: Block, assumed: set[str]) -> Ast:
    """Replace ALL, ordinals and aliases, except where HAVING and QUALIFY compare an alias."""
    select = block.select

    def expand(tree: Any) -> Any:
        return block.without_aliases(tree, assumed)

    def in_calls(part: Ast) -> Ast | None:
        if functions.is_aggregate(part) or part.get("type") == "GROUPING_FUNCTION":
            return dict(expand(part))
        if part.get("class") != "WINDOW":
            return part if syntax.is_query(part) else None
        return {**part, "partitions": expand(part["partitions"])}

    def output(key: Ast) -> Ast:
        # Only ORDER BY and DISTINCT ON prefer an output column to an input column.
        named = [each.item for each in block.outputs if (each.name,) == syntax.path(key)]
        return syntax.aliased(expand(named[-1] if named else _ordinal(block, key)), "")

    items = [
        expand(syntax.aliased(item, syntax.output_name(item)) if syntax.path(item) else item)
        for item in select["select_list"]
    ]
    keys = [expand(_ordinal(block, key)) for key in select["group_expressions"]]
    if select["aggregate_handling"] == "FORCE_AGGREGATES" and not scopes.has_star(items):
        keys = _all_keys(block, items)
        if keys or functions.aggregates(select):
            sets = [list(range(len(keys)))] if keys else []
            select = {**select, "aggregate_handling": "STANDARD_HANDLING", "group_sets": sets}
    literals = {syntax.canonical(key) for key in keys if key["class"] == "CONSTANT"}
    return {
        **_map_keys(select, output),
        "select_list": [
            _unmistakable(item, []) if syntax.canonical(item) in literals else item
            for item in items
        ],
        "group_expressions": [syntax.aliased(_unmistakable(key, []), "") for key in keys],
        "where_clause": expand(select["where_clause"]),
        "having": syntax.transform(select["having"], in_calls),
        "qualify": syntax.transform(select["qualify"], in_calls),
    }


def _all_keys(block: Block, items: list[Ast]) -> list[Ast]:
    """Return the keys of GROUP BY ALL: the items that read a column and have no aggregate."""
    keys = [each for each in items if not (functions.aggregates(each) or syntax.is_constant(each))]
    for part in syntax.expressions(keys):
        if part["class"] == "WINDOW" or functions.is_unnest(part):
            raise Rejection(part, "GROUP BY ALL cannot group by OVER or UNNEST; list the keys")
    # A constant is no key, and without a key even an input without rows has a result.
    if keys and not (scopes.references(keys) or any(map(block.qualifier, syntax.walk(keys)))):
        reason = "this may be a constant or a key; list the keys in GROUP BY, or remove the clause"
        raise Rejection(keys[0], reason)
    return keys


def _ordinal(block: Block, key: Ast) -> Ast:
    number = syntax.literal(key, "INTEGER")
    if number is None:
        return key
    index = int(number) if number.isdecimal() else 0
    if UNKNOWN in block.columns[:index]:
        raise Rejection(key, f"column {number} depends on the input's columns; use its name")
    if not 1 <= index <= len(block.outputs):
        raise Rejection(key, f"there is no column {number}; use 1 to {len(block.outputs)}")
    return block.outputs[index - 1].item


def _map_keys(select: Ast, change: Callable[[Ast], Ast]) -> Ast:
    """Change the expressions of ORDER BY and DISTINCT ON."""
    modifiers = syntax.transform(select["modifiers"], lambda e: change(e) if "class" in e else None)
    return {**select, "modifiers": modifiers}


def _unmistakable(key: Ast, items: list[Ast]) -> Ast:
    """Keep DuckDB from taking an expression for an ordinal, or for the alias of an item."""
    name = syntax.path(key)
    shadowed = any((item["alias"].lower(),) == name != syntax.path(item) for item in items)
    if shadowed or key["class"] == "CONSTANT":
        return syntax.aliased(syntax.expression("coalesce(a, a)", a=key), key["alias"])
    return key


def _unqualified(reference: Ast) -> Ast:
    return {**reference, "column_names": reference["column_names"][1:]}


def _flatten(block: Block, rest: Ast) -> tuple[Ast, list[Ast]]:
    """Turn each `a.x` into a column of the first part, and return the items that make them."""
    extra: dict[str, Ast] = {}
    tables = {source.alias for source in block.sources}
    bare = {syntax.path(each)[0] for each in scopes.references(rest) if not block.qualifier(each)}
    merged = {name for source in block.sources for name in source.merged}

    def column(reference: Ast) -> Ast | None:
        source = block.qualifier(reference)
        if source is None:
            return None
        (table, name), fields = syntax.path(reference)[:2], reference["column_names"][2:]
        extra[f"{table}.{name}"] = syntax.column(table, name)
        return {**reference, "column_names": [f"{table}.{name}", *fields]}

    def outer(reference: Ast) -> Ast | None:
        if source := block.qualifier(reference):
            name = syntax.path(reference)[1]
            # A name that is valid without its table is the same column, unless USING merged it.
            is_second = name in source.merged and not block.sources[0].nullable
            if name in bare and not (is_second or (source.nullable and merged & {name, UNKNOWN})):
                return _unqualified(reference)
        return column(reference)

    def correlated(query: Ast, visible: set[str]) -> Ast:
        if "from_table" in query:
            visible = visible - {source.alias for source in Block(block.graph, query).sources}
        query = scopes.map_columns(
            query, lambda e: column(e) if syntax.path(e)[0] in visible else None
        )
        return subqueries(query, visible)

    def subqueries(query: Ast, visible: set[str]) -> Ast:
        def visit(part: Ast) -> Ast | None:
            return (
                correlated(part, visible) if syntax.is_query(part) and part is not query else None
            )

        return dict(syntax.transform(query, visit))

    rest = subqueries(scopes.map_columns(rest, outer), tables)
    return rest, [syntax.aliased(value, name) for name, value in extra.items()]


def _needed(block: Block, rest: Ast, assumed: set[str], extra: list[Ast]) -> list[Ast]:
    """Return the select list of the first part."""
    made = {item["alias"] for item in extra}
    names = {syntax.path(each)[0] for each in scopes.references(rest)} - made
    rows = names & {source.alias for source in block.sources}
    if len(block.sources) == 1 and (rows or scopes.has_star(rest)):
        return [syntax.expression("*")]
    # These may be columns, aliases, or the columns of a subquery's own tables.
    doubtful = {name for part in syntax.walk(rest) for name in syntax.path(part)} - made - names
    doubtful |= assumed | (names & block.aliases.keys())
    certain = names - doubtful
    if not doubtful:
        return [*map(syntax.column, sorted(certain)), *extra] or [syntax.expression('1 AS "$row"')]
    # COLUMNS fails unless at least one column matches.
    present = (certain - rows) or {syntax.path(item)[1] for item in extra[:1]}
    listed = ", ".join(f"lower({syntax.string(name)})" for name in sorted(present | doubtful))
    star = syntax.expression(f"COLUMNS(lambda c: lower(c) IN ({listed}))" if present else "*")
    return [star, *map(syntax.column, sorted(rows)), *extra]


def _move_stars(rest: Ast, items: list[Ast]) -> tuple[Ast, list[Ast]]:
    """Expand the stars over a join in the first part, where its tables still exist.

    Their columns get a prefix there, which the second part removes.
    """
    moved, kept = [], []
    for index, item in enumerate(rest["select_list"]):
        changes = ("alias", "expr", "rename_list", "replace_list")
        if item["class"] == "STAR" and not any(item[change] for change in changes):
            first, second = scopes.prefixed(item, index)
            moved.append(first)
            kept.append(second)
        else:
            _reject_stars(item)
            kept.append(item)
    _reject_stars({**rest, "select_list": []})
    return {**rest, "select_list": kept}, [*items, *moved]


def _reject_stars(tree: Ast) -> None:
    for part in syntax.expressions(tree):
        if part["class"] == "STAR":
            raise Rejection(
                part,
                "COLUMNS, REPLACE, RENAME, ORDER BY ALL and `t.*` as an argument are not supported "
                "in a SELECT that both joins and combines rows; move the join to a WITH clause",
                f"WITH joined AS ({rewrites.LOOKUP}) "
                f"SELECT {rewrites.SLOT} AS slot, max(COLUMNS('cents')) FROM joined GROUP BY slot",
            )
