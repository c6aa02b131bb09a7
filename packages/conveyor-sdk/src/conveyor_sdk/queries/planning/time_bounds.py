"""Finds how far apart a join's conditions allow the times of two streams to be.

DuckDB evaluates the conditions themselves, so a bound may be too wide but never too narrow.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from conveyor_sdk.queries.planning import clocks, syntax
from conveyor_sdk.queries.planning.graph import Clock
from conveyor_sdk.queries.planning.scopes import Block
from conveyor_sdk.queries.planning.syntax import Ast

_HOUR = 3_600_000_000
_DAY = 24 * _HOUR
_OFFSET_MAX = 1_000 * 365 * _DAY


class Bound(NamedTuple):
    """The right time minus the left time is from `low` to `high` microseconds."""

    left: Clock
    right: Clock
    low: int
    high: int


def time_bound(block: Block, conditions: Iterable[Ast]) -> Bound | None:
    """Return the bound that `conditions` put on the two streams of a block, if any."""
    left, right = (source.table["table_name"] for source in block.streams)
    shift = 0 if block.graph.time_zone.upper() == "UTC" else 3 * _HOUR
    leads: dict[tuple[Clock, Clock], list[int]] = defaultdict(list)
    for less, greater in _inequalities(conditions):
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
