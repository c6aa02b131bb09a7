"""`State`: what a handler gets by its parameter `state`."""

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
from conveyor_sdk.state.ended_entries import EndedEntries, ItemSource, Late
from conveyor_sdk.state.entries import Entries
from conveyor_sdk.state.joins import Join, JoinSide
from conveyor_sdk.state.keyed.keyed_lists import KeyedLists
from conveyor_sdk.state.keyed.keyed_maps import KeyedMaps
from conveyor_sdk.state.keyed.keyed_values import KeyedValues
from conveyor_sdk.state.keyed.persistent_dictionary import LastingDictionary
from conveyor_sdk.state.keyed.typed_dictionary import TypedDictionary
from conveyor_sdk.state.lifetime import Lifetime
from conveyor_sdk.state.name_kinds import SHARED_NAMES, NameKinds, stored_name
from conveyor_sdk.state.record_times import NO_RECORD
from conveyor_sdk.state.stored_keys import AnyKeyEntries
from conveyor_sdk.state.timers import Timers
from conveyor_sdk.state.value_types import DeclaredType, ValueType, value_type
from conveyor_sdk.state.window_kinds import Regular, WindowKind, microseconds, moment_of, time_of
from conveyor_sdk.state.windows import Window, Windows

Duration = str | timedelta
_AHEAD_MAX = timedelta(hours=1)
"""A watermark that is further in the future was said by a wrong clock."""
_ENDED = "ended"
"""The value of the entry `WATERMARK` after the end of input."""


class State:
    """What a stage of a pipeline remembers; each record changes it once, whatever is killed.

    It lasts as long as a call of the handler. Several states of one stage have names.

    The watermark is remembered, too, and what was closed stays so: after a restart it is not known
    for a while, and one instance may be far behind another. Only after a seek it begins anew: then
    windows open again. So they do for all that comes after the end of input.

    Attributes:
        watermark: As `Context.watermark`, or the latest one that this stage had.
        record_times: Set by whoever calls a handler with records.
        emissions: Tracks the closed windows, due timers and unmatched rows that it has returned.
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
        """Have the state until the transaction ends.

        Args:
            transaction: That it is read and changed in.
            stage: With its pipeline.
            watermark: Of the call.
            seeks: Of the call.
            is_end: It is for what is given out at the end of input.
            kinds: Detects names whose kind has changed; None: they are not checked.

        Raises:
            Busy: The database has taken the transaction back.
        """
        transaction.take_state(stage)
        self._transaction = transaction
        self._stage = stage
        self._is_end = is_end
        self._named: dict[str, Entries] = {}
        self._values: dict[tuple[object, ...], KeyedValues] = {}
        self._lists: dict[tuple[object, ...], KeyedLists] = {}
        self._maps: dict[tuple[object, ...], KeyedMaps] = {}
        self._lasting_ones: dict[str, LastingDictionary] = {}
        now = None if watermark is None else moment_of(watermark)
        self._looked_at: list[tuple[str, EndedEntries]] = []
        self._windows: dict[tuple[object, ...], Windows] = {}
        """Those that were asked for; handlers do so with each record."""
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
        """Whether all was given out at the end of input, and nothing has come since."""
        known = self._watermark_entry()
        return known is not None and known.value == _ENDED

    @property
    def has_more(self) -> bool:
        """Whether more windows are closed, or timers due, than were asked for."""
        return any(one.has_more for _, one in self._looked_at)

    @property
    def is_polled(self) -> bool:
        """Whether closed windows, due timers or unmatched rows were asked for."""
        return any(one.is_polled for _, one in self._looked_at)

    @property
    def latest_us(self) -> int | None:
        """The last moment within the windows that were closed here, in microseconds of Unix time.

        Without any it is the latest watermark that the stage had; None: it had none.
        """
        looked_at = [one.latest_us for _, one in self._looked_at if one.latest_us is not None]
        return max(looked_at, default=self._now)

    def given_out(self, before: dict[str, int], *, polled_only: bool = False) -> int | None:
        """Return until when all windows and timers are given out; None if it cannot be said.

        Args:
            before: The same of each name, as the last calls have left it; it is brought up to date.
                Those that this call has not looked at are where they were.
            polled_only: Ignore states whose closed windows or due timers were not asked for.
        """
        if self._now is None:
            before.clear()
            return None
        for name, until in before.items():
            if until > self._now:  # records are read once more
                before[name] = 0
        for name, one in self._looked_at:
            if one.is_polled or not polled_only:
                before[name] = max(one.given_out or 0, before.get(name, 0))
        return min([self._now, *before.values()]) or None

    def end(self) -> None:
        """Remember that all was given out."""
        self._entries(WATERMARK).put(Entry("", 0, self._known() or 0, _ENDED))

    def _watermark_entry(self) -> Entry | None:
        (known,) = self._entries(WATERMARK).beginning("", (0,))
        return known

    def _known(self) -> int | None:
        known = self._watermark_entry()
        return known.end or None if known is not None else None

    def _latest(self, now: int | None, seeks: int) -> int | None:
        """Return the latest watermark since the last seek, and remember a later one."""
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
        """Return whether this call is the first one after a seek, and remember its number."""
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
        """Return a dictionary that stays.

        Args:
            name: Tells several of them apart.
            of: The type of the values, such as `Decimal` or `list[Order]`: any type that a
                handler's hint may name. None: values come back as JSON has them.
            ttl: An entry lasts until the watermark is so far beyond the record that has set it,
                such as `"7d"`; None: until it is deleted.
            kept: The former name of `ttl`.

        Raises:
            ValueError: `ttl` is no duration, or the name is empty.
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

        Args and errors are those of `values`; `of` and `ttl` apply to each item.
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

        Args and errors are those of `values`; `of` and `ttl` apply to each field's value.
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
        """Return the record's window. It is one of `windows`, which gives out the closed ones.

        Args:
            kind: `tumbling` or `session`.
            name: As for `windows`.
            key: Whose window it is.
            of: As for `windows`.
            time: By default the event time of the handler's record. None is now.
            lateness: As for `windows`.

        Raises:
            Late: That window is closed.
            ValueError: A record belongs to several windows of this kind; or the handler has no
                single record, and the time is not given.
        """
        if isinstance(kind, Regular) and kind.every != kind.size:
            raise ValueError(
                f"a record belongs to several windows of {kind}: use"
                " state.windows(kind).of(key, time)"
            )
        if isinstance(time, EllipsisType):
            if not self.record_times.is_of_one:
                raise ValueError(
                    "state.window knows the event time in a handler of single records; here say"
                    " it: time=record.event_time"
                )
            time = _time(self.record_times.moment())
        time = time or datetime.now(UTC)
        for window in self.windows(kind, name, of=of, lateness=lateness).of(key, time):
            return window
        raise Late(moment_of(time), f"its window of {kind} is closed")

    def windows(
        self, kind: WindowKind, name: str = "", *, of: Any = None, lateness: Duration | None = None
    ) -> Windows:
        """Return windows of event time.

        Args:
            kind: `tumbling`, `sliding` or `session`.
            name: Tells several of them apart; by default it is the kind with its size.
            of: The type of a window's value; see `values`.
            lateness: For so long a window stays open after the watermark has passed its end.

        Raises:
            ValueError: `lateness` is no duration.
        """
        asked = kind, name, of, lateness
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
        """Return timers in event time; at the end of input all are due.

        Args:
            name: Tells several of them apart.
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
        """Return a join of records of two types, which have equal keys and are near in event time.

        Args:
            left: The `Record.type` of one side.
            right: That of the other.
            name: Tells several joins of the same types apart.
            within: By so much the two times may differ. A pair says how long before the left record
                the right one may be, and how long after: `("0s", "10m")`.
            of: The types of the left and the right values; see `values`.
            outer: Of which side `unmatched` returns records without a partner; None: of neither.
            lateness: A record may be so much before the watermark without being late.

        Raises:
            ValueError: The types are equal, or another argument is none of these.
        """
        asked = left, right, name, within, of, outer, lateness
        if (known := self._joins.get(asked)) is not None:
            return known
        if left == right:
            raise ValueError(f"both sides of the join have the type {left!r}: give each its own")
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
        """The moment until which everything closes."""
        return HIGHEST_WATERMARK_US if self._closes_all else self._now

    def save(self) -> None:
        """Write what has changed into the table, where the handler's own SQL finds it."""
        self._transaction.settle_state()
        self.leave()

    def leave(self) -> None:
        """Hand over what has changed, as is done when the handler has returned."""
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
        """Return the name under which a state is stored, and note it for `check_kinds`."""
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

    def _lasting(self, name: str) -> LastingDictionary | None:
        place = self._stage, name
        states = self._transaction.states_of(place)
        if states is None or (known := states.values(place)) is None:
            return None
        found = LastingDictionary(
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
    """Whether the stage's watermark counts, and not that of a call."""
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
