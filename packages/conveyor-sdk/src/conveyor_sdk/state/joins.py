"""A join of two kinds of records by key within a time: an interval join.

Each side keeps its records until the watermark says that no partner can come any more. A record
from before the watermark is late, for some of its partners may be gone. So what comes out is what
SQL makes of all records that were not late, in whatever order they came.

A record is an entry with the key `[key]`, whose `start` is its event time. Further ones with the
same key and time have the key `[key, time]` and are numbered, so that none is written again for
another one. The value is the record's, whether it has had a partner, and how many further ones
there are.

As in SQL, a null key matches nothing, and neither does a composite key that contains a null.
"""

from __future__ import annotations

from collections.abc import Hashable
from datetime import UTC, datetime
from decimal import Decimal
from operator import itemgetter
from types import EllipsisType
from typing import Any, NamedTuple

from conveyor_sdk.errors import Reject
from conveyor_sdk.record import Record
from conveyor_sdk.state.backends.state_table import Entry
from conveyor_sdk.state.backends.state_text import (
    key_of,
    key_text,
    literal_text,
    value_of,
    value_text,
)
from conveyor_sdk.state.emissions import Item, TrackedList
from conveyor_sdk.state.ended_entries import TAKEN_MAX, EndedEntries, ItemSource, Late
from conveyor_sdk.state.entries import Entries
from conveyor_sdk.state.lifetime import EARLIEST
from conveyor_sdk.state.window_kinds import moment_of, time_of

_DIGITS_MAX = 400
"""A number with more digits is compared as it is written."""


class Pair(NamedTuple):
    """Two records that belong together, or one for which no other has come.

    Attributes:
        key: As it was given, but a list is a tuple, and bytes are text if they are UTF-8.
        left: The value of one, as `of=` declares it or else as JSON has it; None if there is none.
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
        source: See `EndedEntries`.
    """

    def __init__(
        self,
        record_type: str,
        entries: Entries,
        until: int | None,
        reach: int,
        *,
        is_outer: bool,
        source: ItemSource,
    ) -> None:
        super().__init__(entries, until, source)
        self.value_type, self.emissions = source.value_type, source.emissions
        self.type = record_type
        self.reach = reach
        self.is_outer = is_outer
        if until is not None and not is_outer:
            self._entries.expire(until)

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
                found.append((self._type.read(value, key), time))
        return found

    def unmatched(self, most: int, *, is_left: bool) -> list[tuple[Pair, Item]]:
        """Forget records whose time is over; return those that have had no partner."""

        def pair(item: Item) -> Pair:
            value = self._type.read(value_of(item.entry.value)[0], key_text(item.key))
            if is_left:
                return Pair(item.key, value, None, time_of(item.moment), None)
            return Pair(item.key, None, value, None, time_of(item.moment))

        found = []
        for entry in self._take(most) if self.is_outer else ():
            _, is_matched, _ = value_of(entry.value)
            key, *of_further = key_of(entry.key)
            moment = of_further[0] if of_further else entry.start
            self.latest_us = moment if self.latest_us is None else max(moment, self.latest_us)
            if not is_matched:
                found.append(Item("unmatched row", self._name, entry, key, moment))
        return self._emissions.offer(found, pair, self._entries.put) if found else []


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

    def add(self, record: Record[Any], *, key: Hashable | EllipsisType = ...) -> list[Pair]:
        """Keep a record, and return its pairs with those that came before it, the earliest first.

        Args:
            record: Its `type` says which side it is on. Without an event time it happened now.
            key: By which it is joined; by default the record's. None, or a tuple that contains
                None, matches nothing; on an outer side the record is then unmatched.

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
        if key is ... and not record.key:
            raise Reject(
                f"a record of type {record.type!r} has no key to be joined by; give it one where it"
                " is made, or use join.add(record, key=...)"
            )
        moment = moment_of(record.event_time or datetime.now(UTC))
        if self._late_before is not None and moment < self._late_before:
            raise Late(moment, f"the join takes records from {time_of(self._late_before)} on")
        own, other = (left, right) if record.type == left.type else (right, left)
        given = record.key if key is ... else key
        literal, comparable = literal_text(key_text(given)), _comparable(given)
        text = literal if comparable is given else str(key_text(comparable))
        value, key = own.value_type.text(record.value), key_of(literal)
        if _has_null(key):
            if own.is_outer:
                own.keep(text, moment, value, is_matched=False)
            return []
        reach = moment - other.reach, moment + own.reach
        found = other.partners(text, *reach)
        if literal != text:  # release 0.2.0 stored keys literally
            found = sorted(found + other.partners(literal, *reach), key=itemgetter(1))
        own.keep(text, moment, value, is_matched=bool(found))
        time, read = time_of(moment), own.value_type.read
        if own is left:
            return [Pair(key, read(value_of(value), text), one, time, then) for one, then in found]
        return [Pair(key, one, read(value_of(value), text), then, time) for one, then in found]

    def unmatched(self, most: int = TAKEN_MAX) -> list[Pair]:
        """Return records of an outer side for which no partner has come or can come, each once.

        An output emitted in a loop over them gets the record's event time and its join key.

        Args:
            most: So many records of each side are looked at, and forgotten, at a time; the next
                look has the others.
        """
        made = self._left.unmatched(most, is_left=True) + self._right.unmatched(most, is_left=False)
        return TrackedList(self._left.emissions, made) if made else []


def _comparable(key: Any) -> Any:
    """Return a key in the form in which the two sides compare it, as SQL does.

    Numbers are equal whatever their types, and times whatever their zones.
    """
    if isinstance(key, tuple | list):
        return tuple(map(_comparable, key))
    if isinstance(key, datetime) and key.tzinfo is not None:
        return key.astimezone(UTC)
    if isinstance(key, float):
        key = Decimal(float.__repr__(key))
    if isinstance(key, Decimal) and key.is_finite() and key.adjusted() < _DIGITS_MAX:
        if key == int(key):
            return int(key)
        return float(key) if Decimal(repr(float(key))) == key else key
    return key


def _has_null(key: object) -> bool:
    if isinstance(key, tuple | list):
        return any(map(_has_null, key))
    return key is None or (isinstance(key, dict) and any(map(_has_null, key.values())))


def _text(value: str, is_matched: bool, further: int) -> str:
    return f"[{value},{int(is_matched)},{further}]"
