"""Recognizes the expressions that advance with event time, and derives a lower bound for each.

Most never decrease, so they are their own bound. The exceptions are local time, which falls back
when daylight saving time ends, and adding a month, which maps several days to the same day.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

import duckdb

from conveyor_sql.planning import syntax
from conveyor_sql.planning.graph import Clock
from conveyor_sql.planning.syntax import Ast

_DAY = 86_400
_SHIFT = "INTERVAL '3 hours'"  # The largest change of a zone's offset that a bound allows for.
_BOUND_CHARACTERS_MAX = 20_000
_UTC = ("utc", "etc/utc", "gmt")
_TIMESTAMPS = ("timestamp", "datetime")
_CONVERSIONS = ("epoch", "epoch_ms", "epoch_us", "make_timestamp", "to_timestamp")


@dataclass(frozen=True, slots=True)
class _Step:
    """One operation on a time.

    Attributes:
        operand: The time.
        early: A SQL expression in `t`, applied to the operand to compute the bound.
        bound: A SQL expression in `now`, the result, and `later`, the result after `_SHIFT`.
    """

    operand: Ast
    width: float = 0
    early: str = "t"
    bound: str = "now"


def interval(part: Ast) -> tuple[int, int, float] | None:
    """Return the months, days and seconds of an interval that is written with literals."""
    for each in syntax.expressions(part):
        name = syntax.function_name(each)
        unit = name.startswith("to_") and name.endswith("s")
        if not (unit or name in ("trunc", "+", "-", "*") or _is_literal_cast(each)):
            return None
    try:
        [(months, days, seconds)] = syntax.ask(
            "SELECT 12 * year(i) + month(i), day(i), "
            "3600 * hour(i) + 60 * minute(i) + microsecond(i) / 1e6 "
            f"FROM (SELECT ({syntax.render(part)})::INTERVAL AS i)"
        )
    except duckdb.Error:
        return None
    return None if months is None else (months, days, seconds)


def _is_literal_cast(part: Ast) -> bool:
    if part["class"] == "TYPE":
        return part["type_name"].lower() in ("interval", "double", "bigint", "integer")
    return part["class"] in ("CAST", "CONSTANT")


def derive(part: Ast, of_column: Callable[[Ast], Clock | None], time_zone: str) -> Clock | None:
    """Return the clock of an expression, given a function that returns those of columns."""
    if syntax.path(part):
        return of_column(part)
    step = _step(part, syntax.string(time_zone))
    inner = derive(step.operand, of_column, time_zone) if step else None
    if step is None or inner is None or len(inner.time.bound) > _BOUND_CHARACTERS_MAX:
        return None

    def applied(template: str, operand: str) -> Ast:
        time = syntax.expression(template, t=syntax.expression(operand))
        return dict(syntax.transform(part, lambda each: time if each is step.operand else None))

    bound = syntax.expression(
        step.bound,
        now=applied(step.early, inner.time.bound),
        later=applied(f"t + {_SHIFT}", inner.time.bound),
    )
    value = applied("t", inner.time.value)
    time = replace(inner.time, value=syntax.render(value), bound=syntax.render(bound))
    return replace(inner, time=time, width=max(inner.width, step.width))


def _step(part: Ast, zone: str) -> _Step | None:
    if part["class"] == "CAST":
        return _cast(part["child"], syntax.cast_type(part), zone)
    if (field := extracted(part)) and field[0] in _CONVERSIONS:
        return _Step(field[1])
    name = syntax.function_name(part)
    given = syntax.arguments(part) if name else []
    variable = [index for index, each in enumerate(given) if not syntax.is_constant(each)]
    step = None
    match name, variable, given:
        case "time_bucket", [1], [width, time, *rest]:
            step = _time_bucket(width, time, rest, zone)
        case "date_trunc" | "datetrunc", [1], [unit, time]:
            one = syntax.string(f"1 {syntax.literal(unit, 'STRING')}")
            step = _bucket(time, _seconds(syntax.expression(one)), zone, local_from=3600)
        case "timezone", [1], [other, time]:
            step = _local(time, syntax.render(other))
        case ("+" | "-" | "date_add", [0], [time, offset]) | ("+", [1], [offset, time]):
            step = _shifted(time, offset, zone)
        case "*" | "/" | "//", [0], [time, factor] if _counts_time(time):
            number = syntax.literal(factor, "INTEGER") or ""
            if number.isdecimal() and int(number):
                step = _Step(time, width=1 if name == "//" else 0)
        case "floor", [0], [time] if _counts_time(time):
            step = _Step(time, width=1)
        case "conveyor_local", [0], [time]:
            step = _local(time, zone)
        case "last_day", [0], [time]:
            step = _bucket(time, 30 * _DAY, zone)
    return step


def _cast(time: Ast, target: str, zone: str) -> _Step | None:
    if target == "date":
        return _bucket(time, _DAY, zone)
    if target in ("bigint", "integer") and _counts_time(time):
        return _Step(time, width=1)
    return _local(time, zone) if target.startswith(_TIMESTAMPS) else None


def extracted(part: Ast) -> tuple[str, Ast] | None:
    """Return the name and the operand of `name(operand)` or `extract(name FROM operand)`."""
    name = syntax.function_name(part)
    match name, syntax.arguments(part) if name else []:
        case "date_part" | "datepart", [field, operand]:
            return (syntax.literal(field, "STRING") or "").lower(), operand
        case _, [operand]:
            return name, operand
    return None


def _counts_time(part: Ast) -> bool:
    """Tell `epoch(seen) // 60` from `cents // 60`, which must not be assumed to be a window."""
    fields = filter(None, map(extracted, syntax.expressions(part)))
    return any(name.startswith("epoch") for name, _ in fields)


def _seconds(width: Ast) -> float:
    months, days, seconds = interval(width) or (0, 1, 0)
    return (30 * months + days) * _DAY + seconds


def is_utc(zone: str) -> bool:
    """Return whether a zone's name, which may be quoted, means UTC."""
    return zone.strip("'").lower() in _UTC


def _local(time: Ast, zone: str) -> _Step:
    return _Step(time, bound="now" if is_utc(zone) else f"least(now, later - {_SHIFT})")


def _bucket(time: Ast, width: float, zone: str, local_from: int = _DAY) -> _Step:
    """Long buckets follow local time, so their bound allows for a clock about to fall back."""
    if width < local_from or is_utc(zone):
        return _Step(time, width)
    now, later = (
        f"epoch_us(timezone({zone}, t::TIMESTAMPTZ{shift}))" for shift in ("", f" + {_SHIFT}")
    )
    fall = f"greatest(0, {now} + epoch_us({_SHIFT}) - {later})"
    return _Step(time, width, early=f"t - to_microseconds({fall})")


def _time_bucket(width: Ast, time: Ast, rest: list[Ast], zone: str) -> _Step | None:
    """Without a zone argument, DuckDB computes the buckets in UTC."""
    if not rest:
        return _Step(time, _seconds(width))
    if syntax.literal(rest[0], "STRING") is not None:
        return _bucket(time, _seconds(width), syntax.render(rest[0]))
    if (offset := interval(rest[0])) is not None:
        if offset[0]:
            return _Step(time, _seconds(width), "t - INTERVAL '1 day'", "now - INTERVAL '1 day'")
        return _Step(time, _seconds(width))
    origin = syntax.cast_type(rest[0]) or syntax.function_name(rest[0])
    if any(word in origin for word in ("timestamp", "date", "timezone")):
        return _bucket(time, _seconds(width), zone)
    return None


def _shifted(time: Ast, offset: Ast, zone: str) -> _Step | None:
    if syntax.literal(offset, "INTEGER") is not None:
        return _Step(time)
    length = interval(offset)
    if length is None:
        return None
    if length[0]:
        return _Step(time, bound=f"now - INTERVAL '24 hours' - {_SHIFT}")
    # Days are added in local time, where both the operand and the result can be near a change.
    return _Step(time, bound=f"now - {_SHIFT}" if length[1] and not is_utc(zone) else "now")
