"""Event-time windows: assigning records to them, and emitting the closed ones."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from datetime import UTC, datetime
from functools import partial, reduce
from typing import Any

from conveyor_sdk.state.backends.state_table import Entry
from conveyor_sdk.state.backends.state_text import key_of, key_text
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

_new_tuple = tuple.__new__
"""Creates a named tuple in half the time that its constructor takes."""


class Window:
    """One window of one key. Assign to `value` to store it; a new window's value is None."""

    __slots__ = ("_entries", "_key", "_on_read", "_stretch", "_text", "_type", "_value")

    def __init__(  # noqa: PLR0917 - created for each record, and keywords are slower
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
        """The window's key. In a closed window it has its JSON form, with tuples for arrays."""
        return self._key

    @property
    def start(self) -> datetime:
        """The start of the window, inclusive."""
        return time_of(self._stretch[0])

    @property
    def end(self) -> datetime:
        """The end of the window, exclusive."""
        return time_of(self._stretch[1])

    @property
    def event_time(self) -> datetime:
        """The last microsecond of the window, which is the event time of its outputs."""
        return time_of(self._stretch[1] - 1)

    @property
    def value(self) -> Any:
        """The stored value, in the type declared by `of=` or else as JSON."""
        if self._on_read is not None:
            self._on_read()
        return self._value

    @value.setter
    def value(self, value: object) -> None:
        if self._entries is None:
            raise ValueError(f"{self} is closed, so its value cannot be changed")
        text, converted = self._type.stored(value)
        start, end = self._stretch
        self._entries.put(_new_tuple(Entry, (self._text, start, end, text)))
        self._value = converted

    def __repr__(self) -> str:
        return f"<window of {self._key!r}, {self.start:%Y-%m-%d %H:%M:%S} to {self.end:%H:%M:%S}>"


class Windows(EndedEntries):
    """A set of event-time windows, as returned by `State.windows`.

    ```python
    hours = state.windows(tumbling("1h"))
    for hour in hours.of(record.key, record.event_time):
        hour.value = (hour.value or 0) + 1
    for hour in hours.closed():
        yield {"key": hour.key, "count": hour.value}
    ```
    """

    def __init__(
        self,
        kind: WindowKind,
        entries: Entries,
        closed_until: int | None,
        source: ItemSource | None = None,
    ) -> None:
        """Wrap stored windows. Use `State.windows` instead of calling this.

        Args:
            kind: The kind of windows.
            entries: The stored entries.
            closed_until: Windows that end at or before this time are closed. If None, none are.
            source: See `EndedEntries`.
        """
        super().__init__(entries, closed_until, source)
        self._kind = kind
        self._texts: dict[Hashable, str] = {}
        """The texts of the byte keys that this call has used."""

    def of(self, key: Hashable, time: datetime | None) -> list[Window]:
        """Return the open windows of a key that contain a time, in order.

        An empty list means that the record is late, and the handler decides what to do with it. If
        `time` is None, the current time is used.

        Raises:
            ValueError: The time has no time zone, or the key has no JSON form.
        """
        text, stretches = key_text(key), self._kind.stretches(moment_of(time or datetime.now(UTC)))
        if len(stretches) == 1 and type(self._kind) is Regular:
            window = self.single(key, *stretches[0], text)
            return [] if window is None else [window]
        if isinstance(self._kind, Session):
            if self._kind.merge is None:
                raise TypeError("windows in state need session(..., merge=FUNCTION); add merge=")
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

    def single(self, key: Hashable, start: int, end: int, text: str = "") -> Window | None:
        """Internal. Return a key's window with these bounds, or None if it is closed.

        `text` is the result of `key_text`, if the caller has it.
        """
        if self._until is not None and end <= self._until:
            return None
        if not text:
            if type(key) is not bytes:
                text = key_text(key)
            elif not (text := self._texts.get(key, "")):
                text = self._texts[key] = key_text(key)
        known = self._entries.at(text, start)
        value = None if known is None else self._type.parsed(known.value, text)
        return Window(self._entries, key, text, (start, end), value, self._type)

    def closed(self, most: int = TAKEN_MAX, *, together: bool = False) -> list[Window]:
        """Remove and return the closed windows, earliest first.

        An output emitted in a loop over them gets the window's key and `event_time`. A window for
        which the loop fails is dead-lettered.

        Args:
            most: The maximum number of windows. Fewer are returned if their values are large, and
                the next call returns the rest. All outputs for one input record must fit in one
                response.
            together: Always return windows with the same end together, even beyond `most`. This is
                required to aggregate across keys, such as the highest count of each hour. Set
                `event_time` on such an output.
        """
        until = self._until
        if self._gives_out and (until is None or self._entries.has_taken(until)):
            return []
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
        return self._type.parsed(entry.value, entry.key)

    def _is_open(self, stretch: Stretch) -> bool:
        return self._until is None or stretch[1] > self._until

    def _session(
        self, key: Hashable, text: str, stretch: Stretch, merge: Callable[[Any, Any], Any]
    ) -> Window | None:
        """Merge an interval with the sessions that it overlaps. Return None if that is closed.

        A record behind the watermark may still belong to a session that is open.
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
