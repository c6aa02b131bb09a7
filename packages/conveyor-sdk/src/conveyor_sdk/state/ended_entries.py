"""The common base of closed windows, due timers and unmatched join rows."""

from __future__ import annotations

from typing import NamedTuple

from conveyor_sdk.errors import Reject
from conveyor_sdk.state.backends.state_table import Entry
from conveyor_sdk.state.emissions import Emissions
from conveyor_sdk.state.entries import Entries
from conveyor_sdk.state.value_types import UNTYPED, ValueType
from conveyor_sdk.state.window_kinds import time_of

TAKEN_MAX = 1_000
TAKEN_CHARACTERS_MAX = 2 * 1024 * 1024
"""The limit on the values returned at a time, so that their outputs fit in one response."""


class Late(Reject):
    """Raised when a record arrives after its window has closed or its join has expired.

    The state is unchanged. Catch it to route the record elsewhere, for example with
    `record.to("late")`. If it is not caught, the record is dead-lettered.

    Args:
        moment: The record's event time, in microseconds of Unix time.
        why: What has closed or expired.
    """

    def __init__(self, moment: int, why: str) -> None:
        super().__init__(
            f"a record with event time {time_of(moment)} is late: {why}. Catch Late to route such "
            "records elsewhere, or wait longer with lateness= or the source's maxOutOfOrderness"
        )


class ItemSource(NamedTuple):
    """Describes one named state of windows, timers or join rows.

    Attributes:
        name: The name under which the state is stored.
        value_type: The type of its values.
        emissions: Tracks the items that are returned to the handler.
    """

    name: str
    value_type: ValueType
    emissions: Emissions


class Progress(NamedTuple):
    """Takes the place of `EndedEntries` for a declared operator, which emits whole tables.

    Attributes:
        given_out: No later output has an earlier event time.
        has_more: Whether more outputs are ready.
        is_polled: Always True.
        latest_us: Always None, because each row has its own event time.
    """

    given_out: int
    has_more: bool
    is_polled: bool = True
    latest_us: None = None


class EndedEntries:
    """Base class of `Windows`, `Timers` and the sides of a `Join`.

    Attributes:
        latest_us: The latest event time of the returned items, in microseconds of Unix time, or
            None if none was returned.
    """

    def __init__(self, entries: Entries, until: int | None, source: ItemSource | None) -> None:
        """Wrap the entries of one state.

        Args:
            entries: The stored entries.
            until: Entries that end at or before this time are ready. None if the time is unknown.
            source: If None, the values are untyped and no `State` tracks them.
        """
        self._entries = entries
        self._source = source or ItemSource("", UNTYPED, Emissions())
        self._name, self._type, self._emissions = self._source
        self._until = until
        self._gives_out = False
        self.latest_us: int | None = None

    @property
    def is_polled(self) -> bool:
        """Whether the handler has asked for the items that are ready."""
        return self._gives_out

    @property
    def given_out(self) -> int | None:
        """The time up to which all items were returned. None if none were requested, or more
        remain.
        """
        return self._until if self._gives_out and not self.has_more else None

    @property
    def has_more(self) -> bool:
        """Whether the handler has asked for items and more are ready."""
        return (
            self._gives_out and self._until is not None and not self._entries.has_taken(self._until)
        )

    def _take(self, most: int, *, together: bool = False) -> list[Entry]:
        """Remove entries and return them; see `Entries.take_ended`."""
        self._gives_out = True
        if self._until is None or self._entries.has_taken(self._until):
            return []
        return self._entries.take_ended(self._until, most, TAKEN_CHARACTERS_MAX, together=together)
