"""Finds where a query would run without an error, but surprise its author, if a column is text.

DuckDB's `read_csv` detects numbers and reads an empty cell as NULL, whereas the `files` source does
neither. Columns are matched by name, which is exact enough for a warning.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import lru_cache

import pyarrow as pa

from conveyor_sdk.tables.json_texts import is_text
from conveyor_sql.planning import syntax
from conveyor_sql.planning.syntax import Ast

_NUMBER = re.compile(r" *[+-]?\d+([.,]\d+)* *")
_ORDERS_ALL = re.compile(r"min|max|least|greatest|median|quantile(_disc)?")
_ORDERS_SECOND = re.compile(r"arg_?(min|max).*|(min|max)_by")
_NULL_TESTS = ("OPERATOR_IS_NULL", "OPERATOR_IS_NOT_NULL", "OPERATOR_COALESCE")
_SAMPLE_ROWS = 20


@lru_cache(maxsize=64)
def ordered_columns(query: str) -> frozenset[str]:
    """Return the lower-case columns that a query orders or compares without a cast."""
    return _columns(query, _ordered)


def null_tested_columns(query: str) -> frozenset[str]:
    """Return the lower-case columns in which a query tells NULL from an empty string."""
    return _columns(query, _null_tested)


def order_warnings(query: str, table: pa.Table) -> Iterator[str]:
    """Yield a warning for each text column that the query orders and that holds mostly numbers."""
    ordered = ordered_columns(query)
    for index, field in enumerate(table.schema if ordered else ()):
        if field.name.lower() in ordered and is_text(field.type):
            values = list(filter(None, table[index][:_SAMPLE_ROWS].to_pylist()))
            if 2 * sum(bool(_NUMBER.fullmatch(one)) for one in values) > len(values):
                yield (
                    f"column {field.name!r} holds numbers as text, so the query orders '10' before "
                    "'9'; declare its type, or cast it in the query"
                )


def _columns(query: str, operands: Callable[[Ast], list[Ast]]) -> frozenset[str]:
    selects = list(filter(syntax.is_query, syntax.walk(syntax.parse(query))))
    found: set[str] = set()
    for select in selects:
        # In `max(price) AS price`, the alias does not hide the column from its own SELECT.
        aliases = {name: item for name, item in _aliases(select) if not _reads(item, name)}
        aliases.update(pair for one in selects[1:] if one is not select for pair in _aliases(one))
        for part in syntax.expressions(select):
            for operand in filter(syntax.path, operands(part)):
                found.update(syntax.path(aliases.get(syntax.path(operand)[-1], operand))[-1:])
    return frozenset(found)


def _reads(item: Ast, name: str) -> bool:
    return any(syntax.path(part)[-1:] == (name,) for part in syntax.expressions(item))


def _aliases(select: Ast) -> Iterator[tuple[str, Ast]]:
    for item in select.get("select_list", ()):
        yield item["alias"].lower(), item
        yield from ((one["key"].lower(), one["value"]) for one in item.get("replace_list", ()))


def _ordered(part: Ast) -> list[Ast]:
    if part["type"].startswith(("COMPARE_LESS", "COMPARE_GREATER", "COMPARE_BETWEEN")):
        sides = [part[key] for key in ("left", "right", "input", "lower", "upper") if key in part]
        strings = [syntax.literal(one, "STRING") or "" for one in sides if not syntax.path(one)]
        return sides if all(map(_NUMBER.fullmatch, strings)) else []
    name = part.get("function_name", "").lower()
    keys = [one["expression"] for one in part.get("order_bys", part).get("orders", ())]
    if _ORDERS_ALL.fullmatch(name):
        return keys + syntax.arguments(part)
    return keys + (syntax.arguments(part)[1:2] if _ORDERS_SECOND.fullmatch(name) else [])


def _null_tested(part: Ast) -> list[Ast]:
    if part["type"] in _NULL_TESTS:
        return list(part["children"][:1])
    return syntax.arguments(part) if syntax.function_name(part) == "count" else []
