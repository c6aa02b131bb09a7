"""PostgreSQL finds a key's entries without a scan, even without table statistics."""

from __future__ import annotations

import operator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from conveyor_sdk import Record
from conveyor_sdk.state import State, session, tumbling
from conveyor_sdk.state.backends.state_table import STATE

NOON = datetime(2020, 1, 1, 12, tzinfo=UTC)
KEYS = 40
READ = "SELECT " + " + ".join(
    f"pg_stat_get_xact_tuples_returned('{STATE}{index}'::regclass)"
    for index in ("", "_pkey", "_until")
)


def use(state: State, key: int) -> None:
    """Look for a key in each kind of state, and give it an entry."""
    state.values("lasting").add({key: 1})
    state.values(kept="1h").setdefault(key, 1)
    state.lists(kept="1h")[key].append(len(state.lists(kept="1h")[key]))
    state.maps()[key]["fields"] = len(state.maps()[key])
    for kind in (tumbling("1h"), session("1h", merge=operator.add)):
        state.window(kind, key=key, time=NOON).value = 1
    record = Record(1, type="ab"[key % 2], event_time=NOON)
    state.join("a", "b", within="1h").add(record, key=key)
    if key % 2:
        del state.maps()[key]


@pytest.mark.parametrize("target", ["postgresql"], indirect=True)
def test_a_call_reads_no_more_where_there_are_many_keys(target: Any) -> None:
    """The number of rows that a call reads does not grow with the number of keys."""

    def rows_read(keys: range, others: int = 0) -> int:
        with target.database.transaction() as transaction:
            state = State(transaction, "p/stage", NOON - timedelta(seconds=1))
            ((before,),) = transaction.execute(READ, ())
            for key in keys:
                use(state, key)
            state.values("others").add(dict.fromkeys(range(others), 1))
            state.leave()
            return transaction.execute(READ, ())[0][0] - before

    rows_read(range(KEYS), others=10_000)  # Plans are made while the table is small.
    assert rows_read(range(KEYS, 2 * KEYS)) < 10 * KEYS
