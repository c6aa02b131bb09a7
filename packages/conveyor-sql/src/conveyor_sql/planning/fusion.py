"""Merges consecutive row-wise nodes into one query.

That saves a call for each batch. It also lets DuckDB skip a cast in a column that a later
step discards, as it does in the whole query.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TypeGuard

from conveyor_sql.plan import Node, Rowwise, Time, readers
from conveyor_sql.planning import syntax

_CHARACTERS_MAX = 20_000


def is_fusible(node: Node) -> TypeGuard[Rowwise]:
    """Return whether a node is plain row-wise SQL, and not a window macro."""
    return isinstance(node, Rowwise) and node.name.startswith("$rows")


def fuse(nodes: dict[str, Node]) -> None:
    """Merge each row-wise node into its reader, if it has only one and that is row-wise too."""
    for name in list(nodes):
        first = nodes[name]
        if not is_fusible(first) or first.absent or len(repr(first)) > _CHARACTERS_MAX:
            continue
        found = readers(name, nodes.values())
        if len(found) == 1 and is_fusible(second := found[0]) and second.inputs == (name,):
            nodes[second.name] = _merged(first, second)
            del nodes[name]


def _merged(first: Rowwise, second: Rowwise) -> Rowwise:
    times = {
        column: tuple(
            _composed(inner, each) for each in outer for inner in first.times[each.column]
        )
        for column, outer in second.times.items()
    }
    sql = f"WITH {syntax.quote(first.name)} AS NOT MATERIALIZED ({first.sql}) FROM ({second.sql})"
    return replace(second, inputs=first.inputs, sql=sql, times=times)


def _composed(inner: Time, outer: Time) -> Time:
    def applied(function: str, argument: str) -> str:
        return syntax.render(syntax.expression(function, t=syntax.expression(argument)))

    value, bound = applied(outer.value, inner.value), applied(outer.bound, inner.bound)
    return replace(inner, value=value, bound=bound)
