"""An interval join of two record types, by key and event time.

Each side keeps its records until the watermark shows that no match can still arrive. A record from
before the watermark is late, because some of its matches may have expired. The result therefore
equals the SQL join of all records that were not late, whatever their order of arrival.

A record is stored as an entry with the key `[key]` and its event time as `start`. Further records
with the same key and time have the key `[key, time]` and a sequence number, so that adding one does
not rewrite the others. An entry's value holds the record's value, whether it has been matched, and
the number of further records.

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
    """Two matching records of a join, or one unmatched record of an outer join.

    Attributes:
        key: The join key. A list becomes a tuple, and UTF-8 bytes become a string.
        left: The left record's value, in the type declared by `of=` or else as JSON. None if there
            is no left record.
        right: The right record's value, likewise.
        left_time: The left record's event time, or None if there is no left record.
        right_time: The right record's event time, likewise.
    """

    key: Any
    left: Any
    right: Any
    left_time: datetime | None
    right_time: datetime | None


class JoinSide(EndedEntries):
    """The buffered records of one side of a join.

    Args:
        record_type: The `Record.type` of this side.
        entries: The stored entries.
        until: Records before this time are late. If None, none are.
        reach: How much later than a record of this side its match may be.
        is_outer: Whether unmatched records are emitted rather than discarded.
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
        """See `EndedEntries`. A record is emitted `reach` after its event time."""
        until = super().given_out
        return None if until is None else until - self.reach

    def keep(self, key: str, moment: int, value: str, *, is_matched: bool) -> None:
        """Buffer a record, whose key and value are already encoded."""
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
        """Return the value and time of a key's records in an interval, and mark them as matched."""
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
        """Remove expired records, and return those that were never matched."""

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
    """An interval join of two record types, as returned by `State.join`.

    ```python
    @transform
    def paid(record: Record, state: State):
        for pair in state.join("order", "payment", within="10m").add(record):
            yield {"order": pair.left, "payment": pair.right}
    ```
    """

    def __init__(self, left: JoinSide, right: JoinSide, late_before: int | None) -> None:
        """Combine two sides. Use `State.join` instead of calling this.

        Args:
            left: The left side.
            right: The right side.
            late_before: Records before this time are late. If None, none are.
        """
        self._left, self._right = left, right
        self._late_before = late_before

    def add(self, record: Record[Any], *, key: Hashable | EllipsisType = ...) -> list[Pair]:
        """Add a record, and return its matches among the buffered records, earliest first.

        Args:
            record: The record. Its `type` selects the side. If it has no event time, the current
                time is used.
            key: The join key. Defaults to the record's key. None, or a tuple that contains None,
                matches nothing; on an outer side the record is then unmatched.

        Raises:
            Late: The record is older than the watermark allows. It is not stored.
            Reject: The record has neither of the two types, or has no key.
            TypeError: The type of the key or value has no JSON form.
            ValueError: The key or value has no JSON form.
        """
        left, right = self._left, self._right
        if record.type not in (left.type, right.type):
            raise Reject(
                f"a record of type {record.type!r} reached the join of {left.type!r} and "
                f"{right.type!r}; set its type upstream with Record(value, type=...)"
            )
        if key is ... and not record.key:
            raise Reject(
                f"a record of type {record.type!r} has no join key; set its key upstream, or use "
                "join.add(record, key=...)"
            )
        moment = moment_of(record.event_time or datetime.now(UTC))
        if self._late_before is not None and moment < self._late_before:
            raise Late(moment, f"the join accepts records from {time_of(self._late_before)} on")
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
        """Remove and return the records of an outer side that expired without a match.

        An output emitted in a loop over them gets the record's event time and its join key.

        Args:
            most: The maximum number of expired records to examine on each side. The next call
                continues with the rest.
        """
        made = self._left.unmatched(most, is_left=True) + self._right.unmatched(most, is_left=False)
        return TrackedList(self._left.emissions, made) if made else []


def _comparable(key: Any) -> Any:
    """Normalize a key so that both sides compare it as SQL does.

    Equal numbers match regardless of type, and equal times regardless of zone.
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
