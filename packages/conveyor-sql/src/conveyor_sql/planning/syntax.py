"""DuckDB's syntax tree as JSON: parses, searches, builds and renders it.

No function here changes a tree, so trees may share their parts.
"""

from __future__ import annotations

import functools
import itertools
import json
import threading
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import duckdb

from conveyor_sql.errors import character_index

Ast = dict[str, Any]

_LOCK = threading.Lock()
_PARTS_MAX = 100_000
_SPELLING = ("alias", "query_location", "query_location_length")


class Rejection(Exception):  # noqa: N818 - `plan_query` turns it into a `QueryError`
    """A part of a query that cannot run on a stream, with the reason and a query that can."""

    def __init__(self, at: Ast | None, reason: str, rewrite: str = "") -> None:
        super().__init__(reason)
        self.at = at
        self.rewrite = rewrite

    def span(self, query: str) -> tuple[int | None, int]:
        """Return the part's offset and length in characters. DuckDB counts bytes."""
        spans = [
            (start, start + part.get("query_location_length", 1))
            for part in walk(self.at)
            if (start := part.get("query_location")) is not None and start <= len(query.encode())
        ]
        if not spans:
            return (None if self.at is None else 0), 1
        start, end = (character_index(query, offset) for offset in spans[0])
        return start, max(1, end - start)


@functools.cache
def _connection() -> duckdb.DuckDBPyConnection:
    return duckdb.connect(
        config={
            "threads": 1,
            "enable_external_access": False,
            "autoinstall_known_extensions": False,
            "autoload_known_extensions": False,
        }
    )


def ask(sql: str) -> list[tuple[Any, ...]]:
    """Run one of the planner's own statements. It has no limits, so never pass a user's query."""
    with _LOCK:
        return _connection().execute(sql).fetchall()


def fold(name: str) -> str:
    """Return a name in lower case. DuckDB ignores the case only of ASCII letters."""
    return name.encode().lower().decode()


def quote(name: str) -> str:
    """Return `name` as a SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


def string(text: str) -> str:
    """Return `text` as a SQL string literal."""
    return "'" + text.replace("'", "''") + "'"


def parse(query: str) -> Ast:
    """Return the tree of one SELECT statement, with positions, or raise `Rejection`."""
    parsed = json.loads(ask(f"SELECT json_serialize_sql({string(query)})")[0][0])
    if parsed["error"] and parsed["error_type"] == "parser":
        at = {"query_location": int(parsed["position"])} if "position" in parsed else None
        raise Rejection(at, parsed["error_message"])
    if parsed["error"] or not parsed["statements"]:
        raise Rejection(
            {"query_location": len(query) - len(query.lstrip())},
            "a query must be one SELECT statement; instead of PIVOT, use aggregates with FILTER"
            if "pivot" in query.lower()
            else "a query must be one SELECT statement",
            "SELECT * FROM input",
        )
    first, *others = parsed["statements"]
    if others:
        raise Rejection(
            others[0],
            "a stage runs one statement; combine the statements with WITH, or use several stages",
            "WITH paid AS (SELECT * FROM input WHERE cents > 0) SELECT shop FROM paid",
        )
    return dict(first["node"])


def statement(sql: str) -> Ast:
    """Return the tree of a generated SELECT statement, without positions."""
    tree = parse(sql)
    for part in walk(tree):
        part.pop("query_location", None)
        part.pop("query_location_length", None)
    return tree


_template = functools.lru_cache(maxsize=512)(statement)


def render(tree: Ast) -> str:
    """Return the SQL of a query, or of an expression without its alias."""
    if "class" in tree:
        return render(select([aliased(tree, "")])).removeprefix("SELECT ")
    document = json.dumps({"error": False, "statements": [{"node": tree}]}, ensure_ascii=False)
    return str(ask(f"SELECT json_deserialize_sql({string(document)})")[0][0])


def walk(tree: Any, enter: Callable[[Ast], bool] | None = None) -> Iterator[Ast]:
    """Yield each object in `tree`, parents first. Skip the children of those that fail `enter`."""
    pending = [tree]
    while pending:
        part = pending.pop()
        if isinstance(part, list):
            pending.extend(reversed(part))
        elif isinstance(part, dict):
            yield part
            if enter is None or enter(part):
                pending.extend(reversed(part.values()))


def bounded(tree: Any) -> Any:
    """Return `tree`, unless substituting aliases or common table expressions made it too large."""
    if next(itertools.islice(walk(tree), _PARTS_MAX, None), None) is not None:
        raise Rejection(None, "the query is too large; split it into stages")
    return tree


def is_query(part: Ast) -> bool:
    """Return whether `part` is a SELECT, a set operation or another kind of query."""
    return "cte_map" in part


def expressions(tree: Any) -> Iterator[Ast]:
    """Yield each expression in `tree`, except those inside its subqueries."""
    parts = walk(tree, lambda part: part is tree or not is_query(part))
    return (part for part in parts if "class" in part)


def transform(tree: Any, change: Callable[[Ast], Ast | None]) -> Any:
    """Copy `tree`, replacing each outermost object for which `change` returns another."""
    if isinstance(tree, list):
        return [transform(part, change) for part in tree]
    if not isinstance(tree, dict):
        return tree
    changed = change(tree)
    if changed is not None:
        return changed
    return {key: transform(part, change) for key, part in tree.items()}


def canonical(tree: Any) -> str:
    """Return a string that is equal for trees that differ only in position, alias and case."""

    def strip(part: Ast) -> Ast:
        if names := path(part):
            return {"column": [names[0], *part["column_names"][1:]]}  # JSON keys have a case.
        if "type_name" in part:
            part = {**part, "type_name": fold(part["type_name"]), "qualified_name": None}
        return {key: transform(item, strip) for key, item in part.items() if key not in _SPELLING}

    return json.dumps(transform(tree, strip), sort_keys=True)


def path(part: Ast) -> tuple[str, ...]:
    """Return the lower-case parts of a column reference, or nothing for any other object."""
    if part.get("class") != "COLUMN_REF":
        return ()
    return tuple(map(fold, part["column_names"]))


def function_name(part: Ast) -> str:
    """Return the lower-case name of a call or operator without OVER, or an empty string."""
    return str(part["function_name"]).lower() if part.get("class") == "FUNCTION" else ""


def arguments(call: Ast) -> list[Ast]:
    """Return the arguments of a call."""
    return [argument["expression"] for argument in call["arguments"]]


def literal(part: Ast, *kinds: str) -> str | None:
    """Return the text of a literal of one of `kinds`, such as STRING or INTEGER."""
    if part.get("class") == "CONSTANT" and part["literal"]["kind"] in kinds:
        return str(part["literal"].get("text", ""))
    return None


def cast_type(part: Ast) -> str:
    """Return the lower-case name of the type of a cast, or an empty string."""
    return str(part["type_expr"].get("type_name", "")).lower() if part["class"] == "CAST" else ""


def table_alias(part: Ast) -> str:
    """Return the lower-case name by which a query refers to a table."""
    return fold(part.get("alias") or part.get("table_name", ""))


def is_constant(tree: Ast) -> bool:
    """Return whether an expression reads no column and no table."""
    variable = ("COLUMN_REF", "STAR", "SUBQUERY", "WINDOW")
    return not any(
        part["class"] in variable or function_name(part) == "count_star"
        for part in expressions(tree)
    )


def conjuncts(condition: Ast | None) -> list[Ast]:
    """Split a condition at AND."""
    if condition is None:
        return []
    if condition["type"] != "CONJUNCTION_AND":
        return [condition]
    return [part for child in condition["children"] for part in conjuncts(child)]


def conjunction(conditions: Iterable[Ast]) -> Ast | None:
    """Join conditions with AND."""
    parts = list(conditions)
    if len(parts) < 2:
        return parts[0] if parts else None
    return {**expression("a AND b"), "children": parts}


def output_name(item: Ast) -> str:
    """Return the name that DuckDB gives to an item of a select list that is one column."""
    return str(item["alias"] or (item["column_names"][-1] if path(item) else render(item)))


def expression(sql: str, /, **parts: Ast) -> Ast:
    """Build an expression, with `parts` in place of the columns of the same names."""

    def fill(part: Ast) -> Ast | None:
        name = ".".join(path(part))
        return aliased(parts[name], part["alias"]) if name in parts else None

    return dict(transform(_template(f"SELECT {sql}")["select_list"][0], fill))


def column(*names: str) -> Ast:
    """Build a column reference."""
    return {**expression("a"), "column_names": list(names)}


def aliased(part: Ast, alias: str) -> Ast:
    """Return an expression or a table with another alias."""
    return {**part, "alias": alias}


def table(name: str, alias: str = "") -> Ast:
    """Build a table for a FROM clause."""
    return aliased(_template(f"FROM {quote(name)}")["from_table"], alias)


def subquery(query: Ast, alias: str = "") -> Ast:
    """Build a subquery for a FROM clause."""
    return {**_template("FROM (FROM a)")["from_table"], "alias": alias, "subquery": {"node": query}}


def select(items: Iterable[Ast], source: Ast | None = None, where: Ast | None = None) -> Ast:
    """Build `SELECT items FROM source WHERE where`."""
    empty = transform(_template("SELECT 1"), lambda _: None)
    source = source or empty["from_table"]
    return {**empty, "select_list": list(items), "from_table": source, "where_clause": where}
