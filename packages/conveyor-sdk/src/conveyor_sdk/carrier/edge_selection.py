"""Selects the records that each outgoing edge carries, for the sidecar and for test runs."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Protocol

from conveyor_sdk.carrier.frame import Frame
from conveyor_sdk.wire import record_pb2

Matches = Callable[[bytes, str, int, Mapping[str, str]], bool]
"""A condition on a record's key, type, event time in Unix milliseconds, and headers."""


class Edge(Protocol):
    """An outgoing edge."""

    @property
    def consumer(self) -> str:
        """The ID of the downstream stage."""

    @property
    def condition(self) -> Callable[[Frame], Sequence[int]] | None:
        """Returns the indexes of a frame's matching records. None if the edge carries all."""


def select_for_edges(
    frame: Frame, routes: Sequence[str], edges: Sequence[Edge]
) -> list[tuple[int, Sequence[int] | None]]:
    """Determine which records of a frame each edge selects.

    Args:
        frame: The records.
        routes: Either empty, or the target stage of each record, where "" means every matching
            edge.
        edges: The outgoing edges.

    Returns:
        For each edge that selects any records, its index in `edges` and the records' indexes, or
            None for all of them.
    """
    taken: list[tuple[int, Sequence[int] | None]] = []
    for number, edge in enumerate(edges):
        condition = edge.condition
        if condition is None and not routes:
            taken.append((number, None))
            continue
        places: Sequence[int] = range(frame.count) if condition is None else condition(frame)
        if routes:
            places = [place for place in places if routes[place] in ("", edge.consumer)]
        if len(places) == frame.count:
            taken.append((number, None))
        elif places:
            taken.append((number, places))
    return taken


def matching(records: Sequence[record_pb2.Record], matches: Matches) -> list[int]:
    """Return the indexes of the records that satisfy a condition."""
    return [
        place
        for place, record in enumerate(records)
        if matches(record.key, record.type, event_time_ms(record), record.headers)
    ]


def event_time_ms(record: record_pb2.Record) -> int:
    """Return the event time in Unix milliseconds, or 0 if the record has none."""
    if not record.HasField("event_time"):
        return 0
    return record.event_time.seconds * 1000 + record.event_time.nanos // 1_000_000
