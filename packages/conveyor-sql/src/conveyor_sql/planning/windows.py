"""Plans a SELECT that combines rows, by finding a window that it never combines rows across.

GROUP BY, each OVER and DISTINCT combine only rows with equal keys. A window is a value that
follows event time and is determined by a key of each of them.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace

from conveyor_sql.plan import Windowed
from conveyor_sql.planning import functions, labels, mistakes, rewrites, scopes, syntax
from conveyor_sql.planning.graph import UNKNOWN, Clock, Relation
from conveyor_sql.planning.partials import decompose
from conveyor_sql.planning.running import plan_running
from conveyor_sql.planning.scopes import Block
from conveyor_sql.planning.syntax import Ast, Rejection, fold


@dataclass(frozen=True, slots=True)
class _Combination:
    """A clause that combines the rows with equal `keys`, and its rejection if it has no window."""

    keys: list[Ast]
    rejection: Rejection

    def with_implied(self) -> _Combination:
        """Add the times that its keys determine without being times themselves."""
        return replace(self, keys=[*self.keys, *labels.implied_times(self.keys)])

    def determines(self, time: Ast) -> bool:
        """Return whether rows with equal keys are equal in `time`, which reads one column."""
        keys = {syntax.canonical(key) for key in self.keys if not syntax.is_constant(key)}
        return any(syntax.canonical(part) in keys for part in syntax.expressions(time))


def is_grouped(select: Ast) -> bool:
    """Return whether a SELECT aggregates."""
    by_all = select["aggregate_handling"] == "FORCE_AGGREGATES"
    return bool(by_all or select["group_sets"] or select["having"] or functions.aggregates(select))


def combines_rows(select: Ast) -> bool:
    """Return whether an output row of a SELECT can depend on several rows of its FROM clause."""
    return bool(is_grouped(select) or select["modifiers"] or functions.window_functions(select))


def plan_combination(block: Block) -> Relation:
    """Add the node for the second part of a SELECT, as `split` returns it."""
    graph, select = block.graph, block.select
    grouping = [_grouping(block)] if is_grouped(select) else []
    others = list(_others(block))
    if grouping:
        mistakes.check_grouped(select)
    found = _window(block, grouping + others)
    if found is None:
        grouping, others = ([each.with_implied() for each in some] for some in (grouping, others))
        found = _window(block, grouping + others)
    if found is None:
        if others:
            lacking = (each for each in others + grouping if not _window(block, [each]))
            raise next(lacking, others[-1]).rejection
        if scopes.has_star(select["select_list"]):
            raise grouping[0].rejection
        return plan_running(graph, block)
    window, clock = found
    grouped_by = [syntax.canonical(key) for each in grouping for key in each.keys]
    simple = syntax.canonical(window) in grouped_by and not scopes.has_star(select)
    partials = decompose(select, window) if simple else None
    node = Windowed(
        name=graph.name("window"),
        windows=(graph.use(clock),),
        sql=syntax.render(select),
        partials=partials,
        check="" if partials else _check(select),
    )
    follows = block.follows(
        node.name, lambda time: all(each.determines(_bare(block, time)) for each in grouping)
    )
    return graph.add(node, block.columns, follows)


def _window(block: Block, clauses: list[_Combination]) -> tuple[Ast, Clock] | None:
    found = [
        (key, clock)
        for clause in clauses
        for key in clause.keys
        if (clock := block.clock(key)) and (clock.width or not clock.assumed)
        if all(each.determines(key) for each in clauses)
    ]

    def delay(candidate: tuple[Ast, Clock]) -> tuple[bool, float, bool]:
        # Any of them is right. One long session would hold back every later `window_start`.
        clock = candidate[1]
        return not clock.width, clock.width, not clock.time.column.endswith("window_end")

    return min(found, key=delay, default=None)


def _bare(block: Block, part: Ast) -> Ast:
    """Remove the table from a column that a star produced, so that it compares with the keys."""
    return syntax.column(*syntax.path(part)[1:]) if block.qualifier(part) else part


def _selected(block: Block) -> list[Ast]:
    """Return the expressions of the output columns, including an event time within a star."""
    values = [output.item for output in block.outputs if output.name != UNKNOWN]
    for column in block.graph.declared_times.values():
        whole = all(not output.item.get("expr") for output in block.outputs if output.source)
        values += [each.item for each in block.candidates(column) if whole]
    return [_bare(block, value) for value in values]


def _grouping(block: Block) -> _Combination:
    select = block.select
    keys = select["group_expressions"]
    common = [
        key for index, key in enumerate(keys) if all(index in each for each in select["group_sets"])
    ]
    if select["aggregate_handling"] == "FORCE_AGGREGATES":
        common = _selected(block)
    rejection = Rejection(
        (keys or select["select_list"])[0],
        f"these groups are never complete; add {block.graph.bucket_advice()} to every grouping set",
        rewrites.ROLLUP if len(select["group_sets"]) > 1 else rewrites.GROUPED,
    )
    return _Combination(common, rejection)


def _others(block: Block) -> Iterator[_Combination]:
    bucket = block.graph.bucket_advice()
    for call in functions.window_functions(block.select):
        reason = (
            f"{call['function_name']}() OVER would keep rows forever, and later rows could change "
            f"its result; add {bucket} to PARTITION BY, the same one throughout the SELECT"
        )
        yield _Combination(call["partitions"], Rejection(call, reason, _rewrite(block, call)))
    for modifier in block.select["modifiers"]:
        if modifier["type"] == "DISTINCT_MODIFIER":
            targets = modifier["distinct_on_targets"]
            at = (targets or block.select["select_list"])[0]
            reason = (
                f"DISTINCT would keep every value forever; add {bucket} to its columns, "
                "or use GROUP BY, which emits upserts"
            )
            rewrite = rewrites.DEDUPLICATED if targets else rewrites.DISTINCT
            yield _Combination(targets or _selected(block), Rejection(at, reason, rewrite))


def _rewrite(block: Block, call: Ast) -> str:
    """Return the example that is closest to the purpose of a call with OVER."""
    name = fold(call["function_name"])
    if name in ("lag", "lead"):
        return rewrites.PREVIOUS
    if call["type"] == "WINDOW_AGGREGATE":
        return rewrites.SLIDING if call["start_expr"] else rewrites.ABOVE_AVERAGE
    keeps_one = (block.select["qualify"] or {}).get("type") == "COMPARE_EQUAL"
    return rewrites.DEDUPLICATED if keeps_one and name == "row_number" else rewrites.TOP


def _check(select: Ast) -> str:
    """Return a query of the expressions that DuckDB evaluates for every input row."""
    if is_grouped(select):
        calls, values = functions.aggregates(select), list(select["group_expressions"])
    else:
        calls = functions.window_functions(select)
        values = [] if select["qualify"] else list(select["select_list"])
        calls += select["modifiers"]
    for call in calls:
        parts = syntax.walk(list(call.values()), lambda part: "class" not in part)
        values += [part for part in parts if "class" in part]
    aliases = {(fold(item["alias"]),) for item in select["select_list"]}
    aliases -= {syntax.path(each) for each in scopes.references(select["select_list"])}
    fallible = {
        syntax.canonical(value): value
        for value in values
        if not (syntax.path(value) or syntax.is_constant(value) or value["class"] == "STAR")
        and not functions.window_functions(value)
        and not any(syntax.path(part) in aliases for part in syntax.walk(value))
    }
    items = [syntax.aliased(value, f"${index}") for index, value in enumerate(fallible.values())]
    return syntax.render(syntax.select(items, select["from_table"])) if items else ""
