"""`State`, which a transform's handler receives in its `state` parameter."""

from __future__ import annotations

from collections.abc import Hashable
from datetime import UTC, datetime, timedelta
from functools import lru_cache, partial
from types import EllipsisType
from typing import Any, Literal

from conveyor_sdk.carrier.end_of_input import HIGHEST_WATERMARK_US
from conveyor_sdk.destinations.database import SqlTransaction
from conveyor_sdk.errors import both_names
from conveyor_sdk.state.backends.persistent_values import FOREVER
from conveyor_sdk.state.backends.state_table import SEEKS, WATERMARK, Entry
from conveyor_sdk.state.emissions import Emissions
from conveyor_sdk.state.ended_entries import EndedEntries, ItemSource, Late, Progress
from conveyor_sdk.state.entries import Entries
from conveyor_sdk.state.joins import Join, JoinSide
from conveyor_sdk.state.keyed.keyed_lists import KeyedLists
from conveyor_sdk.state.keyed.keyed_maps import KeyedMaps
from conveyor_sdk.state.keyed.keyed_values import KeyedValues
from conveyor_sdk.state.keyed.persistent_dictionary import PersistentDictionary
from conveyor_sdk.state.keyed.typed_dictionary import TypedDictionary
from conveyor_sdk.state.lifetime import Lifetime
from conveyor_sdk.state.name_kinds import SHARED_NAMES, NameKinds, stored_name
from conveyor_sdk.state.record_times import NO_RECORD
from conveyor_sdk.state.stored_keys import AnyKeyEntries
from conveyor_sdk.state.timers import Timers
from conveyor_sdk.state.value_types import DeclaredType, ValueType, value_type
from conveyor_sdk.state.window_kinds import (
    Regular,
    WindowKind,
    microseconds,
    moment_of,
    time_of,
    tumbling,
)
from conveyor_sdk.state.windows import Window, Windows

Duration = str | timedelta
_AHEAD_MAX = timedelta(hours=1)
"""A stored watermark further than this in the future is taken to come from a wrong clock."""
_YEAR_ONE_US = -62_135_596_800_000_000
_ENDED = "ended"
"""The value of the entry `WATERMARK` after the end of input."""


class State:
    """The durable state of a stage. Add a `state` parameter to a transform to receive it.

    ```python
    @transform
    def numbered(order: dict, state: State) -> dict:
        counts = state.values("orders")
        counts[order["customer"]] = counts.get(order["customer"], 0) + 1
        return {**order, "number": counts[order["customer"]]}
    ```

    Each record changes the state exactly once, even across crashes. A stage can have several
    states, which are distinguished by name. The `State` object itself is valid only during one call
    of the handler.

    The watermark is stored with the state, so closed windows stay closed after a restart and on an
    instance that lags behind. The stored watermark is reset, and windows can open again, only after
    a seek or when records arrive after the end of input.

    Attributes:
        watermark: The later of `Context.watermark` and the stage's stored watermark.
        record_times: Internal. Provides the event time of the current record.
        emissions: Internal. Tracks the closed windows, due timers and unmatched rows that were
            returned.
    """

    def __init__(
        self,
        transaction: SqlTransaction,
        stage: str,
        watermark: datetime | None = None,
        *,
        seeks: int = 0,
        is_end: bool = False,
        kinds: NameKinds | None = None,
    ) -> None:
        """Open a stage's state until the transaction ends. The SDK calls this.

        Args:
            transaction: The transaction in which the state is read and changed.
            stage: The stage's name, qualified by its pipeline.
            watermark: The call's watermark.
            seeks: The call's seek counter.
            is_end: Whether the state is opened for the `at_end` function.
            kinds: Detects names whose kind has changed. If None, names are not checked.

        Raises:
            Busy: The database has rolled the transaction back.
        """
        transaction.take_state(stage)
        self._transaction = transaction
        self._stage = stage
        self._is_end = is_end
        self._named: dict[str, Entries] = {}
        self._values: dict[tuple[object, ...], KeyedValues] = {}
        self._lists: dict[tuple[object, ...], KeyedLists] = {}
        self._maps: dict[tuple[object, ...], KeyedMaps] = {}
        self._lasting_ones: dict[str, PersistentDictionary] = {}
        now = None if watermark is None else moment_of(watermark)
        self._looked_at: list[tuple[str, EndedEntries | Progress]] = []
        self._windows: dict[tuple[object, ...], Windows] = {}
        """Cached, because handlers ask for their windows with every record."""
        self._joins: dict[tuple[object, ...], Join] = {}
        self._lifetimes: dict[tuple[object, ...], Lifetime] = {}
        self._kinds = kinds
        self._former_kinds: dict[tuple[str, str], set[str]] = {}
        """By kind and name, for the states that `check_kinds` has yet to accept."""
        self.record_times = NO_RECORD
        self.emissions = Emissions()
        self._closes_all = now == HIGHEST_WATERMARK_US
        self._now = self._known() if self._closes_all else self._latest(now, seeks)
        self.watermark = watermark if self._closes_all else _time(self._now)

    @property
    def has_ended(self) -> bool:
        """Whether everything was emitted at the end of input, and no record has arrived since."""
        known = self._watermark_entry()
        return known is not None and known.value == _ENDED

    @property
    def has_more(self) -> bool:
        """Whether more closed windows or due timers remain than were returned."""
        return any(one.has_more for _, one in self._looked_at)

    @property
    def is_polled(self) -> bool:
        """Whether the handler has asked for closed windows, due timers or unmatched rows."""
        return any(one.is_polled for _, one in self._looked_at)

    @property
    def latest_us(self) -> int | None:
        """The latest event time of the returned windows, in microseconds of Unix time.

        If none was returned, this is the stage's latest watermark, or None if it has none.
        """
        looked_at = [one.latest_us for _, one in self._looked_at if one.latest_us is not None]
        return max(looked_at, default=self._now)

    def given_out(self, before: dict[str, int], *, polled_only: bool = False) -> int | None:
        """Return the time up to which all windows and timers are emitted, or None if unknown.

        Args:
            before: That time for each state name, as of the previous calls. It is updated in place
                for the states that this call has used.
            polled_only: Ignore states whose closed windows or due timers were not requested.
        """
        if self._now is None:
            before.clear()
            return None
        for name, until in before.items():
            if until > self._now:  # The watermark went back, so records are being read again.
                before[name] = 0
        for name, one in self._looked_at:
            if one.is_polled or not polled_only:
                # Zero means unknown, although it exceeds the times before 1970.
                known = [t for t in (one.given_out, before.get(name)) if t and t >= _YEAR_ONE_US]
                before[name] = max(known, default=0)
        return (min([self._now, *before.values()]) or None) if all(before.values()) else None

    def report_progress(self, name: str, given_out: int, *, has_more: bool) -> None:
        """Internal. Record the progress of a state whose results are not tracked as items.

        The arguments after the state's name are those of `Progress`.
        """
        others = [one for one in self._looked_at if one[0] != name]
        self._looked_at = [*others, (name, Progress(given_out, has_more))]

    def failed_windows(self, name: str) -> list[Window]:
        """Internal. Take the closed windows of a state, or all if there is no watermark."""
        asked = ("failed", name)
        if asked not in self._windows:
            name = self._open("windows", name)
            source = self._source(name, _type_of("windows", name, None))
            until = HIGHEST_WATERMARK_US if self.watermark is None else self._closed_until(None)
            windows = Windows(tumbling("1ms"), self._entries(name), until, source)
            self._looked_at.append((name, windows))
            self._windows[asked] = windows
        return self._windows[asked].closed()

    def end(self) -> None:
        """Record that everything was emitted at the end of input."""
        self._entries(WATERMARK).put(Entry("", 0, self._known() or 0, _ENDED))

    def _watermark_entry(self) -> Entry | None:
        (known,) = self._entries(WATERMARK).beginning("", (0,))
        return known

    def _known(self) -> int | None:
        known = self._watermark_entry()
        return known.end or None if known is not None else None

    def _latest(self, now: int | None, seeks: int) -> int | None:
        """Return the highest watermark since the last seek, storing `now` if it is higher."""
        known, follows_seek = self._watermark_entry(), self._follows_seek(seeks)
        if known is not None and (follows_seek or known.value == _ENDED):
            self._entries(WATERMARK).drop(known)
            known = None
        if known is not None and (now is None or now == known.end or _holds(known.end, now)):
            return known.end
        if now is not None:
            self._entries(WATERMARK).put(Entry("", 0, now, ""))
        return now

    def _follows_seek(self, seeks: int) -> bool:
        """Return whether this is the first call after a seek, and store the seek counter."""
        if not seeks:
            return False
        entries = self._entries(SEEKS)
        known = entries.at("", 0)
        if known is not None and known.value == str(seeks):
            return False
        entries.put(Entry("", 0, FOREVER, str(seeks)))
        return known is None or bool(known.value)

    def values(
        self,
        name: str = "values",
        *,
        of: Any = None,
        ttl: Duration | None = None,
        kept: Duration | None = None,
    ) -> KeyedValues:
        """Return a persistent dictionary.

        Args:
            name: The state's name, which distinguishes it from the stage's other states.
            of: The type of the values, such as `Decimal` or `list[Order]`. Any type that a
                handler's hint may name is allowed. If None, values are returned in their JSON form.
            ttl: The time to live in event time, such as `"7d"`. An entry expires when the watermark
                is this far past the record that set it. If None, entries never expire.
            kept: The former name of `ttl`.

        Raises:
            ValueError: `ttl` is not a duration, or the name is empty.
            TypeError: Both `ttl` and `kept` were passed.
        """
        if kept is not None:
            ttl = _former_ttl("values", ttl, kept)
        asked = name, ttl, of
        if (known := self._values.get(asked)) is not None:
            return known
        self._open("values", name)
        values: KeyedValues | None = None
        if isinstance(declared := _type_of("values", name, of), DeclaredType):
            values = TypedDictionary(self.values(name, ttl=ttl), declared)
        elif ttl is None and name not in self._named:
            values = self._lasting(name)
        if values is None:
            values = self._keyed_values(name, ttl)
        self._values[asked] = values
        return values

    def lists(
        self,
        name: str = "lists",
        *,
        of: Any = None,
        ttl: Duration | None = None,
        kept: Duration | None = None,
    ) -> KeyedLists:
        """Return a list for each key: `state.lists("visits")[user].append(page)`.

        The arguments and errors are those of `values`. `of` and `ttl` apply to each item.
        """
        if kept is not None:
            ttl = _former_ttl("lists", ttl, kept)
        if (known := self._lists.get((name, ttl, of))) is None:
            entries = self._expiring(self._open("lists", name), ttl)
            known = self._lists[name, ttl, of] = KeyedLists(*entries, _type_of("lists", name, of))
        return known

    def maps(
        self,
        name: str = "maps",
        *,
        of: Any = None,
        ttl: Duration | None = None,
        kept: Duration | None = None,
    ) -> KeyedMaps:
        """Return a dictionary for each key: `state.maps("carts")[user][product] = 2`.

        The arguments and errors are those of `values`. `of` and `ttl` apply to each field.
        """
        if kept is not None:
            ttl = _former_ttl("maps", ttl, kept)
        if (known := self._maps.get((name, ttl, of))) is None:
            entries = self._expiring(self._open("maps", name), ttl)
            known = self._maps[name, ttl, of] = KeyedMaps(*entries, _type_of("maps", name, of))
        return known

    def window(
        self,
        kind: WindowKind,
        name: str = "",
        *,
        key: Hashable,
        of: Any = None,
        time: datetime | EllipsisType | None = ...,
        lateness: Duration | None = None,
    ) -> Window:
        """Return the window that the current record belongs to.

        Use `windows(...).closed()`, with the same arguments, to get the closed windows.

        ```python
        hour = state.window(tumbling("1h"), key=sale["product"])
        hour.value = (hour.value or 0) + sale["amount"]
        ```

        Args:
            kind: The result of `tumbling` or `session`.
            name: See `windows`.
            key: The window's key.
            of: See `windows`.
            time: The event time. Defaults to that of the current record. None means the current
                time.
            lateness: See `windows`.

        Raises:
            Late: The window is closed.
            ValueError: The windows overlap, or `time` is missing in a handler that has no single
                record.
        """
        if time is ... and type(kind) is Regular and kind.every == kind.size:
            known = self._windows.get((kind.size, kind.every, name, of, lateness))
            if known is not None and (moment := self.record_times.plain_moment()) is not None:
                start = moment - moment % kind.size
                if (found := known.single(key, start, start + kind.size)) is not None:
                    return found
        if isinstance(kind, Regular) and kind.every != kind.size:
            raise ValueError(
                f"a record belongs to several windows of {kind}; use state.windows(kind).of(key, "
                "time)"
            )
        if isinstance(time, EllipsisType):
            if not self.record_times.is_of_one:
                raise ValueError(
                    "state.window knows the event time only in a handler of single records; pass "
                    "time=record.event_time"
                )
            time = _time(self.record_times.moment())
        time = time or datetime.now(UTC)
        for window in self.windows(kind, name, of=of, lateness=lateness).of(key, time):
            return window
        raise Late(moment_of(time), f"its window of {kind} is closed")

    def windows(
        self, kind: WindowKind, name: str = "", *, of: Any = None, lateness: Duration | None = None
    ) -> Windows:
        """Return a set of event-time windows.

        Args:
            kind: The result of `tumbling`, `sliding` or `session`.
            name: The state's name. Defaults to a name derived from the kind and its size.
            of: The type of a window's value; see `values`.
            lateness: How long a window stays open after the watermark has passed its end.

        Raises:
            ValueError: `lateness` is not a duration.
        """
        asked: tuple[object, ...] = (
            (kind.size, kind.every, name, of, lateness)  # A dataclass is slow to hash.
            if type(kind) is Regular
            else (kind, name, of, lateness)
        )
        if (known := self._windows.get(asked)) is not None:
            return known
        closed_until = self._closed_until(lateness)
        declared = _type_of("windows", name or str(kind), of)
        name = self._open("windows", name) if name else f"windows {kind}"
        windows = Windows(kind, self._entries(name), closed_until, self._source(name, declared))
        self._looked_at.append((name, windows))
        self._windows[asked] = windows
        return windows

    def timers(self, name: str = "timers", *, of: Any = None) -> Timers:
        """Return a set of event-time timers. At the end of input, all timers are due.

        Args:
            name: The state's name, which distinguishes it from the stage's other states.
            of: The type of a timer's value; see `values`.

        Raises:
            ValueError: The name is empty.
        """
        source = self._source(self._open("timers", name), _type_of("timers", name, of))
        timers = Timers(
            self._entries(source.name), self._come_to, is_end=self._is_end, source=source
        )
        self._looked_at.append((source.name, timers))
        return timers

    def join(
        self,
        left: str,
        right: str,
        name: str = "",
        *,
        within: Duration | tuple[Duration, Duration],
        of: tuple[Any, Any] = (None, None),
        outer: Literal["left", "right", "full"] | None = None,
        lateness: Duration | None = None,
    ) -> Join:
        """Return an interval join, which pairs records with equal keys and nearby event times.

        Args:
            left: The `Record.type` of the left side.
            right: The `Record.type` of the right side.
            name: Distinguishes several joins of the same types.
            within: The maximum difference between the two event times. A pair, such as `("0s",
                "10m")`, gives how long before and how long after the left record the right one may
                be.
            of: The types of the left and the right values; see `values`.
            outer: The side whose unmatched records `Join.unmatched` returns. None is an inner join.
            lateness: How far behind the watermark a record may be without being late.

        Raises:
            ValueError: The two types are equal, or another argument is invalid.
        """
        asked = left, right, name, within, of, outer, lateness
        if (known := self._joins.get(asked)) is not None:
            return known
        if left == right:
            raise ValueError(
                f"both sides of the join have the type {left!r}; give each side its own type"
            )
        if outer not in ("left", "right", "full", None):
            raise ValueError(f'outer={outer!r}: use "left", "right", "full" or None')
        if not isinstance(of, tuple) or len(of) != 2:
            raise ValueError(f"of={of!r}: a join takes the types of both sides, of=(Left, Right)")
        before, after = within if isinstance(within, tuple) else (within, within)
        until = self._closed_until(lateness)

        def side(which: str, record_type: str, reach: Duration, hint: Any) -> JoinSide:
            stored = stored_name("join", " ".join(filter(None, ["join", left, right, name, which])))
            source = self._source(stored, value_type(f'join("{left}", "{right}")', hint))
            length, is_outer = microseconds(reach, may_be_zero=True), outer in (which, "full")
            made = JoinSide(
                record_type, self._entries(stored), until, length, is_outer=is_outer, source=source
            )
            if is_outer:
                self._looked_at.append((stored, made))
            return made

        sides = side("left", left, after, of[0]), side("right", right, before, of[1])
        join = Join(*sides, until)
        self._joins[asked] = join
        return join

    def _closed_until(self, lateness: Duration | None) -> int | None:
        late = 0 if lateness is None else microseconds(lateness)
        return None if self._come_to is None else self._come_to - late

    @property
    def _come_to(self) -> int | None:
        """The time up to which windows close and timers fire."""
        return HIGHEST_WATERMARK_US if self._closes_all else self._now

    def save(self) -> None:
        """Write pending changes to the state table, so that the handler's own SQL sees them."""
        self._transaction.settle_state()
        self.leave()

    def leave(self) -> None:
        """Pass pending changes to the transaction. The SDK calls this after the handler."""
        for values in self._lasting_ones.values():
            values.save()
        for entries in self._named.values():
            entries.leave()

    def check_kinds(self) -> None:
        """Check the states that the handler has opened, after it has returned or raised.

        Raises:
            KindChanged: One of them was stored as another kind.
        """
        for (kind, name), former in self._former_kinds.items():
            assert self._kinds is not None
            if (shared := self._kinds.accept(kind, name, former)) is not None:
                self._entries(SHARED_NAMES).put(shared)

    def entries(self, name: str) -> Entries:
        """Return the entries that are stored under a name; for the SDK's own bookkeeping."""
        return self._entries(name)

    def _open(self, kind: str, name: str) -> str:
        """Return the name under which a state is stored, and register it for `check_kinds`."""
        stored, kinds = stored_name(kind, name), self._kinds
        if not (
            kinds is None or kinds.is_accepted(kind, name) or (kind, name) in self._former_kinds
        ):
            self._former_kinds[kind, name] = kinds.open(self._transaction, self._stage, kind, name)
        return stored

    def _source(self, name: str, declared: ValueType) -> ItemSource:
        return ItemSource(name, declared, self.emissions)

    def _keyed_values(self, name: str, ttl: Duration | None = None) -> KeyedValues:
        return KeyedValues(*self._expiring(name, ttl), _type_of("values", name, None))

    def _expiring(self, name: str, ttl: Duration | None) -> tuple[Entries, Lifetime]:
        entries = self._entries(name)
        if (lifetime := self._lifetimes.get((name, ttl))) is None:
            length = None if ttl is None else microseconds(ttl)
            lifetime = Lifetime(entries, self._now, length, self._record_moment)
            self._lifetimes[name, ttl] = lifetime
        return entries, lifetime

    def _record_moment(self) -> int | None:
        return self.record_times.moment()

    def _lasting(self, name: str) -> PersistentDictionary | None:
        place = self._stage, name
        states = self._transaction.states_of(place)
        if states is None or (known := states.values(place)) is None:
            return None
        found = PersistentDictionary(
            self._transaction,
            states,
            place,
            known,
            value_type=_type_of("values", name, None),
            general=partial(self._keyed_values, name),
        )
        self._lasting_ones[name] = found
        return found

    def _entries(self, name: str) -> Entries:
        if (known := self._named.get(name)) is not None:
            return known
        if (lasting := self._lasting_ones.pop(name, None)) is not None:
            lasting.save()
        entries = self._named[name] = AnyKeyEntries(self._transaction, self._stage, name)
        if lasting is not None:
            lasting.become(self._keyed_values(name))
        return entries


def _holds(watermark: int, instead_of: int) -> bool:
    """Return whether the stage's stored watermark takes precedence over the call's."""
    return instead_of < watermark < moment_of(datetime.now(UTC) + _AHEAD_MAX)


@lru_cache(maxsize=1024)
def _type_of(kind: str, name: str, hint: Hashable) -> ValueType:
    return value_type(f'{kind}("{name}")', hint)


def _time(moment: int | None) -> datetime | None:
    return None if moment is None else time_of(moment)


def _former_ttl(method: str, ttl: Duration | None, kept: Duration) -> Duration:
    """Return the value of `kept=`, the former name of `ttl=`, unless both were passed."""
    if ttl is not None:
        raise TypeError(both_names(f"state.{method}()", "ttl", "kept"))
    return kept
