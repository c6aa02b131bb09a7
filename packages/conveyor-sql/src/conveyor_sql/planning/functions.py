"""Classifies DuckDB's functions. A built-in macro belongs to the classes of what it calls."""

from __future__ import annotations

import functools
from collections import defaultdict
from typing import Any

from conveyor_sql.planning import syntax
from conveyor_sql.planning.syntax import Ast

# The catalog gives these the same stability as `hour`, which depends only on the time zone.
_ENVIRONMENT = frozenset(
    {
        "current_date",
        "current_localtime",
        "current_localtimestamp",
        "current_setting",
        "get_current_time",
        "get_current_timestamp",
        "getvariable",
        "now",
        "today",
        "transaction_timestamp",
        "txid_current",
    }
)
# The parser takes these for columns.
_CLOCK_KEYWORDS = frozenset(
    {"current_date", "current_time", "current_timestamp", "localtime", "localtimestamp"}
)


@functools.cache
def _catalog() -> dict[str, list[tuple[str, str | None, str | None]]]:
    functions = defaultdict(list)
    for name, kind, stability, body in syntax.ask(
        "SELECT DISTINCT lower(function_name), function_type, stability, macro_definition "
        "FROM duckdb_functions() WHERE function_type IN ('scalar', 'aggregate', 'macro', 'window')"
    ):
        functions[name].append((kind, stability, body))
    return dict(functions)


@functools.lru_cache(maxsize=2048)
def _classes(name: str) -> frozenset[str]:
    found = {"unnest"} if name in ("unnest", "unlist") else set()
    for kind, stability, body in _catalog().get(name, ()):
        found.add(kind)
        if name in _ENVIRONMENT or (stability == "VOLATILE" and name != "error"):
            found.add("volatile")
        for part in syntax.expressions(syntax.expression(body)) if body else ():
            if (called := syntax.function_name(part)) != name:
                found |= _classes(called)
                # A macro's subquery reads the database's catalog.
                if is_volatile(part) or part["class"] == "SUBQUERY":
                    found.add("volatile")
    return frozenset(found)


def is_known(name: str) -> bool:
    """Return whether a lower-case name is that of a function which an expression can call."""
    return bool(_classes(name))


def is_aggregate(part: Ast) -> bool:
    """Return whether `part` calls an aggregate without OVER, also through a macro like `wavg`."""
    return "aggregate" in _classes(syntax.function_name(part))


def is_unnest(part: Ast) -> bool:
    """Return whether `part` is a call that can return several rows or columns."""
    return "unnest" in _classes(syntax.function_name(part))


def is_volatile(part: Ast) -> bool:
    """Return whether `part` can have another value when it is evaluated again."""
    name = syntax.function_name(part)
    if name == "age":
        return len(part["arguments"]) == 1
    return "volatile" in _classes(name) or ".".join(syntax.path(part)) in _CLOCK_KEYWORDS


def aggregates(tree: Any) -> list[Ast]:
    """Return the aggregate calls in `tree`, except those in subqueries."""
    return [part for part in syntax.expressions(tree) if is_aggregate(part)]


def window_functions(tree: Any) -> list[Ast]:
    """Return the calls with OVER in `tree`, except those in subqueries."""
    return [part for part in syntax.expressions(tree) if part["class"] == "WINDOW"]
