"""Purging deletes the rows of the named stages, and no others."""

import pytest

from conveyor_sdk.databases import FileDatabase, ObjectDatabase
from conveyor_sdk.destinations.database_name import DatabaseName
from conveyor_sdk.destinations.deduplication.written_runs import Changes, Run
from conveyor_sdk.destinations.stored_stages import PurgeUnsupportedError, StageKey, stored_stages
from conveyor_sdk.state import State
from conveyor_sdk.state.checkpoints import changes, saved_state

SHOP = "default/shop"
OLD, NEW, RESET = StageKey(1, "count"), StageKey(12, "count"), StageKey(12, "count+7")
NAMES = [f"{SHOP}@1/count", f"{SHOP}@12/count", f"{SHOP}@12/count+7", f"{SHOP}-2@1/count"]


def fill(database, name):
    with database.transaction() as transaction:
        state = State(transaction, name, None)
        state.values("totals")["tea"] = 3
        state.leave()
        transaction.record(name, Changes([], [], [Run(1, 5)]))
        transaction.keep(name, {4: b"output"})


def total(database, name):
    with database.transaction() as transaction:
        return State(transaction, name, None).values("totals").get("tea")


def test_only_the_named_stages_are_deleted(target):
    database = target.database
    assert stored_stages(database, SHOP) == {}
    with database.transaction() as transaction:
        transaction.connection.execute(target.add, ("tea",))
        name = DatabaseName(database).within(transaction)
    with database.transaction() as transaction:
        transaction.take_state(NAMES[0])
        changes.mark(transaction, NAMES[0], "moment", ())
        saved_state.put_aside(transaction, NAMES[0], [("totals", '"x"', 0, 1, "1")], first=True)
    for stage in NAMES:
        fill(database, stage)
    found = stored_stages(database, SHOP)
    assert found.keys() == {OLD, NEW, RESET}
    assert (found[NEW]["conveyor_written"], found[NEW]["conveyor_outputs"]) == (1, 1)
    assert found[OLD]["conveyor_state"] == found[NEW]["conveyor_state"] + 1 > 1

    stored_stages(database, SHOP, {OLD, NEW})
    assert stored_stages(database, SHOP).keys() == {RESET}
    assert [total(database, stage) for stage in NAMES] == [None, None, 3, 3]
    assert target.totals == {"tea": 1}
    with database.transaction() as transaction:
        assert DatabaseName(database).within(transaction) == name


@pytest.mark.parametrize("kind", [FileDatabase, ObjectDatabase])
def test_files_and_objects_stay(tmp_path, kind):
    database = kind(tmp_path)
    for stage in NAMES:
        with database.transaction() as transaction:
            transaction.connection.write({"stage": stage}, "rows.jsonl")
            transaction.record(stage, Changes([], [], [Run(1, 5)]))
    rows = {path: path.read_text() for path in tmp_path.glob("rows*")}
    stored_stages(database, SHOP, {OLD})
    assert stored_stages(database, SHOP).keys() == {NEW, RESET}
    assert rows
    assert {path: path.read_text() for path in tmp_path.glob("rows*")} == rows
    database.close()


def test_a_delta_table_says_that_it_cannot_be_purged(tmp_path):
    from conveyor_sdk.databases import DeltaDatabase

    with pytest.raises(PurgeUnsupportedError, match="DeltaDestination cannot be purged"):
        stored_stages(DeltaDatabase(tmp_path), SHOP)
