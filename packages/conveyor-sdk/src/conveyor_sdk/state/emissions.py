"""Tracks which closed window, due timer or unmatched join row a handler is working on.

An output made from such an *item* gets the item's event time and key, and a failure is charged to
the item instead of the record that happened to close it (`isolation`). The lists that `closed`,
`due` and `unmatched` return report the item that a loop has reached.

Only that position decides which item an output belongs to. What the handler has read cannot: after
a loop, an aggregate of the windows looks the same as the record's own output. Such an output gets a
warning, and so does one in a loop that may have read ahead, as `itertools.groupby` does.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from dis import opmap
from types import CodeType
from typing import Any, NamedTuple, TypeVar

from conveyor_sdk.state.advice import warn_once
from conveyor_sdk.state.backends.state_table import Entry

T = TypeVar("T")
_GET_ITER = opmap["GET_ITER"]


class Item(NamedTuple):
    """A closed window, a due timer or an unmatched join row.

    Attributes:
        noun: The kind of item, for messages.
        name: The name under which its state is stored.
        entry: Its stored entry.
        key: Its key, as the handler sees it.
        moment: The event time of its outputs, in microseconds of Unix time.
        is_grouped: Whether the handler processes it together with all items that end at the same
            time.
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
    """The items that a function receives in one attempt.

    Attributes:
        failed: The units to dead-letter instead, with their errors.
        only: The units that the function receives, or None for all. The others stay in the state.
    """

    failed: Mapping[Hashable, BaseException] = field(default_factory=dict)
    only: frozenset[Hashable] | None = None


@dataclass(slots=True, eq=False)
class _Loop:
    """A running iteration over items.

    Attributes:
        is_direct: A `for` iterates over the list itself, not over something that may read ahead.
        item: The current item.
        is_read: The handler has read the value of the current window.
        has_output: The handler has emitted an output at the current item.
        has_skipped: The handler has emitted nothing at an earlier item.
    """

    is_direct: bool
    item: Item
    is_read: bool = False
    has_output: bool = False
    has_skipped: bool = False

    @property
    def may_be_ahead(self) -> bool:
        """Whether an output may be made from the skipped items instead of the current one."""
        is_in_use = self.is_direct and (self.is_read or self.item.noun != "window")
        return self.has_skipped and not is_in_use


class Emissions:
    """Tracks the items of one `State`.

    Attributes:
        place: Returns the index of the handler's current record, or None if it has no single
            record.
        plan: The items to return. If None, all are returned, and reading one may raise.
        offered: The units that were returned, in order.
        failed: The units to dead-letter, with their errors and items.
        callers: Under a plan, the code that was running when items were taken.
        has_withheld: Whether the plan has left items in the state.
        is_involved: Whether items were taken, so that they may be the cause of a failure.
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
        self._count = 0
        """How many items were taken for the current record."""
        self._latest: dict[str, Item] = {}
        """The latest such item of each state, unless a loop has emitted that state's outputs."""
        self._loops: list[_Loop] = []
        """The running loops, with the innermost last."""
        self._left_at: Item | None = None
        """The item at which the latest loop was exited early."""

    @property
    def suspect(self) -> Item | None:
        """The item that the function was working on when it stopped."""
        return self._loops[-1].item if self._loops else self._left_at

    def begin(self) -> None:
        """Forget the items of the previous record, or of the previous call of a function."""
        self._record, self._count, self._left_at = self.place(), 0, None
        self._latest, self._loops = {}, []

    def offer(
        self, items: Sequence[Item], make: Callable[[Item], T], keep: Callable[[Entry], None]
    ) -> list[tuple[T, Item]]:
        """Return the values that the function receives for items removed from the state.

        Args:
            items: The items, earliest first.
            make: Converts an item to its value.
            keep: Puts an entry back into the state.
        """
        self.is_involved = True
        if self.place() != self._record:
            self.begin()
        if self.plan is None:
            made = [(make(item), item) for item in items]
        else:
            made = self._planned(self.plan, items, make, keep)
        self._count += len(made)
        for _, item in made:
            if item.moment >= self._latest.get(item.name, item).moment:
                self._latest[item.name] = item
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

    def loop(
        self, values: Iterable[T], items: Mapping[int, Item], *, is_direct: bool
    ) -> Iterator[T]:
        """Yield values, and track the item of each.

        Args:
            values: The values of a `TrackedList`.
            items: The items, by the `id` of their value.
            is_direct: See `_Loop`.
        """
        loops, self._left_at = self._loops, None
        loop: _Loop | None = None
        try:
            for value in values:
                item = items.get(id(value))
                if item is None:  # the handler has added it to the list
                    if loop is not None:
                        loops.remove(loop)
                    loop = None
                elif loop is None:
                    loops.append(loop := _Loop(is_direct, item))
                else:
                    loop.has_skipped |= not loop.has_output
                    loop.item, loop.is_read, loop.has_output = item, False, False
                yield value
        except GeneratorExit:
            if loop is not None and loops is self._loops:
                self._left_at = loop.item
            raise
        finally:
            if loop is not None:
                loops.remove(loop)

    def note_read(self, item: Item) -> None:
        """Record that the function has read the value of a window."""
        for loop in self._loops:
            if loop.item is item:
                loop.is_read = True

    def source(self, record: int | None, *, warns: bool) -> Item | None:
        """Return the item that the next output is made from, if any.

        Args:
            record: The index of the handler's current record, or None if the function has none.
            warns: Whether to warn if the source is uncertain, because the output has no event time
                of its own.
        """
        if record != self._record:  # The items belong to an earlier record or to a batch handler.
            return self._outside(True, warns) if self._record is None else None
        left_at, self._left_at = self._left_at, None
        if not self._loops:
            if record is None and left_at is not None and self._count == 1:
                return left_at  # a plain function has returned from the loop
            return self._outside(record is not None, warns)
        loop = self._loops[-1]
        item, loop.has_output = loop.item, True
        if loop.may_be_ahead:
            if warns:
                _warn(item, f"the {item.noun} that the loop has reached, which may be a later one")
        elif record is None or not item.is_grouped:  # a group's total may follow the loop
            self._latest.pop(item.name, None)
        return item

    def _outside(self, has_record: bool, warns: bool) -> Item | None:
        """Return the source of an output that is outside any loop over items."""
        if not self._latest:
            return None
        latest = max(self._latest.values(), key=lambda item: item.moment)
        if warns:
            _warn(latest, "the input record" if has_record else f"the latest {latest.noun}")
        return None if has_record else latest._replace(key=None)


class TrackedList(list[T]):
    """A list that tells `Emissions` where a loop over it is."""

    def __init__(self, emissions: Emissions, made: Sequence[tuple[T, Item]]) -> None:
        super().__init__([value for value, _ in made])
        self._emissions = emissions
        self._made = made  # keeps the values alive, so that no `id` is reused
        self._items = {id(value): item for value, item in made}

    def __iter__(self) -> Iterator[T]:
        caller = sys._getframe(1)
        is_direct = caller.f_code.co_code[caller.f_lasti] == _GET_ITER
        return self._emissions.loop(super().__iter__(), self._items, is_direct=is_direct)

    def __reversed__(self) -> Iterator[T]:
        return self._emissions.loop(super().__reversed__(), self._items, is_direct=False)


def _warn(item: Item, fallback: str) -> None:
    warn_once(
        (item.name, "unknown source"),
        f"Cannot tell whether an output is made from one of the {item.noun}s of state"
        f" {item.name!r}, so it gets the event time of {fallback}. Set event_time on the output:"
        f" Record(value, key=..., event_time=...). Or yield it in a plain for loop over the"
        f" {item.noun}s; to aggregate windows, use closed(together=True) and window.event_time.",
    )


def _running_code() -> Iterator[CodeType]:
    frame = sys._getframe().f_back
    while frame is not None:
        yield frame.f_code
        frame = frame.f_back
