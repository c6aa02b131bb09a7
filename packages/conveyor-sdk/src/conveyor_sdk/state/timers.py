"""Timers of a state: what is to be looked at when event time has come to a moment."""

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
    """One timer whose moment has come.

    Attributes:
        key: As it was given, but a list is a tuple.
        time: That it was set to.
        value: What was stored with it, as `of=` declares it or else as JSON has it.
    """

    key: Any
    time: datetime
    value: Any


class Timers(EndedEntries):
    """What `State.timers` returns. A key has one timer at most."""

    def __init__(
        self,
        entries: Entries,
        now: int | None,
        *,
        is_end: bool = False,
        source: ItemSource | None = None,
    ) -> None:
        """Prepare.

        Args:
            entries: Where they are kept.
            now: The moment that event time has come to; None: nobody knows.
            is_end: Nothing follows: all timers are due, and none that is set has a later moment.
            source: See `EndedEntries`.
        """
        super().__init__(entries, now, source)
        self._is_end = is_end

    def set(self, key: Hashable, time: datetime, value: object = None) -> None:
        """Have a key looked at again at a time, instead of the one that it was set to before.

        At the end of input that time never comes: the key has no timer then.

        Raises:
            TypeError: The key or the value has no form in JSON.
            ValueError: The same, or the time has no time zone.
        """
        timer = Entry(key_text(key), 0, moment_of(time), self._type.text(value))
        if self._is_end:
            self.cancel(key)
        else:
            self._entries.put(timer)

    def cancel(self, key: Hashable) -> None:
        """Forget the timer of a key; it need not have one."""
        (known,) = self._entries.beginning(key_text(key), (0,))
        if known is not None:
            self._entries.drop(known)

    def due(self, most: int = TAKEN_MAX) -> list[Timer]:
        """Return those whose time the watermark has reached, the earliest first, and forget them.

        An output emitted in a loop over them gets the timer's time and key.

        Args:
            most: So many at a time, or fewer if their values are long; the next look has the
                others.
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
