"""Plans a SELECT that joins streams, within a time bound or on equal windows.

Either way the SELECT runs as written, on parts of its streams, so DuckDB resolves all its names.
"""

from __future__ import annotations

from collections.abc import Iterator

from conveyor_sql.plan import Joined, JoinSide, Node, Time, Windowed
from conveyor_sql.planning import scopes, syntax
from conveyor_sql.planning.graph import Clock, Graph, Relation
from conveyor_sql.planning.scopes import Block, Source
from conveyor_sql.planning.syntax import Ast, Rejection
from conveyor_sql.planning.time_bounds import time_bound

_FILTERED = {
    "INNER": ("left", "right"),
    "SEMI": ("left", "right"),
    "LEFT": ("right",),
    "ANTI": ("right",),
    "RIGHT": ("left",),
    "FULL": (),
}
"""For each type of join, the sides on which a row without a match has no effect."""
_BOUNDED = (
    "SELECT o.id, p.seen FROM orders o JOIN payments p "
    "ON o.id = p.id AND p.seen BETWEEN o.seen AND o.seen + INTERVAL '1 hour'"
)
_ENRICHED = (
    "WITH o AS (SELECT o.id, o.seen, region FROM orders o JOIN shops USING (shop)) "
    "SELECT o.id, region, p.seen FROM o LEFT JOIN payments p "
    "ON o.id = p.id AND p.seen BETWEEN o.seen AND o.seen + INTERVAL '1 hour'"
)
_CHAINED = (
    f"WITH paid AS ({_BOUNDED}) SELECT p.id FROM paid p JOIN refunds r "
    "ON p.id = r.id AND r.seen BETWEEN p.seen AND p.seen + INTERVAL '1 day'"
)


def plan_join(graph: Graph, block: Block) -> Relation:
    """Add the nodes of a SELECT with several streams, and without grouping or OVER."""
    block = _with_own_inputs(block)
    joins = [
        join
        for join in _joins(block.select["from_table"])
        if _streams(block, join["left"]) and _streams(block, join["right"])
    ]
    for join in joins:
        is_plain = join["ref_type"] in ("REGULAR", "CROSS", "NATURAL")
        if not is_plain or join["join_type"] not in _FILTERED:
            kind = join["join_type" if is_plain else "ref_type"]
            reason = f"{kind} JOIN needs the whole of both streams; join them within a time bound"
            raise Rejection(join, reason, _BOUNDED)
    name = graph.name("join")
    node: Node | None = _within_bound(name, block, joins[0]) if len(joins) == 1 else None
    node = node or _on_windows(name, block, joins)
    return graph.add(node, block.columns, block.follows(name))


def _joins(table: Ast) -> list[Ast]:
    """Return the joins of a FROM clause, innermost first."""
    if table["type"] != "JOIN":
        return []
    return [*_joins(table["left"]), *_joins(table["right"]), table]


def _streams(block: Block, table: Ast) -> dict[str, Source]:
    """Return the streams in a part of the FROM clause, by node."""
    inside = {id(part) for part in syntax.walk(table)}
    return {each.table["table_name"]: each for each in block.streams if id(each.table) in inside}


def _reads_only(block: Block, part: Ast, source: Source) -> bool:
    tables = {block.qualifier(each) for each in scopes.references(part)}
    classes = {each["class"] for each in syntax.expressions(part)}
    return tables == {source} and classes.isdisjoint(("SUBQUERY", "STAR"))


def _with_own_inputs(block: Block) -> Block:
    """Filter each stream before it is stored, and give each side of a self-join its own node."""
    select, taken, tables = block.select, set(), {}
    for source in block.streams:
        name = source.table["table_name"]
        is_kept = source.visible and not source.nullable
        conditions = syntax.conjuncts(select["where_clause"]) if is_kept else []
        for join in _joins(select["from_table"]):
            if any(join[side] is source.table for side in _FILTERED.get(join["join_type"], ())):
                conditions += syntax.conjuncts(join["condition"])
        own = syntax.conjunction(each for each in conditions if _reads_only(block, each, source))
        if own or name in taken:
            rows = syntax.select([syntax.expression("*")], source.table, own)
            name = scopes.rowwise(block.graph, rows).name
        taken.add(name)
        tables[id(source.table)] = source.table | syntax.table(name, source.table["alias"])
    return Block(block.graph, syntax.transform(select, lambda part: tables.get(id(part))))


def _within_bound(name: str, block: Block, join: Ast) -> Joined | None:
    on, where = syntax.conjuncts(join["condition"]), syntax.conjuncts(block.select["where_clause"])
    kind, bound = join["join_type"], time_bound(block, on)
    has_pairs = kind not in ("SEMI", "ANTI")
    if bound is None and has_pairs:
        kind, bound = "INNER", time_bound(block, on + where)  # No unmatched row passes this WHERE.
    if bound is None:
        return None
    if kind in ("LEFT", "RIGHT", "FULL"):
        _reject_references(block, join)
    times = block.graph.use(bound.left), block.graph.use(bound.right)
    left, right = (
        syntax.column(source.alias, time.column)
        for source, time in zip(block.streams, times, strict=True)
    )

    def only(condition: str) -> str:
        """Select pairs or unmatched rows. In a pair, neither time is null."""
        both = syntax.conjunction([syntax.expression(condition, l=left, r=right), *where])
        return syntax.render({**block.select, "where_clause": both})

    finals = [
        only("l IS NOT NULL AND r IS NULL") if kind in ("LEFT", "FULL") else "",
        only("l IS NULL AND r IS NOT NULL") if kind in ("RIGHT", "FULL") else "",
    ]
    sql = only("l IS NOT NULL AND r IS NOT NULL") if any(finals) else syntax.render(block.select)
    if not has_pairs:
        finals[0], sql = sql, ""
    reaches = (bound.low, bound.high), (-bound.high, -bound.low)
    checks = [_key_check(block, [join], source) for source in block.streams]
    first, second = map(JoinSide, times, reaches, finals, checks)
    return Joined(name=name, sides=(first, second), sql=sql)


def _reject_references(block: Block, join: Ast) -> None:
    """An outer join finds a row's matches on arrival and again on expiry, and both must agree."""
    streams = _streams(block, join)
    for part in syntax.walk(join):
        if part.get("type") == "BASE_TABLE" and part["table_name"] not in streams:
            reason = (
                "a reference table can change while a row of this outer join waits for its "
                "matches; join the table to one stream first, or after both"
            )
            raise Rejection(join["condition"] or join, reason, _ENRICHED)


def _key_check(block: Block, joins: list[Ast], source: Source) -> str:
    """Return a query of a stream's computed keys. A bad one would fail with every other row."""
    conditions = [each for join in joins for each in syntax.conjuncts(join["condition"])]
    if all(join["join_type"] == "INNER" for join in joins):
        conditions += syntax.conjuncts(block.select["where_clause"])
    keys = [
        syntax.expression("max(hash(k))", k=key)
        for pair in _equalities(conditions)
        if not any(map(syntax.is_constant, pair))
        for key in pair
        if not (syntax.path(key) or block.clock(key)) and _reads_only(block, key, source)
    ]
    return syntax.render(syntax.select(keys, source.table)) if keys else ""


def _equalities(conditions: list[Ast]) -> list[tuple[Ast, Ast]]:
    return [(each["left"], each["right"]) for each in conditions if each["type"] == "COMPARE_EQUAL"]


def _on_windows(name: str, block: Block, joins: list[Ast]) -> Windowed:
    windows: dict[str, Time] = {}
    for join in joins:
        pairs = [
            pair
            for pair in _equal_clocks(block, join)
            if any(clock.width or not clock.assumed for clock in pair)
            and all(windows.get(clock.time.node, clock.time) == clock.time for clock in pair)
        ]
        if not pairs:
            raise _unbounded(join, is_alone=len(joins) == 1)
        shortest = min(pairs, key=lambda pair: max(clock.width for clock in pair))
        windows |= {clock.time.node: block.graph.use(clock) for clock in shortest}
    checks = [f"({sql})" for each in block.streams if (sql := _key_check(block, joins, each))]
    return Windowed(
        name=name,
        windows=tuple(windows.values()),
        sql=syntax.render(block.select),
        check=f"FROM {', '.join(checks)}" if checks else "",
    )


def _equal_clocks(block: Block, join: Ast) -> Iterator[tuple[Clock, Clock]]:
    """Yield the times, one from each side of a join, that are equal in every result."""
    left, right = _streams(block, join["left"]), _streams(block, join["right"])
    conditions = syntax.conjuncts(join["condition"])
    pairs = _equalities(conditions + syntax.conjuncts(block.select["where_clause"])) + [
        (syntax.column(one.alias, column), syntax.column(other.alias, column))
        for column in join["using_columns"]
        for one in left.values()
        for other in right.values()
        if one.visible and (other.visible or len(right) == 1)
    ]
    for pair in pairs:
        first, second = map(block.clock, pair)
        if first and second:
            nodes = {first.time.node, second.time.node}
            if nodes & left.keys() and nodes & right.keys():
                yield first, second


def _unbounded(join: Ast, *, is_alone: bool) -> Rejection:
    at = join["condition"] or join["right"]
    if is_alone:
        reason = (
            "this join would keep the rows of both streams forever; bound one event time from "
            "below and above by the other, or require equal time buckets, and name the table of "
            "each time. Declare a table that is not a stream under `tables`"
        )
        return Rejection(at, reason, _BOUNDED)
    reason = (
        "three or more streams in one FROM must all be joined on the same time bucket; for time "
        "bounds, join two at a time. Declare a table that is not a stream under `tables`"
    )
    return Rejection(at, reason, _CHAINED)
