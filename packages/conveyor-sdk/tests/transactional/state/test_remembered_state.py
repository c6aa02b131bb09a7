"""A process's cache of the state entries that its transactions have committed."""

import pytest

from conveyor_sdk.state.backends.state_cache import CHARACTERS_MAX, ENTRIES_MAX, StateCache
from conveyor_sdk.state.backends.state_changes import EntryChanges
from conveyor_sdk.state.backends.state_table import Changes, Entry, Spot

PLACE = "shop/per-hour", "values"


def entries(count: int, characters: int = 1, end: int = 9) -> dict[Spot, Entry]:
    return {(str(n), 0): Entry(str(n), 0, end, "7" * characters) for n in range(count)}


def take_over(state: StateCache, changes: Changes, *, late: bool = False) -> None:
    state.take_over(EntryChanges(PLACE, changes, {}), late=late)


def test_what_was_taken_over_is_known_until_it_is_gone() -> None:
    state = StateCache()
    take_over(state, entries(3))
    take_over(state, {("1", 0): None})
    assert sorted(key for key, _ in state.of(PLACE).entries) == ["0", "2"]
    state.clear()
    assert not state.of(PLACE).entries


def test_what_the_table_lacks_is_known_with_its_ends_there() -> None:
    """The cache tracks changes and deletions that the table lacks, with their stored ends."""
    state = StateCache()
    take_over(state, entries(2))
    take_over(state, {**entries(3, end=10), ("0", 0): None}, late=True)
    take_over(state, {("1", 0): Entry("1", 0, 11, "8")}, late=True)
    changes = {("0", 0): None, ("1", 0): Entry("1", 0, 11, "8"), ("2", 0): Entry("2", 0, 10, "7")}
    ends = {("0", 0): 9, ("1", 0): 9, ("2", 0): None}
    assert state.late == [EntryChanges(PLACE, changes, ends)]
    state.written()
    assert not state.late
    assert sorted(key for key, _ in state.of(PLACE).entries) == ["1", "2"]


@pytest.mark.parametrize(
    ("count", "characters"), [(ENTRIES_MAX + 1, 1), (3, CHARACTERS_MAX // 3 + 1)]
)
def test_it_says_when_it_has_too_much(count: int, characters: int) -> None:
    """The cache is full at its entry limit and at its size limit."""
    state = StateCache()
    take_over(state, entries(2, characters))
    assert not state.is_full
    take_over(state, entries(count, characters))
    assert state.is_full
    state.clear()
    assert not state.is_full
