"""Resolves the names in one SELECT: its tables, its aliases and its output columns.

The planner has no schemas. Where it has to assume that a name is not a column, it records that in
`Node.absent`, which the stage checks.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Any

from conveyor_sql.plan import Rowwise
from conveyor_sql.planning import clocks, functions, syntax
from conveyor_sql.planning.graph import UNKNOWN, Clock, Follows, Graph, Relation
from conveyor_sql.planning.syntax import Ast, fold


@dataclass(frozen=True, slots=True, eq=False)
class Source:
    """A table in a FROM clause.

    Attributes:
        relation: The stream, or None for a reference table or a table function.
        nullable: Whether an outer join can replace its row with nulls.
        visible: False on the right of a SEMI or ANTI join.
        merged: The columns that USING merges into those of an earlier table.
    """

    alias: str
    table: Ast
    relation: Relation | None
    columns: tuple[str, ...]
    nullable: bool = False
    visible: bool = True
    merged: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Output:
    """An output column, or a run of `UNKNOWN` ones.

    Attributes:
        item: The column's expression, or the item of the select list that produces the run.
        source: The table from which a star copies it.
    """

    name: str
    item: Ast
    source: Source | None = None


class Block:
    """A SELECT whose streams are nodes of `graph`."""

    def __init__(self, graph: Graph, select: Ast) -> None:
        self.graph = graph
        self.select = select
        self.sources = _sources(graph, select["from_table"])
        self.streams = [source for source in self.sources if source.relation]
        self.outputs = [output for item in select["select_list"] for output in self._expand(item)]
        self.columns = tuple(output.name for output in self.outputs)

    def qualifier(self, reference: Ast) -> Source | None:
        """Return the table whose alias starts a column reference such as `a.x`."""
        names = syntax.path(reference)
        return next((each for each in self.sources if names[1:] and each.alias == names[0]), None)

    def owner(self, reference: Ast) -> Source | None:
        """Return the table of a column reference, if that is certain."""
        if source := self.qualifier(reference):
            return source
        name = syntax.path(reference)[0]
        known = [source for source in self.sources if name in source.columns]
        possible = [source for source in self.sources if UNKNOWN in source.columns]
        if any(name in source.merged for source in self.sources):
            known = [each for each in self.sources if each in known or each in possible]
            known = [each for each in known if name not in each.merged]
            return known[0] if len(known) == 1 else None
        if known:
            return known[0] if known[0].visible else None
        return possible[0] if len(possible) == 1 and name not in self.aliases else None

    def clock(self, part: Ast) -> Clock | None:
        """Return the clock of an expression over the block's tables, if it has one."""
        return clocks.derive(part, self._column_clock, self.graph.time_zone)

    def _column_clock(self, reference: Ast) -> Clock | None:
        names = syntax.path(reference)
        if len(names) != (2 if self.qualifier(reference) else 1):
            return None
        owner = self.owner(reference)
        # If a reference table has the column instead, the stage reports the missing event time.
        tables = [owner] if owner else [source for source in self.streams if source.visible]
        found = [each.relation.clock(names[-1]) for each in tables if each.relation is not None]
        timed = [clock for clock in found if clock]
        return timed[0] if len(timed) == 1 else None

    @functools.cached_property
    def aliases(self) -> dict[str, Ast]:
        """The select list's aliases, except those that a column evidently takes precedence over."""
        columns = {name for source in self.sources for name in source.columns}
        columns |= {syntax.path(each)[0] for each in references(self.select["from_table"])}
        # These clauses are evaluated before aggregates, so they cannot mean the alias of one.
        early = [self.select[clause] for clause in ("where_clause", "group_expressions")]
        early += functions.aggregates(self.select)
        columns |= {syntax.path(each)[0] for each in references(early)} & {
            fold(item["alias"])
            for item in self.select["select_list"]
            if functions.aggregates(item) or functions.window_functions(item)
        }
        columns |= {syntax.path(e)[1] for e in references(self.select) if self.qualifier(e)}
        columns |= {name for source in self.sources for name in source.merged}
        found: dict[str, Ast] = {}
        for item in self.select["select_list"]:
            columns |= {syntax.path(each)[0] for each in references(item)} - found.keys()
            if item["alias"] and fold(item["alias"]) not in columns and not has_star(item):
                found[fold(item["alias"])] = syntax.bounded(_substitute(item, found, set()))
        return found

    def without_aliases(self, tree: Any, used: set[str]) -> Any:
        """Replace aliases with their expressions, and add those relied on to `used`."""
        direct: set[str] = set()
        tree = syntax.bounded(_substitute(tree, self.aliases, direct))
        for item in reversed(self.select["select_list"]):
            if fold(item["alias"]) in direct:
                direct |= {syntax.path(each)[0] for each in references(item)} & self.aliases.keys()
        used |= direct
        return tree

    def follows(self, name: str, allowed: Callable[[Ast], bool] = lambda _: True) -> Follows:
        """Return the origins of the output's time columns, for the node `name` that runs it."""

        def origins(column: str) -> tuple[Clock, ...]:
            found = self.candidates(column)
            chosen = next((each for each in found if each.name == column), None) or next(
                (each for each in found if self.clock(each.item)), None
            )
            if chosen is None:
                return ()
            used: set[str] = set()
            value = self.without_aliases(chosen.item, used)
            clock = self.clock(value)
            if clock is None or not allowed(value) or self._is_nullable(value, clock):
                return ()
            absent = [(each.table["table_name"], alias) for each in self.streams for alias in used]
            earlier = found[: found.index(chosen)]
            if any(each.source is None or each.source is not chosen.source for each in earlier):
                absent.append((name, f"{column}_1"))
            return (replace(clock, absent=(*clock.absent, *absent)),)

        return origins

    def _is_nullable(self, value: Ast, clock: Clock) -> bool:
        owner = self.owner(references(value)[0])
        same = [each for each in self.streams if each.table["table_name"] == clock.time.node]
        return any(each.nullable for each in ([owner] if owner else same))

    def candidates(self, column: str) -> list[Output]:
        """Return the outputs that are or may be `column`, each with the value it would have."""
        found = []
        for output in self.outputs:
            if output.name == UNKNOWN and output.source:
                added, removed = _prefixes(output.item)
                inner = removed + column.removeprefix(added)
                renamed = [old for old, new in _renames(output.item).items() if new == column]
                for old in (*renamed, inner) if column.startswith(added) else ():
                    copy = _copied(output.item, output.source, old)
                    if copy and copy.name == inner:
                        found.append(replace(copy, name=UNKNOWN))
            elif output.name in (column, UNKNOWN):
                found.append(output)
        return found

    def _expand(self, item: Ast) -> Iterator[Output]:
        if item["class"] != "STAR" or (item["alias"] and not any(_prefixes(item))):
            if has_star(item) or functions.is_unnest(item):
                yield Output(UNKNOWN, item)  # UNNEST of a struct returns its fields.
            else:
                yield Output(fold(syntax.output_name(item)), item)
            return
        prefix = fold(item["relation_name"])
        tables = [each for each in self.sources if each.visible and prefix in ("", each.alias)]
        if not tables:
            yield Output(UNKNOWN, item)
        for source in tables:
            for column in (UNKNOWN,) if item["expr"] or item["alias"] else source.columns:
                if column == UNKNOWN:
                    yield Output(UNKNOWN, item, source)
                elif copy := _copied(item, source, column):
                    yield copy


def rowwise(graph: Graph, select: Ast) -> Relation:
    """Add a node for a SELECT that treats each row of its one stream separately."""
    block, name = Block(graph, select), graph.name("rows")
    inputs = tuple(source.table["table_name"] for source in block.streams)
    node = Rowwise(name=name, inputs=inputs, sql=syntax.render(select))
    return graph.add(node, block.columns, block.follows(name))


def has_star(tree: Any) -> bool:
    """Return whether `tree` has `*` or COLUMNS outside its subqueries."""
    return any(part["class"] == "STAR" for part in syntax.expressions(tree))


def map_columns(
    tree: Any, change: Callable[[Ast], Ast | None], bound: frozenset[str] = frozenset()
) -> Any:
    """Replace the column references outside subqueries. A lambda's parameters are not columns."""

    def visit(part: Ast) -> Ast | None:
        if syntax.is_query(part) and part is not tree:
            return part
        if part.get("syntax_type") == "LAMBDA_KEYWORD":
            names = {name for each in syntax.walk(part["lhs"]) for name in syntax.path(each)}
            return {**part, "expr": map_columns(part["expr"], change, bound | names)}
        if syntax.path(part) and syntax.path(part)[0] not in bound:
            return syntax.aliased(change(part) or part, part["alias"])
        return None

    return syntax.transform(tree, visit)


def references(tree: Any) -> list[Ast]:
    """Return the column references that `map_columns` visits."""
    found: list[Ast] = []
    map_columns(tree, found.append)
    return found


def _substitute(tree: Any, aliases: dict[str, Ast], used: set[str]) -> Any:
    def change(reference: Ast) -> Ast | None:
        name, *fields = syntax.path(reference)
        if fields or name not in aliases:
            return None
        used.add(name)
        return aliases[name]

    return map_columns(tree, change)


def prefixed(star: Ast, number: int) -> tuple[Ast, Ast]:
    """Return a star that adds a prefix to its columns' names, and one that removes it again."""
    restored = syntax.expression(f"COLUMNS('(?s)^[$]{number}:(.*)')")
    return {**star, "columns": True, "alias": rf"${number}:\0"}, syntax.aliased(restored, r"\1")


def _prefixes(star: Ast) -> tuple[str, str]:
    """Return the prefix that a star from `prefixed` adds, and the one that it removes."""
    added = re.fullmatch(r"(\$\d+:)\\0", star["alias"])
    removed = re.search(r"\[\$](\d+:)", syntax.literal(star["expr"] or {}, "STRING") or "")
    return added[1] if added else "", f"${removed[1]}" if removed else ""


def _renames(star: Ast, alias: str | None = None) -> dict[str, str]:
    return {
        fold(entry["key"]["column"]): fold(entry["value"])
        for entry in star["rename_list"]
        if alias is None or fold(entry["key"]["table"]) in ("", alias)
    }


def _copied(star: Ast, source: Source, column: str) -> Output | None:
    """Return what a star makes of a table's column, or None if it leaves the column out."""
    excluded = [fold(name) for name in star["exclude_list"]] + [
        fold(entry["column"])
        for entry in star["qualified_exclude_list"]
        if fold(entry["table"]) == source.alias
    ]
    if column in excluded or (column in source.merged and not star["relation_name"]):
        return None
    replaced = {fold(entry["key"]): entry["value"] for entry in star["replace_list"]}
    value = replaced.get(column) or syntax.column(source.alias, column)
    return Output(_renames(star, source.alias).get(column, column), value, source)


def _sources(graph: Graph, table: Ast) -> list[Source]:
    if table["type"] != "JOIN":
        name = table.get("table_name") or table.get("function", {}).get("function_name", "")
        relation = graph.relations.get(name)
        named = tuple(fold(each) for each in table.get("column_name_alias", ()))
        columns = relation.columns if relation else (*named, UNKNOWN)
        return [Source(fold(table["alias"] or name), table, relation, columns)]
    left, right = _sources(graph, table["left"]), _sources(graph, table["right"])
    kind = table["join_type"]
    merged = {fold(name) for name in table["using_columns"]}
    if table["ref_type"] == "NATURAL":
        merged = {name for source in left for name in source.columns}
    if kind in ("RIGHT", "FULL", "OUTER"):
        left = [replace(source, nullable=True) for source in left]
    if kind in ("LEFT", "FULL", "OUTER"):
        right = [replace(source, nullable=True) for source in right]
    if kind in ("SEMI", "ANTI"):
        right = [replace(source, visible=False) for source in right]
    return left + [replace(source, merged=source.merged | merged) for source in right]
