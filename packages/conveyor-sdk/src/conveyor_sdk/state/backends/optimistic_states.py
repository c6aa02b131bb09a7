"""Optimistic access to state in PostgreSQL, validated when the stage lock is taken.

This lets the handlers of several processes run concurrently. Until `settle`, a transaction writes
nothing and tracks its read set: the cached entries it used, the keys it queried, and the assumption
that no entry ends before its watermark. Any other statement takes the stage lock (the *turn*)
first, and is therefore always correct. See `docs/internals/shared-state.md`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, TypeVar

from conveyor_sdk.state.backends.contention import Conflict, Fence
from conveyor_sdk.state.backends.persistent_values import FOREVER, Key, Value
from conveyor_sdk.state.backends.state_cache import KnownState, StateCache, forms_of
from conveyor_sdk.state.backends.state_changes import latest
from conveyor_sdk.state.backends.state_commits import Changed
from conveyor_sdk.state.backends.state_table import (
    FIRST_END,
    SAMPLE,
    STATE,
    WATERMARK,
    WITHIN,
    Changes,
    Entry,
    Place,
    Spot,
)
from conveyor_sdk.state.backends.versioned_states import (
    Rows,
    StageMemory,
    VersionedStates,
    entries_of,
)

if TYPE_CHECKING:
    import psycopg

K = TypeVar("K")
V = TypeVar("V")

_OF_KEYS = re.compile(
    rf"SELECT [\w, ()*]+ FROM {STATE} WHERE stage = \? AND name = \? AND"  # noqa: S608
    r" (?:start = 0 AND key IN \([?, ]+\)"
    r"|(?P<one>key = \?)(?P<starts> AND start BETWEEN \? AND \?)?(?!.*\b(?:OR|FROM)\b).*)"
)
"""Matches queries that read only the keys that follow the stage and name in their parameters."""
_WITH_OWN = (
    f"WITH {STATE} AS (SELECT * FROM {STATE}"  # noqa: S608
    " WHERE (key, start) NOT IN (SELECT * FROM unnest(?::text[], ?::bigint[])) UNION ALL"
    " SELECT ?::text, ?::text, * FROM unnest(?::text[], ?::bigint[], ?::bigint[], ?::text[])) "
)
"""A prefix that makes such a query see the transaction's own unwritten changes."""
_ENDS = (
    f"SELECT ({FIRST_END}),"
    f" (SELECT until {WITHIN} AND until > {FOREVER // 2} ORDER BY until LIMIT 1)"
)
"""The earliest end among a state's entries, and among those that may still lack a date."""
_WATERMARK_ENTRY = f"SELECT key, start, until, value {WITHIN} AND key = '' AND start = 0"
_WATERMARK_SPOT = "", 0


class _Seen(dict[K, V]):
    """A transaction's read set: entries are copied from the cache when they are accessed."""

    def __init__(self, remembered: dict[K, V]) -> None:
        super().__init__()
        self.remembered = remembered

    def __bool__(self) -> bool:
        return True

    def __contains__(self, key: Any) -> bool:
        if super().__contains__(key):
            return True
        if key in self.remembered:
            self[key] = self.remembered[key]
            return True
        return False

    def __missing__(self, key: K) -> V:
        found = self[key] = self.remembered[key]
        return found

    def get(self, key: K, default: Any = None, /) -> Any:
        """Return the cached value of a key, and add it to the read set."""
        return self[key] if key in self else default  # noqa: SIM401 - this is `get`


class OptimisticStates(VersionedStates):
    """A stage's state in one optimistic transaction.

    It takes the arguments of `VersionedStates`, and `watermark`: the call's watermark in
    microseconds of Unix time.
    """

    def __init__(
        self,
        connection: psycopg.Connection,
        stage: str,
        turn: int,
        memory: StageMemory,
        fence: Fence,
        *,
        watermark: int | None,
    ) -> None:
        super().__init__(connection, stage, turn, memory, fence, has_commits=True)
        self._in_table = False
        self.conflict: Conflict | None = None
        """The reason why the transaction cannot commit."""
        self.left: tuple[StateCache, int] | None = None
        """The cache that is still valid after a conflict, and its version."""
        self._now = watermark
        """The later of the call's watermark and the stage's."""
        self._watermark: Entry | None = None
        """The stage's watermark, as this call read it."""
        self._passed: int | None = None
        """The watermark to which other processes have advanced in the meantime."""
        self._entries: dict[str, _Seen[Spot, Entry | None]] = {}
        self._values: dict[str, _Seen[Key, Value]] = {}
        self._quiet: dict[str, int] = {}
        """By state name, the time until which this call assumes that no entry ends."""
        self._asked: dict[str, dict[object, set[tuple[Any, ...]]]] = {}
        """By state name and key, the ranges of start times that were queried."""
        self._own: dict[str, dict[object, dict[Spot, Entry | None]]] = {}
        """By state name and key, the result of the first `_own_count` changes."""
        self._own_count = 0
        self._others: Sequence[Changed] = ()

    def begin(self) -> None:
        """Begin without taking the stage lock."""
        self._catch_up(self._latest())
        self._fence.check()

    @property
    def has_turn(self) -> bool:
        """Whether this transaction holds the stage lock."""
        return self._in_table

    def of(self, place: Place) -> KnownState:
        """See `TransactionStates`."""
        name = place[1]
        if self._in_table or name in self._own_changes():
            self.settle()
            return super().of(place)
        remembered, known = self._remembered.of(place), KnownState()
        remembered.use_entries()
        if name == WATERMARK:
            self._know_watermark(place, remembered)
            if self._watermark is not None and self._watermark.value:  # The input had ended.
                self.settle()
                self._passed = None
                return super().of(place)
        elif self._now is not None:
            known.taken_until, known.is_dated = remembered.taken_until, remembered.is_dated
            if known.taken_until is None or known.taken_until < self._now or not known.is_dated:
                ((first, undated),) = self._run(_ENDS, (*place, *place))
                known.taken_until = FOREVER if first is None else first - 1
                known.is_dated = undated in (None, FOREVER)
            quiet = min(known.taken_until, self._now)
            self._quiet[name] = max(quiet, self._quiet.get(name, quiet))
        known.entries = self._entries.setdefault(name, _Seen(remembered.entries))
        return known

    def _know_watermark(self, place: Place, remembered: KnownState) -> None:
        if _WATERMARK_SPOT not in remembered.entries:
            found = self._run(_WATERMARK_ENTRY, place)
            remembered.entries[_WATERMARK_SPOT] = Entry(*found[0]) if found else None
        self._watermark = remembered.entries[_WATERMARK_SPOT]
        if self._watermark is not None:
            self._now = max(self._watermark.end, self._now or 0)

    def values(self, place: Place) -> dict[Key, Value] | None:
        """See `TransactionStates`."""
        if self._in_table:
            return super().values(place)
        if place[1] in self._own_changes() or (known := self._remembered_values(place)) is None:
            return None
        return self._values.setdefault(place[1], _Seen(known))

    def execute(self, statement: str, values: Sequence[object]) -> Rows:
        """See `VersionedStates`."""
        if statement is SAMPLE:
            return self._run(statement, values)
        found = None if self._in_table else _OF_KEYS.fullmatch(statement)
        if found is None or values[0] != self.stage:
            return super().execute(statement, values)
        name, keys = str(values[1]), values[2:3] if found["one"] else values[2:]
        starts = tuple(values[3:5]) if found["starts"] else (-FOREVER, FOREVER)
        asked, changed = self._asked.setdefault(name, {}), self._own_changes().get(name, {})
        for key in keys:
            asked.setdefault(key, set()).add(starts)
        own = {spot: one for key in keys if key in changed for spot, one in changed[key].items()}
        if own:
            there = [entry for entry in own.values() if entry is not None]
            spots = [[spot[column] for spot in own] for column in range(2)]
            fields = [[entry[column] for entry in there] for column in range(4)]
            statement, values = _WITH_OWN + statement, (*spots, self.stage, name, *fields, *values)
        return self._run(statement, values)

    def _own_changes(self) -> dict[str, dict[object, dict[Spot, Entry | None]]]:
        """Return this transaction's changes, by state name and key."""
        for one in self._changes[self._own_count :]:
            of_name = self._own.setdefault(one.place[1], {})
            for spot, entry in entries_of(one).items():
                of_name.setdefault(spot[0], {})[spot] = entry
        self._own_count = len(self._changes)
        return self._own

    def settle(self) -> None:
        """Take the stage lock, validate the read set, and write the changes.

        Raises:
            Conflict: The transaction must be rolled back.
        """
        if self.conflict is not None:
            raise self.conflict
        if self._in_table:
            return
        others = self._catch_up(self._take_turn())
        if others is None or self._fence.is_closed or any(map(self._is_against, others)):
            self.left = self._remembered, self._version
            raise self._conflict("another process has changed what the call has read")
        self._others = others
        for one in others:
            if one.name == WATERMARK:
                self._passed = one.ends[-1]
        self._in_table = True
        try:
            self._write(latest(self._changes))
        except Conflict:
            raise
        # For example, a key is too long. Under the lock, only its own record fails.
        except Exception as error:
            raise self._conflict(
                f"the database rejected the changes of the call: {error}"
            ) from error

    def _is_against(self, other: Changed) -> bool:
        """Return whether another process's commit changed anything in the read set."""
        name, earliest = other.name, other.earliest
        if name == WATERMARK:
            return False
        if earliest is not None and name in self._quiet and earliest <= self._quiet[name]:
            return True
        spots = list(zip(other.keys, other.starts, strict=True))
        if name in self._entries and not self._entries[name].keys().isdisjoint(spots):
            return True
        if name in self._values and (
            earliest not in (None, FOREVER)
            or not self._values[name].keys().isdisjoint(forms_of(other.keys))
        ):
            return True
        asked = self._asked.get(name, {})
        return any(
            first <= start <= last for key, start in spots for first, last in asked.get(key, ())
        )

    def _write_entries(self, place: Place, changes: Changes) -> None:
        """Write entries. If another process has advanced the watermark further, that one wins."""
        passed, found = self._passed, self._watermark
        there = [entry for entry in changes.values() if entry is not None]
        if passed is not None and there and min([entry.end for entry in there]) <= passed:
            if place[1] == WATERMARK:
                goes_back = found is not None and there[0].end < found.end
                if not goes_back and not there[0].value:
                    return
            elif self._now is None or self._now < passed:
                raise self._conflict("another process has moved the watermark past a record")
        super()._write_entries(place, changes)

    def _conflict(self, reason: str) -> Conflict:
        self.conflict = self.conflict or Conflict(reason)
        return self.conflict

    @contextmanager
    def part(self) -> Iterator[None]:
        """Act as a savepoint. Reads inside it are validated even if it is rolled back."""
        had_turn = self._in_table
        with super().part():
            try:
                yield
            except BaseException:
                self._own, self._own_count = {}, 0
                if self._in_table and not had_turn:
                    self._conflict("the stage lock was lost when a failed record was rolled back")
                raise

    def committed(self) -> None:
        """See `TransactionStates`."""
        for seen in self._values.values():
            seen.remembered.update(seen.items())
        super().committed()
        self._forget(self._others)  # The cached ends and watermark predate those commits.
