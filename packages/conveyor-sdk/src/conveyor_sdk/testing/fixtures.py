"""Services that provide a test's data in place of an external system."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Mapping
from dataclasses import replace
from typing import Any

from conveyor_sdk.handlers.lookups import Lookup, lookup
from conveyor_sdk.handlers.sources import Source, source
from conveyor_sdk.record import Record
from conveyor_sdk.tables.frames import is_table
from conveyor_sdk.values.codec import encode


def source_of(
    values: Iterable[object],
    *,
    name: str = "values",
    key: str | None = None,
    event_time: str | None = None,
) -> Source:
    """Return a bounded source of values, `Record`s or tables, with consecutive stable offsets.

    `key` and `event_time` name the fields with each record's key and event time, as in `@source`.
    """
    listed: list[Any] = [values] if is_table(values) else list(values)

    async def give(resume: int | None) -> AsyncIterator[tuple[object, int]]:
        first, offset = resume or 0, 0
        for item in listed:
            value = item.value if isinstance(item, Record) else item
            end = offset + (len(value) if is_table(value) else 1)
            if first <= offset < end:
                yield item, offset
            elif offset < first < end:
                rest = value[first - offset :]
                yield replace(item, value=rest) if isinstance(item, Record) else rest, first
            offset = end

    declare = source(name=name, bounded=True, stable_offsets=True, key=key, event_time=event_time)
    return declare(give)


def lookup_of(results: Mapping[Any, object], *, name: str) -> Lookup:
    """Return a lookup that finds the results of a mapping by key."""
    known = {encode(key): result for key, result in results.items()}

    def find(key: bytes) -> object:
        return known.get(key)

    return lookup(name=name)(find)
