"""Finds the mistakes that DuckDB would report on any input, so that they fail before deployment."""

from __future__ import annotations

import functools

import duckdb

from conveyor_sql.planning import clocks, functions, rewrites, scopes, syntax
from conveyor_sql.planning.syntax import Ast, Rejection

_TIME_FUNCTIONS = ("time_bucket", "date_trunc", "datetrunc", "timezone", "strftime")
_TIME_TYPES = ("interval", "date", "timestamp")


def check_query(query: Ast) -> None:
    """Reject unknown functions and types, invalid time literals and misplaced clauses."""
    parts = list(syntax.walk(query, lambda part: part.get("type") != "OPERATOR_TRY"))
    tables = {id(part["function"]) for part in parts if part.get("type") == "TABLE_FUNCTION"}
    for part in parts:
        if part.get("type") == "SELECT_NODE":
            _check_clauses(part)
        elif part.get("class") == "CAST":
            _check_cast(part)
        elif "function_name" in part and id(part) not in tables:
            _check_call(part)


def check_grouped(select: Ast) -> None:
    """Reject an output column outside the keys and aggregates, once aliases are replaced."""
    if scopes.has_star(select):
        return
    items, keys = select["select_list"], select["group_expressions"]
    outside = syntax.transform(items, lambda part: {} if functions.is_aggregate(part) else None)
    for reference in scopes.references(outside):
        # Only DuckDB knows whether two expressions of a column are the same key.
        grouped = keys if reference in items else syntax.walk(keys)
        name, *fields = syntax.path(reference)
        if any(name in syntax.path(key) for key in grouped):
            continue
        # The parser takes keywords such as `current_user` for columns.
        if not (fields or functions.is_known(name) or name == select["from_table"]["alias"]):
            reason = f"{name} is neither in GROUP BY nor in an aggregate; add it to one of them"
            raise Rejection(reference, reason, rewrites.GROUPED)


def _check_clauses(select: Ast) -> None:
    for call in functions.window_functions(select["where_clause"]):
        raise Rejection(call, "WHERE cannot use OVER; use QUALIFY", rewrites.TOP)
    if select["qualify"] and not functions.window_functions(select):
        raise Rejection(select["qualify"], "QUALIFY needs a function with OVER; use WHERE")
    if select["qualify"] and select["aggregate_handling"] == "FORCE_AGGREGATES":
        reason = "DuckDB cannot combine QUALIFY with GROUP BY ALL; list the keys in GROUP BY"
        raise Rejection(select["qualify"], reason)


def _check_cast(cast: Ast) -> None:
    is_time = syntax.cast_type(cast).startswith(_TIME_TYPES)
    is_literal = is_time and syntax.literal(cast["child"], "STRING") is not None
    # A nested type, such as a large array, could take any amount of memory.
    if len(list(syntax.expressions(cast["type_expr"]))) == 1:
        _evaluate(cast, cast if is_literal else {**cast, "child": syntax.expression("NULL")})


def _check_call(call: Ast) -> None:
    name = call["function_name"].lower()
    if not functions.is_known(name):
        # DuckDB rewrites some calls that are not in its catalog.
        if message := _error(f"{syntax.quote(name)}(NULL)", duckdb.CatalogException):
            if name in rewrites.FOREIGN_WINDOWS:
                raise Rejection(call, *rewrites.FOREIGN_WINDOWS[name])
            raise Rejection(call, message)
    elif name in _TIME_FUNCTIONS and syntax.function_name(call):
        given = syntax.arguments(call)
        others = [one for one in given if one["class"] != "CONSTANT"]
        if name == "time_bucket":
            others = [one for one in others if not clocks.interval(one)]
        if len(others) == 1:
            time = syntax.expression("TIMESTAMPTZ '2000-01-01'")
            values = {f"a{n}": time if one is others[0] else one for n, one in enumerate(given)}
            _evaluate(call, syntax.expression(f"{name}({', '.join(values)})", **values))


def _evaluate(at: Ast, constant: Ast) -> None:
    if message := _error(syntax.render(constant), duckdb.Error):
        raise Rejection(at, message)


@functools.lru_cache(maxsize=512)
def _error(constant: str, kind: type[duckdb.Error]) -> str:
    """Return the message with which an expression of literals fails, if the error is a `kind`."""
    try:
        syntax.ask(f"SELECT ({constant})::VARCHAR")
    except duckdb.Error as error:
        if isinstance(error, kind):
            message = str(error).partition(" Error: ")[2]
            return " ".join(message.split("\n\n")[0].split("Candidate functions")[0].split())
    return ""
