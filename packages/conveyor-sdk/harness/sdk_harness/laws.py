"""The invariants of every world, as seen from outside the services."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Mapping, Sequence

from sdk_harness.services import Reckoning

Source = tuple[str, int]
"""Partition and offset of a record."""


class Violated(AssertionError):  # noqa: N818 - reads as "a law is violated"
    """An invariant was violated."""


class Laws:
    """Checks the invariants against all observations so far.

    Args:
        read: Returns the rows that are visible in the destination.
    """

    def __init__(self, read: Callable[[], Sequence[str]]) -> None:
        self._read = read
        self._answers: dict[Source, Sequence[bytes]] = {}
        self._rows: set[str] = set()
        self._shown: Counter[tuple[str, int, int]] = Counter()
        """By partition, offset and number of the output."""

    def answered(self, source: Source, outputs: Sequence[bytes], *, is_marked: bool) -> None:
        """Check that a record's outputs never change. Below a mark they may be empty."""
        if is_marked and not outputs:
            return
        if self._answers.setdefault(source, outputs) != outputs:
            raise Violated(f"one answer to a record: {source} has had two")

    def look(self) -> None:
        """Check that visible rows never change and that each output has one row."""
        rows = self._read()
        if gone := self._rows.difference(rows):
            raise Violated(f"what is seen stays: {len(gone)} rows are gone")
        for row in set(rows) - self._rows:
            self._rows.add(row)
            self._shown[_output(row)] += 1
        if len(rows) > len(self._shown):
            raise Violated(f"nothing twice: {len(rows)} rows of {len(self._shown)} outputs")

    def written(self, payload: bytes) -> None:
        """Check that the rows that a sink reports as written are visible."""
        if _output(payload) not in self._shown:
            raise Violated(f"what is answered can be seen: {_output(payload)} cannot")

    def ended(self, wanted: Reckoning, states: Mapping[str, Mapping[str, int]]) -> None:
        """Check the final rows and states against the reference calculation."""
        self.look()
        values = map(json.loads, self._rows)
        rows = Counter((one["word"], one["rank"], one["copy"]) for one in values)
        if rows != wanted.rows:
            lost, extra = (wanted.rows - rows).total(), (rows - wanted.rows).total()
            raise Violated(f"the rows of a plain calculation: {lost} lost, {extra} too many")
        for name, state in wanted.states.items():
            if states[name] != state:
                raise Violated(f"the state of a plain calculation: {name} is {states[name]}")


def _output(row: str | bytes) -> tuple[str, int, int]:
    value = json.loads(row)
    return value["partition"], value["offset"], value["copy"]
