"""Finds the bucket behind keys that only label it, such as `strftime(seen, '%Y-%m-%d')`."""

from __future__ import annotations

import itertools
import re
from collections import defaultdict
from collections.abc import Iterator

from conveyor_sql.planning import clocks, syntax
from conveyor_sql.planning.syntax import Ast

_UNITS = {"Y": "year", "m": "month", "d": "day", "H": "hour", "M": "minute", "S": "second"}


def implied_times(keys: list[Ast]) -> Iterator[Ast]:
    """Yield times that are equal for all rows with equal `keys`."""
    times: dict[str, Ast] = {}
    fields: dict[str, set[str]] = defaultdict(set)
    for key in keys:
        if syntax.cast_type(key) in ("varchar", "text", "string"):
            yield key["child"]
        for unit, time in _fields(key):
            times[syntax.canonical(time)] = time
            fields[syntax.canonical(time)].add(unit)
    for identity, time in times.items():
        units = list(itertools.takewhile(fields[identity].__contains__, _UNITS.values()))
        if len(units) > 1:  # A year alone is more often an attribute, as in `year(born)`.
            # A label shows local time, so it merges the hours that daylight saving time repeats.
            yield syntax.expression(f"date_trunc('{units[-1]}', conveyor_local(t))", t=time)


def _fields(key: Ast) -> list[tuple[str, Ast]]:
    """Return the calendar fields that a key shows, each with its time."""
    if syntax.function_name(key) == "strftime" and len(key["arguments"]) == 2:
        time, pattern = syntax.arguments(key)
        codes = re.findall("%(.)", syntax.literal(pattern, "STRING") or "")
        # Without padding, different times can have the same label.
        return [(_UNITS[code], time) for code in codes if code in _UNITS and "-" not in codes]
    return [field] if (field := clocks.extracted(key)) else []
