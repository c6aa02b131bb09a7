"""An incremental checkpoint reads exactly the state changes since its mark."""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Any

import pytest

from conveyor_sdk.databases import Database
from conveyor_sdk.state.backends.change_tracking import CHANGES
from conveyor_sdk.state.checkpoints import changes, saved_state
from conveyor_sdk.state.checkpoints.changes import UnknownMoment
from conveyor_sdk.state.entries import Entries, Entry

Known = dict[tuple[str, str, int], tuple[int, str]]


def pages(database: Database, moment: str) -> Iterator[Any]:
    """Yield the state of stage `s`, or what has changed in it, as a checkpoint reads it."""
    last = None
    while True:
        with database.transaction() as transaction:
            if moment:
                some = saved_state.read_changes(transaction, "s", moment, last)
            else:
                some = saved_state.read(transaction, "s", last)
        if not some:
            return
        yield from some
        last = some[-1]


def whole(database: Database) -> Known:
    """Return the state of stage `s`."""
    return {one[:3]: one[3:] for one in pages(database, "")}


def since(database: Database, moment: str, before: Known) -> Known:
    """Return the state of stage `s`, computed from an earlier state and its changes."""
    known = dict(before)
    for name, key, start, until, value in pages(database, moment):
        if value is None:
            known.pop((name, key, start), None)
        else:
            known[name, key, start] = until, value
    return known


def change(database: Database, choices: random.Random, stage: str = "s") -> None:
    """Put, replace and remove some entries, in one transaction."""
    with database.transaction() as transaction:
        transaction.take_state(stage)
        entries = Entries(transaction, stage, choices.choice("ab"))
        for _ in range(choices.randrange(12)):
            entry = Entry(f'"ü{choices.randrange(20)}"', 0, 5, str(choices.randrange(3)))
            (known,) = entries.beginning(entry.key, [0])
            if known is not None and choices.random() < 0.5:
                entries.drop(known)
            else:
                entries.put(entry)
        if choices.random() < 0.1:
            entries.take_ended(5, 4, 1_000)
        entries.save()


def rows(database: Database) -> int:
    """Return the number of tracked changes."""
    with database.transaction() as transaction:
        ((found,),) = transaction.execute(f"SELECT count(*) FROM {CHANGES}", ())
        return int(found)


@pytest.mark.long
def test_a_former_state_and_its_changes_are_the_present_one(
    target: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The state at any retained mark plus the changes since then equals the current state."""
    monkeypatch.setattr(saved_state, "ENTRIES_MAX", 7)
    monkeypatch.setattr(changes, "MARKS_MAX", 3)
    database, choices = target.database, random.Random(7)
    moments: dict[str, Known] = {}
    change(database, choices)
    for number in range(30):
        with database.transaction() as transaction:
            found = changes.mark(transaction, "s", f"m{number}", [*reversed(moments)])
            assert found == (f"m{number - 1}" if number else "")
        moments = dict([*moments.items()][-2:]) | {f"m{number}": whole(database)}
        for _ in range(choices.randrange(4)):
            change(database, choices)
            change(database, choices, "other")
        for moment, before in moments.items():
            assert since(database, moment, before) == whole(database), (number, moment)
        if number % 5 == 4:
            with database.transaction() as transaction:
                changes.forget(transaction, "s", [*moments][:-1])
            moments = dict([*moments.items()][-1:])
    with database.transaction() as transaction, pytest.raises(UnknownMoment, match="m1 are not"):
        changes.read(transaction, "s", "m1", (), 1)


@pytest.mark.long
def test_a_state_is_read_while_it_changes(target: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """A read during changes plus the changes since its start equals the current state."""
    monkeypatch.setattr(saved_state, "ENTRIES_MAX", 3)
    database, choices = target.database, random.Random(5)
    for number in range(8):
        with database.transaction() as transaction:
            changes.mark(transaction, "s", f"m{number}", (), at_rest=False)
        known: Known = {}
        for place, one in enumerate(pages(database, "")):
            known[one[:3]] = one[3:]
            if place % 3 == 2:
                change(database, choices)
        change(database, choices)
        assert since(database, f"m{number}", known) == whole(database)


def test_what_was_read_between_its_coming_and_its_going_is_gone(target: Any) -> None:
    database, entry = target.database, Entry('"tea"', 0, 5, "1")
    with database.transaction() as transaction:
        changes.mark(transaction, "s", "moving", (), at_rest=False)
        entries = Entries(transaction, "s", "a")
        entries.put(entry)
        entries.save()
    known = whole(database)
    with database.transaction() as transaction:
        Entries(transaction, "s", "a").take_ended(9, 9, 9)
    with database.transaction() as transaction:
        changes.mark(transaction, "s", "resting", ["moving"])
    assert (len(known), since(database, "moving", known)) == (1, {})


def test_a_moment_at_rest_has_the_latest_changes(target: Any) -> None:
    """A mark on a drained stage includes changes that SQLite has only in the log."""
    for value in "123":
        with target.database.transaction() as transaction:
            transaction.take_state("s")
            entries = Entries(transaction, "s", "a")
            entries.put(Entry('"tea"', 0, 5, value))
            entries.save()
    with target.database.transaction() as transaction:
        changes.mark(transaction, "s", "now", ())
    assert whole(target.database) == {("a", '"tea"', 0): (5, "3")}


def test_what_comes_and_goes_leaves_no_note(target: Any) -> None:
    """An entry that is created and deleted between marks leaves no tracked change."""
    database = target.database
    with database.transaction() as transaction:
        changes.mark(transaction, "s", "first", ())
    for number in range(3):
        for stage in ("s", "other"):
            with database.transaction() as transaction:
                entries = Entries(transaction, stage, "windows")
                entries.put(Entry('"tea"', number, number + 1, "1"))
                entries.save()
        with database.transaction() as transaction:
            Entries(transaction, "s", "windows").take_ended(9, 9, 9)
    assert rows(database) == 0


def test_a_restored_state_is_that_of_its_moment(target: Any) -> None:
    """A restore sets its own mark and drops all earlier marks."""
    database = target.database
    with database.transaction() as transaction:
        changes.mark(transaction, "s", "first", ())
    change(database, random.Random(1))
    now = whole(database)
    entries = [saved_state.SavedEntry(*place, *rest) for place, rest in now.items()]
    with database.transaction() as transaction:
        saved_state.put_aside(transaction, "s", entries, first=True)
        saved_state.replace(transaction, "s", len(entries), "second")
    assert rows(database) == 0
    change(database, random.Random(3))
    with database.transaction() as transaction:
        assert changes.mark(transaction, "s", "third", ["first", "second"]) == "second"
    assert since(database, "second", now) == whole(database) != now


def test_a_state_that_changes_while_it_goes_back_is_left_as_it_is(target: Any) -> None:
    """An incremental restore fails if the state changed after the differences were read."""
    database, choices = target.database, random.Random(11)
    change(database, choices)
    for moment in ("first", "differences are read"):
        with database.transaction() as transaction:
            changes.mark(transaction, "s", moment, ())
    with database.transaction() as transaction:
        changes.forget(transaction, "s", ["differences are read"])
    change(database, choices)
    with (
        pytest.raises(saved_state.IncompleteState, match="changed during the restore"),
        database.transaction() as transaction,
    ):
        saved_state.replace_changes(transaction, "s", 0, "first")


def test_a_state_goes_back_by_what_has_changed(target: Any) -> None:
    """Incremental restores are idempotent, and later marks still track their changes."""
    database, choices = target.database, random.Random(11)
    for _ in range(3):
        change(database, choices)
        change(database, choices, "other")
    with database.transaction() as transaction:
        changes.mark(transaction, "s", "first", ())
        others = saved_state.read(transaction, "other")
    first = whole(database)
    for number in range(8):
        for _ in range(number % 4):
            change(database, choices)
        with database.transaction() as transaction:
            changes.mark(transaction, "s", f"m{number}", ())
        later = whole(database)
        changed = {one[:3] for one in pages(database, "first")}
        entries = [(*place, *first[place]) for place in changed & first.keys()]
        with database.transaction() as transaction:
            saved_state.put_aside(transaction, "s", entries, first=True)
        if changed:
            with pytest.raises(saved_state.IncompleteState), database.transaction() as transaction:
                saved_state.replace_changes(transaction, "s", 99, "first")
        for _ in range(2):
            with database.transaction() as transaction:
                saved_state.replace_changes(transaction, "s", len(entries), "first")
            assert whole(database) == first
            assert not [*pages(database, "first")]
        assert since(database, f"m{number}", later) == first
    with database.transaction() as transaction:
        assert saved_state.read(transaction, "other") == others
        with pytest.raises(UnknownMoment):
            saved_state.replace_changes(transaction, "s", 0, "never")
