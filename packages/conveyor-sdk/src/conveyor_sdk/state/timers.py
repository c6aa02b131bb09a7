"""Event-time timers."""

from __future__ import annotations

from collections.abc import Hashable
from datetime import datetime
from typing import Any, NamedTuple

from conveyor_sdk.state.backends.state_table import Entry
from conveyor_sdk.state.backends.state_text import key_of, key_text, value_of
from conveyor_sdk.state.emissions import Item, TrackedList
from conveyor_sdk.state.ended_entries import TAKEN_MAX, EndedEntries, ItemSource
from conveyor_sdk.state.entries import Entries
from conveyor_sdk.state.window_kinds import moment_of, time_of


class Timer(NamedTuple):
    """A timer that is due.

    Attributes:
        key: The timer's key. A list becomes a tuple.
        time: The time that the timer was set to.
        value: The value stored with it, in the type declared by `of=` or else as JSON.
    """

    key: Any
    time: datetime
    value: Any


class Timers(EndedEntries):
    """Event-time timers, as returned by `State.timers`. Each key has at most one.

    ```python
    timers = state.timers()
    timers.set(record.key, record.event_time + timedelta(minutes=30))
    for timer in timers.due():
        yield {"idle": timer.key}
    ```
    """

    def __init__(
        self,
        entries: Entries,
        now: int | None,
        *,
        is_end: bool = False,
        source: ItemSource | None = None,
    ) -> None:
        """Wrap stored timers. Use `State.timers` instead of calling this.

        Args:
            entries: The stored entries.
            now: The current event time, or None if it is unknown.
            is_end: Whether the input has ended, so that all timers are due and no new ones can be
                set.
            source: See `EndedEntries`.
        """
        super().__init__(entries, now, source)
        self._is_end = is_end

    def set(self, key: Hashable, time: datetime, value: object = None) -> None:
        """Set the timer of a key, replacing any previous one.

        A timer set after the end of input never fires.

        Raises:
            TypeError: The type of the key or value has no JSON form.
            ValueError: The key or value has no JSON form, or the time has no time zone.
        """
        timer = Entry(key_text(key), 0, moment_of(time), self._type.text(value))
        if self._is_end:
            self.cancel(key)
        else:
            self._entries.put(timer)

    def cancel(self, key: Hashable) -> None:
        """Cancel the timer of a key, if it has one."""
        (known,) = self._entries.beginning(key_text(key), (0,))
        if known is not None:
            self._entries.drop(known)

    def due(self, most: int = TAKEN_MAX) -> list[Timer]:
        """Remove and return the timers that the watermark has reached, earliest first.

        An output emitted in a loop over them gets the timer's time and key.

        Args:
            most: The maximum number of timers. Fewer are returned if their values are large. The
                next call returns the rest.
        """
        taken = self._take(most)
        if not taken:
            return []
        self.latest_us = taken[-1].end
        items = [Item("timer", self._name, one, key_of(one.key), one.end) for one in taken]
        made = self._emissions.offer(items, self._timer, self._entries.put)
        return TrackedList(self._emissions, made)

    def _timer(self, item: Item) -> Timer:
        value = self._type.read(value_of(item.entry.value), item.entry.key)
        return Timer(item.key, time_of(item.moment), value)
