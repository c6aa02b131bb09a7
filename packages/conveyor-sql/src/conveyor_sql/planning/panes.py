"""Rewrites a finished plan to aggregate rows before `sliding` repeats or `sessions` stores them.

A *pane* is a span of time whose rows, for one key, are all in the same windows. One partial result
can therefore take their place.
"""

from __future__ import annotations

import math
from dataclasses import replace

from conveyor_sql.plan import Partials, Rowwise, Sessions, Time, Windowed, readers
from conveyor_sql.planning import functions, scopes, syntax
from conveyor_sql.planning.graph import Clock, Graph
from conveyor_sql.planning.partials import decompose, grouped
from conveyor_sql.planning.syntax import Ast, fold
from conveyor_sql.planning.window_macros import BOUNDS, microseconds, sliding_call


def use_panes(graph: Graph) -> None:
    """Rewrite each aggregation that is the only reader of a window macro."""
    for node in list(graph.nodes.values()):
        if isinstance(node, Windowed) and len(node.windows) == 1:
            graph.nodes[node.name] = _with_panes(graph, _by_session_end(graph, node))


def _by_session_end(graph: Graph, node: Windowed) -> Windowed:
    """Close a group that is one session at its end, rather than after all earlier sessions."""
    source = graph.nodes[node.windows[0].node]
    if not isinstance(source, Sessions) or node.windows[0].column == "window_end":
        return node
    select, end = syntax.statement(node.sql), syntax.column("window_end")
    groups = select["group_expressions"]
    needed = [*_session_keys(source), syntax.column("window_start")]
    is_session = {*map(syntax.canonical, needed)} <= {*map(syntax.canonical, groups)}
    has_others = select["modifiers"] or functions.window_functions(select)
    if not is_session or has_others or len(select["group_sets"]) != 1:
        return node
    select |= {"group_expressions": [*groups, end], "group_sets": [[*range(len(groups) + 1)]]}
    window = graph.use(Clock(Time(source.name, "window_end")))
    return replace(node, windows=(window,), partials=node.partials and decompose(select, end))


def _with_panes(graph: Graph, node: Windowed) -> Windowed:
    read = macro = graph.nodes[node.windows[0].node]
    if node.partials is None:
        return node
    start = rows = syntax.statement(node.partials.start)
    if isinstance(read, Rowwise) and _only_filters(select := syntax.statement(read.sql)):
        macro, rows = graph.nodes[read.inputs[0]], select
    keys = len(node.partials.keys)
    late = [item for item in start["select_list"][:keys] if _names(item) & {*BOUNDS}]
    early = [item for item in start["select_list"] if item not in late]
    whole_rows = {fold(one["from_table"]["alias"]) for one in (start, rows)}
    if (
        any(len(readers(one.name, graph.nodes.values())) != 1 for one in (read, macro))
        or scopes.has_star(rows["where_clause"])
        or (_names(late) | macro.times.keys()) - {*BOUNDS}
        or _names([early, rows["where_clause"]]) & {*BOUNDS, *whole_rows}
    ):
        return node
    groups, measures = early[: keys - len(late)], early[keys - len(late) :]
    if isinstance(macro, Rowwise) and macro.name.startswith("$sliding"):
        source = macro.inputs[0]
        if isinstance(read, Rowwise):
            graph.nodes[read.name] = replace(read, sql=f"FROM {syntax.quote(macro.name)}")
        graph.nodes[macro.name] = _sliding(macro, groups, measures, rows["where_clause"])
    elif isinstance(macro, Sessions) and macro is read:
        source = macro.time.node
        graph.nodes[macro.name] = _sessions(macro, groups, measures, node.partials)
    else:
        return node
    for column in read.absent | macro.absent:
        graph.forbid(source, column)
    items = [one if one in late else syntax.column(one["alias"]) for one in start["select_list"]]
    sql = syntax.render(syntax.select(items, start["from_table"]))
    return replace(node, partials=replace(node.partials, start=sql))


def _sliding(node: Rowwise, groups: list[Ast], measures: list[Ast], where: Ast | None) -> Rowwise:
    _, time, *lengths = syntax.arguments(syntax.statement(node.sql)["from_table"]["function"])
    size, step = map(microseconds, lengths)
    first = syntax.expression('min(t) AS "$first"', t=time)
    panes = _panes(node.inputs[0], time, math.gcd(size, step), groups, [*measures, first])
    sql = syntax.render(panes | {"where_clause": where})
    windows = sliding_call("$panes", "$first", size, step)
    return replace(node, sql=f'WITH "$panes" AS ({sql}) FROM {windows}')


def _sessions(node: Sessions, groups: list[Ast], measures: list[Ast], of: Partials) -> Sessions:
    time, groups = syntax.column(node.time.column), [*_session_keys(node), *groups]

    def span(first: str, last: str) -> list[Ast]:
        items = f'min({first}) AS "$first"', f'max({last}) AS "$last"'
        return [syntax.expression(item, t=time) for item in items]

    measures = measures + span("epoch_us(t)", "epoch_us(t)")
    panes = _panes(node.time.node, time, node.gap, groups, measures)
    panes["where_clause"] = syntax.statement(node.sql)["where_clause"]
    keys = [syntax.column(name) for name in ("$due", *(one["alias"] for one in groups))]
    merged = syntax.statement(of.merge)["select_list"][len(of.keys) :] + span('"$first"', '"$last"')
    merge = grouped(keys + merged, syntax.table("$spans"), len(keys))
    return replace(node, sql=syntax.render(panes), merge=syntax.render(merge))


def _panes(source: str, time: Ast, length: int, groups: list[Ast], measures: list[Ast]) -> Ast:
    select = grouped(groups + measures, syntax.table(source), len(groups))
    pane = syntax.expression(f"conveyor_floor(epoch_us(t), {length})", t=time)
    keys = [*select["group_expressions"], pane]
    return select | {"group_expressions": keys, "group_sets": [[*range(len(keys))]]}


def _session_keys(node: Sessions) -> list[Ast]:
    return list(syntax.statement(node.sql)["select_list"][: len(node.keys)])


def _only_filters(select: Ast) -> bool:
    """Return whether a query drops rows or columns of one table, and changes nothing."""
    return select.get("from_table", {}).get("type") == "BASE_TABLE" and all(
        not (item["alias"] or item.get("replace_list") or item.get("rename_list"))
        and (item["class"] == "STAR" or len(syntax.path(item)) == 1)
        and not select["from_table"]["column_name_alias"]
        for item in select["select_list"]
    )


def _names(tree: object) -> set[str]:
    return {name for part in syntax.walk(tree) for name in syntax.path(part)}
