"""Change capture resumes at a release's positions, and its copies accept the later changes."""

from __future__ import annotations

import json

import pytest
from harness.recorded import changes
from harness.recorded.changes import COPIES, POSITIONS, RECORDS
from harness.recorded.places import as_fact, as_positions, as_record, translated
from harness.recorded.selection import scenarios
from harness.servers.mysql import mysql_process
from harness.servers.postgresql import LOGICAL, shared_postgresql

from conveyor_connectors.testing import Waiting


@pytest.fixture(scope="module")
def logical():
    with shared_postgresql(**LOGICAL) as uri:
        yield uri


@pytest.fixture(scope="module")
def binlog():
    with mysql_process(binlog=True) as server:
        yield server


def comparable(record):
    """Keep only whether there is a transaction ID, which the server chooses."""
    has_id = "conveyor-transaction" in record["headers"]
    return record | {"headers": record["headers"] | {"conveyor-transaction": has_id}}


@scenarios("changes", ["capture-postgres", "capture-mysql"])
@pytest.mark.parametrize("phase", POSITIONS)
def test_capture_resumes_with_the_same_records_and_versions(name, place, phase):
    facts, database = place.facts, changes.prepare(place, name.removeprefix("capture-"))
    database.sql(*changes.CHANGES)
    old, new = facts["ids"], changes.server_ids(database)
    position = translated(facts["positions"][phase], old["position"], new["position"])
    rest = json.dumps(facts["records"][POSITIONS[phase] :])
    expected = json.loads(translated(rest, old["version"], new["version"]))

    stage = changes.start(place, database)
    assert place.origin(stage, database.config) == facts["origin"]
    result = stage.open(as_positions(position), committed={}).read(RECORDS - POSITIONS[phase])
    assert [comparable(as_fact(one)) for one in result.records] == list(map(comparable, expected))


@scenarios("changes", [f"copy-{kind}" for kind in COPIES])
def test_a_copy_ignores_older_changes_and_applies_later_ones(name, place):
    stage, orders = changes.copy(place, name.removeprefix("copy-"))
    records = [as_record(one) for one in place.facts["records"]]
    assert not stage.write(records[:1], first=100).dead_letters  # Order 10 before it was paid.
    if name != "copy-duckdb":  # The running stage locks the file.
        assert orders() == [(10, "paid"), (15, None), (30, "new"), (40, "new"), (50, "new")]
    assert not stage.write(records[POSITIONS["stream"] :], first=200).dead_letters
    stage.stop()
    assert orders() == [(10, "sent"), (15, None), (25, "new"), (40, "new"), (50, "new")]


@scenarios("changes", [f"copy-{kind}" for kind in COPIES if kind != "delta"])
def test_a_copy_knows_its_deletes_and_its_source_table(name, place):
    """Both are stored in the table `conveyor_copies`."""
    stage, _ = changes.copy(place, name.removeprefix("copy-"))
    deleted = place.facts["records"][1]
    redriven = as_record(deleted, {"conveyor-redriven": "true"})
    (letter,) = stage.write([redriven], first=100).dead_letters
    assert "may have been deleted" in letter.reason

    source = json.loads(deleted["headers"]["conveyor-source"]) | {"schema": "other"}
    headers = {"conveyor-source": json.dumps(source), "conveyor-table": "other.orders"}
    with pytest.raises(Waiting, match="would share the table"):
        stage.write([as_record(deleted, headers)], first=200)
