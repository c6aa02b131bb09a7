"""The windows of one state: where a record belongs, and which are complete."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from datetime import UTC, datetime
from functools import partial, reduce
from typing import Any

from conveyor_sdk.state.backends.state_table import Entry
from conveyor_sdk.state.backends.state_text import key_of, key_text, value_of
from conveyor_sdk.state.emissions import Item, TrackedList
from conveyor_sdk.state.ended_entries import TAKEN_MAX, EndedEntries, ItemSource
from conveyor_sdk.state.entries import Entries
from conveyor_sdk.state.value_types import UNTYPED, ValueType
from conveyor_sdk.state.window_kinds import (
    Regular,
    Session,
    Stretch,
    WindowKind,
    moment_of,
    time_of,
)


class Window:
    """One window of one key. To set its `value` keeps it; a new one has None."""

    __slots__ = ("_entries", "_key", "_on_read", "_stretch", "_text", "_type", "_value")

    def __init__(  # noqa: PLR0917 - one is made for each record, and keywords are slower
        self,
        entries: Entries | None,
        key: Any,
        text: str,
        stretch: Stretch,
        value: Any,
        value_type: ValueType = UNTYPED,
    ) -> None:
        self._entries, self._text, self._stretch = entries, text, stretch
        self._key, self._value, self._type = key, value, value_type
        self._on_read: Callable[[], None] | None = None

    @property
    def key(self) -> Any:
        """The key. A closed window has it as JSON does, but with tuples for arrays."""
        return self._key

    @property
    def start(self) -> datetime:
        """The first moment in it."""
        return time_of(self._stretch[0])

    @property
    def end(self) -> datetime:
        """The first moment after it."""
        return time_of(self._stretch[1])

    @property
    def event_time(self) -> datetime:
        """Its last microsecond: the event time for outputs that are made from it."""
        return time_of(self._stretch[1] - 1)

    @property
    def value(self) -> Any:
        """What is stored for the window, as `of=` declares it or else as JSON has it."""
        if self._on_read is not None:
            self._on_read()
        return self._value

    @value.setter
    def value(self, value: object) -> None:
        if self._entries is None:
            raise ValueError(f"{self} is closed: its value cannot change any more")
        text, converted = self._type.stored(value)
        self._entries.put(Entry(self._text, *self._stretch, text))
        self._value = converted

    def __repr__(self) -> str:
        return f"<window of {self._key!r}, {self.start:%Y-%m-%d %H:%M:%S} to {self.end:%H:%M:%S}>"


class Windows(EndedEntries):
    """What `State.windows` returns."""

    def __init__(
        self,
        kind: WindowKind,
        entries: Entries,
        closed_until: int | None,
        source: ItemSource | None = None,
    ) -> None:
        """Prepare.

        Args:
            kind: Of the windows.
            entries: Where they are kept.
            closed_until: Windows that end until then are closed; None: none are.
            source: See `EndedEntries`.
        """
        super().__init__(entries, closed_until, source)
        self._kind = kind

    def of(self, key: Hashable, time: datetime | None) -> list[Window]:
        """Return the windows of a key that a time belongs to, in order.

        Those that are closed are left out. So a record for which there is none is late, and what
        becomes of it is the handler's to say. None is now: a record without an event time happened
        when it was read.

        Raises:
            ValueError: The time has no time zone, or the key no form in JSON.
        """
        text, stretches = key_text(key), self._kind.stretches(moment_of(time or datetime.now(UTC)))
        if len(stretches) == 1 and type(self._kind) is Regular:
            (stretch,) = stretches
            if not self._is_open(stretch):
                return []
            known = self._entries.at(text, stretch[0])
            value = None if known is None else self._type.read(value_of(known.value), text)
            return [Window(self._entries, key, text, stretch, value, self._type)]
        if isinstance(self._kind, Session):
            return [
                found
                for stretch in stretches
                if (found := self._session(key, text, stretch, self._kind.merge)) is not None
            ]
        open_ones = [stretch for stretch in stretches if self._is_open(stretch)]
        if not open_ones:
            return []
        several = self._entries.beginning(text, [start for start, _ in open_ones])
        return [
            Window(self._entries, key, text, stretch, self._value(one) if one else None, self._type)
            for stretch, one in zip(open_ones, several, strict=True)
        ]

    def closed(self, most: int = TAKEN_MAX, *, together: bool = False) -> list[Window]:
        """Return windows that are complete, the earliest first, and forget them.

        An output emitted in a loop over them gets the window's key, and its `event_time`. A window
        for which the loop fails becomes a dead letter.

        Args:
            most: So many at a time, or fewer if their values are long; the next look has the
                others. What a handler makes of one record has to find room in one answer.
            together: Never part windows that end at the same moment, however many there are:
                required to aggregate across keys, such as the highest count of each hour. Set
                `event_time` on such an output.
        """
        taken = self._take(most, together=together)
        if not taken:
            return []
        latest = taken[-1].end - 1
        self.latest_us = latest if self.latest_us is None else max(latest, self.latest_us)
        items = [
            Item("window", self._name, one, key_of(one.key), one.end - 1, together) for one in taken
        ]
        made = self._emissions.offer(items, self._closed_window, self._entries.put)
        return TrackedList(self._emissions, made)

    def _closed_window(self, item: Item) -> Window:
        entry = item.entry
        window = Window(None, item.key, entry.key, entry[1:3], self._value(entry))
        window._on_read = partial(self._emissions.note_read, item)
        return window

    def _value(self, entry: Entry) -> Any:
        return self._type.read(value_of(entry.value), entry.key)

    def _is_open(self, stretch: Stretch) -> bool:
        return self._until is None or stretch[1] > self._until

    def _session(
        self, key: Hashable, text: str, stretch: Stretch, merge: Callable[[Any, Any], Any]
    ) -> Window | None:
        """Return the session that a stretch belongs to, made of all that it touches.

        None: that is closed. A late record may still belong to a session that goes on.
        """
        known = self._entries.overlapping(text, *stretch)
        starts, ends = [one.start for one in known], [one.end for one in known]
        whole = min([*starts, stretch[0]]), max([*ends, stretch[1]])
        if not self._is_open(whole):
            return None
        if not known:
            return Window(self._entries, key, text, stretch, None, self._type)
        value = reduce(merge, map(self._value, known))
        window = Window(self._entries, key, text, whole, value, self._type)
        if [one[1:3] for one in known] != [whole]:
            for one in known:
                self._entries.drop(one)
            window.value = value
        return window
