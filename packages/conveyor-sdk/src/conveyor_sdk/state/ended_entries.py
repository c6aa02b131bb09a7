"""Entries whose time is over, as a handler asks for them: closed windows and due timers."""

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
"""Of the values that are returned at a time: what is made of them has to fit in one answer."""


class Late(Reject):
    """A record comes after its window has closed, or after its partners in a join may have gone.

    Nothing has changed. A handler that catches it says where the record goes, as with
    `record.to("late")`; else the record becomes a dead letter.

    Args:
        moment: Its event time, in microseconds of Unix time.
        why: What is over.
    """

    def __init__(self, moment: int, why: str) -> None:
        super().__init__(
            f"a record of {time_of(moment)} is late: {why}. Catch Late to send such records"
            " elsewhere, or wait longer: with lateness=, or the source's maxOutOfOrderness"
        )


class ItemSource(NamedTuple):
    """Describes one named state of windows, timers or join rows.

    Attributes:
        name: Under which it is stored.
        value_type: Of their values.
        emissions: Tracks those that are returned to the handler.
    """

    name: str
    value_type: ValueType
    emissions: Emissions


class EndedEntries:
    """What `Windows`, `Timers` and the sides of a `Join` have in common.

    Attributes:
        latest_us: The last moment that those returned were for, in microseconds of Unix time;
            None: there was none.
    """

    def __init__(self, entries: Entries, until: int | None, source: ItemSource | None) -> None:
        """Prepare.

        Args:
            entries: Where they are kept.
            until: The time of those that end until then is over; None: nobody knows.
            source: None: they are untyped, and no `State` tracks them.
        """
        self._entries = entries
        self._source = source or ItemSource("", UNTYPED, Emissions())
        self._name, self._type, self._emissions = self._source
        self._until = until
        self._gives_out = False
        self.latest_us: int | None = None

    @property
    def is_polled(self) -> bool:
        """Whether the handler has asked for those whose time is over."""
        return self._gives_out

    @property
    def given_out(self) -> int | None:
        """Until when all were returned; None if nobody has asked, or there are more."""
        return self._until if self._gives_out and not self.has_more else None

    @property
    def has_more(self) -> bool:
        """Whether somebody has asked, and left some for the next look."""
        return (
            self._gives_out and self._until is not None and not self._entries.has_taken(self._until)
        )

    def _take(self, most: int, *, together: bool = False) -> list[Entry]:
        """Remove entries and return them; see `Entries.take_ended`."""
        self._gives_out = True
        if self._until is None or self._entries.has_taken(self._until):
            return []
        return self._entries.take_ended(self._until, most, TAKEN_CHARACTERS_MAX, together=together)
