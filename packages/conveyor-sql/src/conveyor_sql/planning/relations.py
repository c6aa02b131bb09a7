"""Walks a query from its tables upwards, and adds a node for each part that reads a stream.

A part that reads only reference tables stays SQL, within the node that uses it.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping

from conveyor_sql.plan import Rowwise
from conveyor_sql.planning import (
    admission,
    functions,
    rewrites,
    scopes,
    splitting,
    syntax,
    windows,
)
from conveyor_sql.planning.exists import as_joins
from conveyor_sql.planning.graph import UNKNOWN, Clock, Graph, Relation
from conveyor_sql.planning.joins import plan_join
from conveyor_sql.planning.scopes import Block
from conveyor_sql.planning.syntax import Ast, Rejection, fold
from conveyor_sql.planning.unions import plan_union
from conveyor_sql.planning.upserts import plan_over_upserts, require_final
from conveyor_sql.planning.usage import Usage
from conveyor_sql.planning.window_macros import plan_macro

Tables = Mapping[str, Callable[[], Ast]]
"""The reference tables and common table expressions in scope, each planned on first use."""

_GENERATORS = ("unnest", "range", "generate_series", "json_each", "json_tree")
_MACROS = ("sliding", "sessions")
_TESTS = ("EXISTS", "ANY")
_UNBOUNDED_TEST = (
    "this condition would need the whole stream; use EXISTS or NOT EXISTS in WHERE, on one table "
    "and with a time bound, or declare a table that is not a stream under `tables`"
)
_DECLARE = "read it with a source stage, or declare it as a reference table under `tables`"


class Relations:
    """Plans queries and tables. The tree of a planned stream is a table named after its node."""

    def __init__(self, graph: Graph) -> None:
        self.graph = graph
        self.usage = Usage()

    def stream(self, table: Ast) -> Relation | None:
        """Return the stream that a planned table is, if it is one."""
        return self.graph.relations.get(table.get("table_name", ""))

    def query(self, query: Ast, tables: Tables, *, outermost: bool = False) -> Ast:
        """Plan a query, and return it as a table."""
        for entry in query["cte_map"]["map"]:
            plan = functools.partial(self._common_table, entry["value"], tables)
            tables = {**tables, fold(entry["key"]): functools.cache(plan)}
        query = {**query, "cte_map": {"map": []}}
        if query["type"] == "SELECT_NODE":
            query = as_joins(query, lambda one: self.stream(self._named(one, tables)), self.usage)
            source = self._table(query["from_table"], tables, set())
            query = {**self._static({**query, "from_table": None}, tables), "from_table": source}
            block = Block(self.graph, syntax.bounded(query))
            if block.streams:
                if not outermost:
                    read = [each.table for each in block.sources]
                    admission.check_portable([*query["select_list"], *read])
                return syntax.table(self._select(block).name)
        elif query["type"] == "SET_OPERATION_NODE":
            branches = [self.query(child, tables) for child in query["children"]]
            streams = [self.stream(branch) for branch in branches]
            if any(streams):
                return syntax.table(plan_union(self.graph, self.usage, query, streams).name)
            children = [branch["subquery"]["node"] for branch in branches]
            query = {**self._static({**query, "children": []}, tables), "children": children}
        else:
            raise Rejection(query, "a stage runs only SELECT", "SELECT * FROM input")
        return syntax.subquery(syntax.bounded(query))

    def _common_table(self, definition: Ast, tables: Tables) -> Ast:
        query = definition["query_node"]
        if query["type"] != "RECURSIVE_CTE_NODE":
            table = self._renamed(self.query(query, tables), definition["aliases"])
            if self.stream(table) or not definition["aliases"]:
                return table
            return syntax.subquery(_everything(syntax.aliased(table, "renamed")))
        name = query["cte_name"]
        recursion = Rejection(query, "a recursive query cannot read a stream", rewrites.SERIES)
        query = self._static(query, {**tables, fold(name): lambda: syntax.table(name)}, recursion)
        entry = {"key": name, "value": {**definition, "query_node": query}}
        return syntax.subquery({**_everything(syntax.table(name)), "cte_map": {"map": [entry]}})

    def _static(self, tree: Ast, tables: Tables, rejection: Rejection | None = None) -> Ast:
        """Plan the subqueries within `tree`, none of which may read a stream."""

        def visit(part: Ast) -> Ast | None:
            if rejection is None and part is not tree and part.get("subquery_type") in _TESTS:
                return self._static(part, tables, Rejection(part, _UNBOUNDED_TEST, rewrites.UNPAID))
            if part is tree or not syntax.is_query(part):
                return None
            table = self.query(part, tables)
            if self.stream(table):
                raise rejection or Rejection(
                    part.get("from_table", part),
                    "a subquery in an expression would need the whole stream; use a window "
                    "function, a join within a time bound, or a reference table under `tables`",
                    rewrites.ABOVE_AVERAGE,
                )
            return dict(table["subquery"]["node"])

        return dict(syntax.transform(tree, visit))

    def _select(self, block: Block) -> Relation:
        admission.check_modifiers(block.select)
        admission.check_distinct_on(block.select)
        admission.check_subqueries(block)
        for call in functions.aggregates(block.select["where_clause"]):
            raise Rejection(call, "WHERE cannot use an aggregate; use HAVING")
        first = self.graph.relations[block.streams[0].table["table_name"]]
        if syntax.canonical(block.select) == syntax.canonical(_everything(block.streams[0].table)):
            return first
        if any(each.relation and each.relation.upsert_key is not None for each in block.streams):
            result = plan_over_upserts(block)
        elif windows.combines_rows(block.select):
            admission.check_portable([source.table for source in block.sources])
            result = windows.plan_combination(splitting.split(block, self._rows))
        else:
            result = self._rows(block.select)
        self.usage.select(block, result)
        return result

    def _rows(self, select: Ast) -> Relation:
        block = Block(self.graph, select)
        if len(block.streams) > 1:
            return plan_join(self.graph, block)
        return scopes.rowwise(self.graph, select)

    def _table(self, table: Ast, tables: Tables, neighbours: set[str]) -> Ast:
        """Plan an item of FROM, and add its aliases to `neighbours`."""
        kind, name = table["type"], ""
        if kind == "JOIN":
            return self._join(table, tables, neighbours)
        if kind in ("EMPTY", "EXPRESSION_LIST"):
            return self._static(table, tables)
        if kind == "BASE_TABLE":
            planned, name = self._named(table, tables), table["table_name"]
        elif kind == "TABLE_FUNCTION":
            planned, name = self._function(table, tables), table["function"]["function_name"]
        elif kind == "SUBQUERY":
            planned = self.query(table["subquery"]["node"], tables)
            if self.stream(planned):
                admission.check_uncorrelated(table["subquery"]["node"], neighbours)
        elif kind == "PIVOT":
            planned = self._pivot(table, tables)
        else:
            raise Rejection(table, "a stage runs only SELECT", "SELECT * FROM input")
        planned = self._renamed(planned, table["column_name_alias"])
        alias = table["alias"]
        if self.stream(planned) or kind in ("BASE_TABLE", "SUBQUERY"):
            count = sum(each.startswith("unnamed_subquery") for each in neighbours)
            alias = alias or name or f"unnamed_subquery{count + 1 if count else ''}"
        neighbours.add(fold(alias))
        return {**planned, **_place(table), "alias": alias}

    def _join(self, join: Ast, tables: Tables, neighbours: set[str]) -> Ast:
        sides = {side: self._table(join[side], tables, neighbours) for side in ("left", "right")}
        left, right = (any(map(self.stream, syntax.walk(side))) for side in sides.values())
        if left != right:
            admission.check_reference_join(join, stream_is_left=left)
        return {**self._static({**join, "left": None, "right": None}, tables), **sides}

    def _named(self, table: Ast, tables: Tables) -> Ast:
        name = ".".join(table["qualified_name"]["path"])
        if table["at_clause"]:
            raise Rejection(table, "a table has no earlier versions; remove AT")
        if fold(name) in tables:
            return tables[fold(name)]()
        if any(character in name for character in "./\\:*$"):
            reason = f"a query cannot open the file or database table {name}; {_DECLARE}"
            raise Rejection(table, reason, rewrites.LOOKUP)
        return syntax.table(self.graph.input(fold(name)).name)

    def _function(self, table: Ast, tables: Tables) -> Ast:
        call = table["function"]
        name = syntax.function_name(call)
        if name in _GENERATORS:
            return self._static(table, tables)
        if name in rewrites.FOREIGN_WINDOWS:
            raise Rejection(table, *rewrites.FOREIGN_WINDOWS[name])
        if name not in _MACROS:
            allowed = ", ".join(_GENERATORS + _MACROS)
            reason = (
                f"{name} is not one of the table functions {allowed}; for other data, {_DECLARE}"
            )
            raise Rejection(table, reason, rewrites.LOOKUP)
        first = next(iter(syntax.arguments(call)), call)
        read = ".".join(syntax.path(first)) or syntax.literal(first, "STRING")
        source = self.stream(self._named(syntax.table(read), tables)) if read else None
        if source is None or table["with_ordinality"] == "WITH_ORDINALITY":
            reason = f"{name} takes the name of a stream or of a WITH query, and has no ordinality"
            raise Rejection(first, reason, rewrites.SLIDING)
        require_final(source, table)
        result = plan_macro(self.graph, self._static(call, tables) | _place(table), source)
        parts = syntax.walk(syntax.arguments(call)[1:])
        self.usage.read(source, (column for part in parts for column in syntax.path(part)))
        self.usage.copy(source, result)
        return syntax.table(result.name)

    def _pivot(self, pivot: Ast, tables: Tables) -> Ast:
        table = self._table(pivot["source"], tables, set())
        planned = {**self._static({**pivot, "source": None}, tables), "source": table}
        if not any(map(self.stream, syntax.walk(table))):
            return planned
        source = self.stream(table)
        if source is None or not pivot["unpivot_names"]:
            reason = "PIVOT of a stream and UNPIVOT of a join are not supported; use FILTER or WITH"
            raise Rejection(pivot, reason, rewrites.PIVOT)
        made = [name for part in syntax.walk(pivot) for name in part.get("unpivot_names", ())]
        planned["column_name_alias"] = []
        return self._reshaped(source, planned, (UNKNOWN,), {fold(name): "" for name in made})

    def _renamed(self, table: Ast, names: list[str]) -> Ast:
        """Apply the column names of `AS t(a, b)`."""
        source = self.stream(table)
        renamed = {**table, "alias": "renamed", "column_name_alias": names}
        if source is None or not names:
            return renamed if names else table
        known = (*source.columns, UNKNOWN).index(UNKNOWN)
        new = [fold(name) for name in names]
        origins = dict.fromkeys(new, "") | dict(zip(new, source.columns[:known], strict=False))
        rest = source.columns[len(new) :] if len(new) <= known else (UNKNOWN,)
        return self._reshaped(source, renamed, (*new, *rest), origins)

    def _reshaped(
        self, source: Relation, table: Ast, columns: tuple[str, ...], origins: Mapping[str, str]
    ) -> Ast:
        """Add a node for `table`. A column has its name in `source`, unless `origins` says not."""

        def follows(column: str) -> tuple[Clock, ...]:
            origin = origins.get(column, column)
            return (clock,) if origin and (clock := source.clock(origin)) else ()

        require_final(source, table)
        self.usage.read(source, [UNKNOWN])
        sql = syntax.render(_everything(table))
        node = Rowwise(name=self.graph.name("rows"), inputs=(source.name,), sql=sql)
        return syntax.table(self.graph.add(node, columns, follows).name)


def _place(table: Ast) -> Ast:
    return {key: value for key, value in table.items() if key.startswith("query_location")}


def _everything(table: Ast) -> Ast:
    return syntax.select([syntax.expression("*")], table)
