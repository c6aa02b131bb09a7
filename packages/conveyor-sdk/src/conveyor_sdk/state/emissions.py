"""Tracks which closed window, due timer or unmatched join row a handler is working on.

An output made from such an *item* gets the item's event time and key, and a failure is charged to
the item instead of the record that happened to close it (`isolation`). The lists that `closed`,
`due` and `unmatched` return report the item that a loop has reached. A window also reports when
its key or value is read, which covers `sorted` and `groupby`.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from types import CodeType
from typing import Any, NamedTuple, TypeVar

from conveyor_sdk.databases.state_table import Entry
from conveyor_sdk.state.advice import warn_once

T = TypeVar("T")


class Item(NamedTuple):
    """A closed window, a due timer or an unmatched join row.

    Attributes:
        noun: Which of them, for messages.
        name: Under which its state is stored.
        entry: As it was stored.
        key: As the handler sees it.
        moment: The event time of its outputs, in microseconds of Unix time.
        is_grouped: The handler compares it with all others that end at the same moment.
    """

    noun: str
    name: str
    entry: Entry
    key: Any
    moment: int
    is_grouped: bool = False

    @property
    def unit(self) -> Hashable:
        """Identifies what is emitted or fails as a whole: the item, or its group."""
        return unit_of(self.name, self.entry, is_grouped=self.is_grouped)


def unit_of(name: str, entry: Entry, *, is_grouped: bool) -> Hashable:
    """Return the `Item.unit` of an entry."""
    return (name, entry.end) if is_grouped else (name, entry.key, entry.start)


@dataclass(frozen=True, slots=True)
class Plan:
    """Which items a function gets in one attempt.

    Attributes:
        failed: Units that become dead letters instead, with their errors.
        only: The units that it gets; the others stay in the state. None: all.
    """

    failed: Mapping[Hashable, BaseException] = field(default_factory=dict)
    only: frozenset[Hashable] | None = None


class Emissions:
    """The items of one `State`.

    Attributes:
        place: Returns the index of the record that the handler has; None: it has no single one.
        plan: None: all items are returned, and reading one may raise.
        offered: The units that were returned, in order.
        failed: The units that become dead letters, with their errors and items.
        callers: Under a plan, the code that was running when items were taken.
        has_withheld: The plan has left items in the state.
        is_involved: Items were taken, so a failure may be theirs.
    """

    def __init__(self) -> None:
        self.place: Callable[[], int | None] = lambda: None
        self.plan: Plan | None = None
        self.offered: dict[Hashable, None] = {}
        self.failed: dict[Hashable, tuple[BaseException, list[Item]]] = {}
        self.callers: set[CodeType] = set()
        self.has_withheld = False
        self.is_involved = False
        self._record: int | None = None
        self._taken: list[Item] = []
        """For the current record, unless a loop over them has emitted something."""
        self._current: Item | None = None
        """Where the innermost loop is."""
        self._left_at: Item | None = None
        """Where the latest loop was left before its end."""
        self._read: Item | None = None
        """The last one that was read since the previous output, where no loop identifies it."""
        self._group: Item | None = None
        """The source of the previous output, if it was a group and no loop has advanced since."""

    @property
    def suspect(self) -> Item | None:
        """The item that the function was working on when it stopped."""
        return self._current or self._left_at

    def begin(self) -> None:
        """Forget the items of the previous record, or of the previous call of a function."""
        self._record, self._taken = self.place(), []
        self._current = self._left_at = self._read = self._group = None

    def offer(
        self, items: Sequence[Item], make: Callable[[Item], T], keep: Callable[[Entry], None]
    ) -> list[tuple[T, Item]]:
        """Return what the function gets of items that were removed from the state.

        Args:
            items: The earliest first.
            make: Reads an item.
            keep: Puts an entry back.
        """
        self.is_involved = True
        if self.place() != self._record:
            self.begin()
        if self.plan is None:
            made = [(make(item), item) for item in items]
        else:
            made = self._planned(self.plan, items, make, keep)
        self._taken += [item for _, item in made]
        return made

    def _planned(
        self,
        plan: Plan,
        items: Sequence[Item],
        make: Callable[[Item], T],
        keep: Callable[[Entry], None],
    ) -> list[tuple[T, Item]]:
        self.callers.update(_running_code())
        units: dict[Hashable, list[Item]] = {}
        for item in items:
            units.setdefault(item.unit, []).append(item)
        made: list[tuple[T, Item]] = []
        for unit, members in units.items():
            if unit in plan.failed:
                self.failed[unit] = plan.failed[unit], members
            elif plan.only is not None and unit not in plan.only:
                self.has_withheld = True
                for item in members:
                    keep(item.entry)
            else:
                try:
                    made += [(make(item), item) for item in members]
                except Exception as error:  # the declared type may run the user's code
                    self.failed[unit] = error, members
                else:
                    self.offered[unit] = None
        return made

    def loop(self, values: Iterable[T], items: Mapping[int, Item]) -> Iterator[T]:
        """Yield values, and track the item of each; `items` has them by the `id` of the value."""
        outer, self._left_at = self._current, None
        try:
            for value in values:
                self._current, self._group = items.get(id(value), outer), None
                yield value
        except GeneratorExit:
            self._left_at = self._current
            raise
        finally:
            self._current, self._group = outer, None

    def note_read(self, item: Item) -> None:
        """Note that the function has read the key or the value of a window."""
        if item.is_grouped or self._current is None:
            self._read = item

    def source(self, record: int | None, *, warns: bool) -> Item | None:
        """Return the item that the next output is made from, if any.

        Args:
            record: The index of the record that the handler has; None: the function has none.
            warns: The output has no event time of its own, so a doubt deserves a warning.
        """
        if record != self._record:
            return None
        current, read, left_at = self._current, self._read, self._left_at
        self._read = self._left_at = None
        if current is not None and not current.is_grouped:
            self._taken = []
            return current
        found = read or self._group or current or left_at  # `groupby` loops one window ahead
        if found is None:
            return self._collected(record is not None, warns) if self._taken else None
        if found.is_grouped:
            self._taken, self._group = [], found
        return found

    def _collected(self, has_record: bool, warns: bool) -> Item | None:
        """Return the source of an output that follows items, but is outside any loop over them."""
        latest = max(self._taken, key=lambda item: item.moment)
        if warns and (has_record or any(item.moment != latest.moment for item in self._taken)):
            fallback = "the input record" if has_record else f"the latest {latest.noun}"
            warn_once(
                (latest.name, "collected"),
                f"An output follows the {latest.noun}s of state {latest.name!r} outside the loop"
                f" over them, so it gets the event time of {fallback}. If it is made from a"
                f" {latest.noun}, yield it inside the loop, or set Record(value, event_time=...).",
            )
        self._taken = [] if has_record else [latest]
        return None if has_record else latest._replace(key=None)


class TrackedList(list[T]):
    """A list that tells `Emissions` where a loop over it is."""

    def __init__(self, emissions: Emissions, made: Sequence[tuple[T, Item]]) -> None:
        super().__init__([value for value, _ in made])
        self._emissions = emissions
        self._made = made  # keeps the values alive, so that no `id` is reused
        self._items = {id(value): item for value, item in made}

    def __iter__(self) -> Iterator[T]:
        return self._emissions.loop(super().__iter__(), self._items)

    def __reversed__(self) -> Iterator[T]:
        return self._emissions.loop(super().__reversed__(), self._items)


def _running_code() -> Iterator[CodeType]:
    frame = sys._getframe().f_back
    while frame is not None:
        yield frame.f_code
        frame = frame.f_back
