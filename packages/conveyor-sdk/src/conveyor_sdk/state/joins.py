"""A join of two kinds of records by key within a time: an interval join.

Each side keeps its records until the watermark says that no partner can come any more. A record
from before the watermark is late, for some of its partners may be gone. So what comes out is what
SQL makes of all records that were not late, in whatever order they came.

A record is an entry with the key `[key]`, whose `start` is its event time. Further ones with the
same key and time have the key `[key, time]` and are numbered, so that none is written again for
another one. The value is the record's, whether it has had a partner, and how many further ones
there are.
"""

from __future__ import annotations

from collections.abc import Hashable
from datetime import UTC, datetime
from typing import Any, NamedTuple

from conveyor_sdk.databases.state_table import Entry
from conveyor_sdk.databases.state_text import key_of, key_text, value_of, value_text
from conveyor_sdk.errors import Reject
from conveyor_sdk.record import Record
from conveyor_sdk.state.ended_entries import TAKEN_MAX, EndedEntries, Late
from conveyor_sdk.state.entries import Entries
from conveyor_sdk.state.lifetime import EARLIEST
from conveyor_sdk.state.window_kinds import moment_of, time_of


class Pair(NamedTuple):
    """Two records that belong together, or one for which no other has come.

    Attributes:
        key: As it was given, but a list is a tuple, and bytes are text.
        left: The value of one, as JSON has it; None if there is none.
        right: That of the other.
        left_time: The event time of one; None if there is none.
        right_time: That of the other.
    """

    key: Any
    left: Any
    right: Any
    left_time: datetime | None
    right_time: datetime | None


class JoinSide(EndedEntries):
    """The records of one type that wait for partners.

    Args:
        record_type: Their `Record.type`.
        entries: Where they are kept.
        until: Records from before then are late; None: none are.
        reach: By so much a partner may be later than one of them.
        is_outer: Those without a partner are given out; else they are forgotten.
    """

    def __init__(
        self, record_type: str, entries: Entries, until: int | None, reach: int, *, is_outer: bool
    ) -> None:
        super().__init__(entries, until)
        self.type = record_type
        self.reach = reach
        self.is_outer = is_outer
        if until is not None and not is_outer:
            entries.expire(until)

    @property
    def given_out(self) -> int | None:
        """See `EndedEntries`; a record is given out by its reach after its event time."""
        until = super().given_out
        return None if until is None else until - self.reach

    def keep(self, key: str, moment: int, value: str, *, is_matched: bool) -> None:
        """Keep a record; key and value are given as they are stored."""
        end, text = moment + self.reach + 1, _text(value, is_matched, 0)
        first = self._entries.at(f"[{key}]", moment)
        if first is None:
            self._entries.put(Entry(f"[{key}]", moment, end, text))
            return
        earlier, was_matched, further = value_of(first.value)
        counted = _text(value_text(earlier), was_matched, further + 1)
        self._entries.put(Entry(first.key, moment, end, counted))
        self._entries.put(Entry(f"[{key},{moment}]", further + 1, end, text))

    def partners(self, key: str, earliest: int, latest: int) -> list[tuple[Any, datetime]]:
        """Return value and event time of a key's records in a stretch; they have a partner now."""
        found = []
        for first in self._entries.of_key(f"[{key}]", earliest, latest, EARLIEST):
            entries, time = [first], time_of(first.start)
            if further := value_of(first.value)[2]:
                entries += self._entries.of_key(f"[{key},{first.start}]", 1, further, EARLIEST)
            for entry in entries:
                value, is_matched, further = value_of(entry.value)
                if self.is_outer and not is_matched:
                    self._entries.put(entry._replace(value=_text(value_text(value), True, further)))
                found.append((value, time))
        return found

    def unmatched(self, most: int) -> list[tuple[Any, Any, datetime]]:
        """Forget records whose time is over; return key, value and time of those left alone."""
        found = []
        for entry in self._take(most) if self.is_outer else ():
            value, is_matched, _ = value_of(entry.value)
            key, *of_further = key_of(entry.key)
            moment = of_further[0] if of_further else entry.start
            self.latest_us = moment if self.latest_us is None else max(moment, self.latest_us)
            if not is_matched:
                found.append((key, value, time_of(moment)))
        return found


class Join:
    """What `State.join` returns."""

    def __init__(self, left: JoinSide, right: JoinSide, late_before: int | None) -> None:
        """Prepare.

        Args:
            left: One side.
            right: The other.
            late_before: Records from before then are late; None: none are.
        """
        self._left, self._right = left, right
        self._late_before = late_before

    def add(self, record: Record[Any], *, key: Hashable | None = None) -> list[Pair]:
        """Keep a record, and return its pairs with those that came before it, the earliest first.

        Args:
            record: Its `type` says which side it is on. Without an event time it happened now.
            key: By which it is joined; by default the record's.

        Raises:
            Late: It is from before the watermark, and nothing is kept.
            Reject: It has neither of the two types, or no key.
            TypeError: The key or the value has no form in JSON.
            ValueError: The same.
        """
        left, right = self._left, self._right
        if record.type not in (left.type, right.type):
            raise Reject(
                f"a record of type {record.type!r} has come to the join of {left.type!r} and"
                f" {right.type!r}; where it is made, say which it is: Record(value, type=...)"
            )
        if key is None and not record.key:
            raise Reject(
                f"a record of type {record.type!r} has no key to be joined by; give it one where it"
                " is made, or use join.add(record, key=...)"
            )
        moment = moment_of(record.event_time or datetime.now(UTC))
        if self._late_before is not None and moment < self._late_before:
            raise Late(moment, f"the join takes records from {time_of(self._late_before)} on")
        text, value = key_text(record.key if key is None else key), value_text(record.value)
        own, other = (left, right) if record.type == left.type else (right, left)
        found = other.partners(text, moment - other.reach, moment + own.reach)
        own.keep(text, moment, value, is_matched=bool(found))
        key, time = key_of(text), time_of(moment)
        if own is left:
            return [Pair(key, value_of(value), one, time, then) for one, then in found]
        return [Pair(key, one, value_of(value), then, time) for one, then in found]

    def unmatched(self, most: int = TAKEN_MAX) -> list[Pair]:
        """Return records of an outer side for which no partner has come or can come, each once.

        Args:
            most: So many records of each side are looked at, and forgotten, at a time; the next
                look has the others.
        """
        lefts, rights = self._left.unmatched(most), self._right.unmatched(most)
        return [
            *[Pair(key, value, None, time, None) for key, value, time in lefts],
            *[Pair(key, None, value, None, time) for key, value, time in rights],
        ]


def _text(value: str, is_matched: bool, further: int) -> str:
    return f"[{value},{int(is_matched)},{further}]"
