"""Finds how far apart a join's conditions allow the times of two streams to be.

DuckDB evaluates the conditions themselves, so a bound may be too wide but never too narrow.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from conveyor_sql.planning import clocks, syntax
from conveyor_sql.planning.graph import Clock
from conveyor_sql.planning.scopes import Block
from conveyor_sql.planning.syntax import Ast

_HOUR = 3_600_000_000
_DAY = 24 * _HOUR
_OFFSET_MAX = 1_000 * 365 * _DAY
_UNITS = {"millisecond": 1_000, "second": 10**6, "minute": 60 * 10**6, "hour": _HOUR, "day": _DAY}
_EPOCHS = {"epoch": 10**6, "epoch_ms": 1_000, "epoch_us": 1}


class Bound(NamedTuple):
    """The right time minus the left time is from `low` to `high` microseconds."""

    left: Clock
    right: Clock
    low: int
    high: int


def time_bound(block: Block, conditions: Iterable[Ast]) -> Bound | None:
    """Return the bound that `conditions` put on the two streams of a block, if any."""
    left, right = (source.table["table_name"] for source in block.streams)
    shift = 0 if clocks.is_utc(block.graph.time_zone) else 3 * _HOUR
    leads: dict[tuple[Clock, Clock], list[int]] = defaultdict(list)
    for less, greater in (one for pair in _inequalities(conditions) for one in _as_times(*pair)):
        # The sum of all terms is at least zero.
        terms = [*_terms(less, -1), *_terms(greater, 1)]
        times = [(sign, block.clock(part)) for sign, part in terms if not syntax.is_constant(part)]
        offsets = [_longest(sign, part, shift) for sign, part in terms if syntax.is_constant(part)]
        ahead, behind = dict(times).get(-1), dict(times).get(1)
        if len(times) == 2 and ahead and behind and None not in offsets:
            lead = sum(filter(None, offsets))
            # The difference of two times counts local days.
            is_difference = syntax.is_constant(less) or syntax.is_constant(greater)
            if abs(lead) < _OFFSET_MAX:
                leads[ahead, behind].append(lead + shift * is_difference)
    for (ahead, behind), highs in leads.items():
        lows = leads.get((behind, ahead))
        if lows and (behind.time.node, ahead.time.node) == (left, right) and any(lows + highs):
            return Bound(behind, ahead, -min(lows), min(highs))
    return None


def _inequalities(conditions: Iterable[Ast]) -> Iterator[tuple[Ast, Ast]]:
    """Yield pairs of expressions of which the first is at most the second."""
    for part in conditions:
        kind = part["type"].removeprefix("COMPARE_").removesuffix("OREQUALTO")
        if kind == "BETWEEN":
            yield from ((part["lower"], part["input"]), (part["input"], part["upper"]))
        if kind in ("LESSTHAN", "EQUAL"):
            yield part["left"], part["right"]
        if kind in ("GREATERTHAN", "EQUAL"):
            yield part["right"], part["left"]


def _as_times(less: Ast, greater: Ast) -> Iterator[tuple[Ast, Ast]]:
    """Restate a limit on a number of units, such as `date_diff(...) < 5`, with an interval."""
    for sign, measured, limit in ((1, less, greater), (-1, greater, less)):
        field = clocks.extracted(measured)
        absolute = field[1] if field and field[0] == "abs" and sign > 0 else None
        duration, count = _duration(absolute or measured), _integer(limit)
        if duration and count is not None:
            unit, *times = duration
            # The number may be rounded, by less than one unit.
            length = syntax.expression(f"INTERVAL '{(sign * count + 1) * unit} microseconds'")
            for direction in (1, -1) if absolute else (sign,):
                start, end = times[::direction]
                yield syntax.expression("b - a", a=start, b=end), length
            return
    yield less, greater


def _duration(part: Ast) -> tuple[int, Ast, Ast] | None:
    """Return the unit in microseconds, the start and the end of a number that measures time."""
    name = syntax.function_name(part)
    match name, syntax.arguments(part) if name else [], clocks.extracted(part):
        case "date_diff" | "datediff" | "date_sub" | "datesub", [text, start, end], _:
            unit = _UNITS.get((syntax.literal(text, "STRING") or "").lower().removesuffix("s"))
            return (unit, start, end) if unit else None
        case "-", [end, start], _:
            first, last = clocks.extracted(start), clocks.extracted(end)
            if first and last and first[0] == last[0] == "epoch":
                return _UNITS["second"], first[1], last[1]
        case _, _, (field, span) if field in _EPOCHS and syntax.function_name(span) == "-":
            if len(times := syntax.arguments(span)) == 2:
                return _EPOCHS[field], times[1], times[0]
    return None


def _integer(part: Ast) -> int | None:
    text = syntax.literal(part, "INTEGER") or ""
    return int(text) if re.fullmatch(r"-?\d{1,18}", text) else None


def _terms(part: Ast, sign: int) -> Iterator[tuple[int, Ast]]:
    """Split a sum into its terms, each with its sign."""
    name = syntax.function_name(part)
    if name in ("+", "-", "date_add") and len(operands := syntax.arguments(part)) == 2:
        yield from _terms(operands[0], sign)
        yield from _terms(operands[1], -sign if name == "-" else sign)
    else:
        yield sign, part


def _longest(sign: int, part: Ast, shift: int) -> int | None:
    """Return the most that adding an interval adds. Daylight saving time can `shift` a day."""
    if (length := clocks.interval(part)) is None:
        return None
    months, days, seconds = length
    whole_days = max(sign * months * 28, sign * months * 31) + sign * days
    return whole_days * _DAY + round(sign * seconds * 1e6) + (shift if months or days else 0)
