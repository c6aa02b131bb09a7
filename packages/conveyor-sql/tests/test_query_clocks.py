"""No later row falls below a window's bound, across daylight saving time and the ends of months."""

import duckdb
import pytest

from conveyor_sql.planning.planner import plan_query

CHANGES = [
    ("Europe/Berlin", "2026-10-25"),
    *(
        pytest.param(*change, marks=pytest.mark.long)
        for change in [
            ("UTC", "2026-01-30"),
            ("Europe/Berlin", "2026-03-29"),
            ("America/Havana", "2026-11-01"),
            ("America/Santiago", "2026-04-05"),
            ("America/Santiago", "2026-09-06"),
            ("America/St_Johns", "2009-11-01"),
            ("Australia/Lord_Howe", "2026-04-05"),
            ("Australia/Lord_Howe", "2026-10-04"),
            ("Pacific/Chatham", "2026-04-05"),
            ("Antarctica/Troll", "2026-10-25"),
        ]
    ),
]
WINDOWS = [
    "seen::DATE",
    "seen::TIMESTAMP",
    "seen::TIMESTAMP::TIMESTAMPTZ",
    "(seen AT TIME ZONE 'UTC') AT TIME ZONE '{zone}'",
    "date_trunc('minute', seen)",
    "date_trunc('hour', seen)",
    "date_trunc('day', seen)",
    "date_trunc('month', seen)",
    "date_trunc('hour', seen AT TIME ZONE '{zone}')",
    "time_bucket(INTERVAL 1 DAY, seen)",
    "time_bucket(INTERVAL 20 MINUTE, seen, '{zone}')",
    "time_bucket('1 day', seen, '{zone}')",
    "time_bucket(INTERVAL 1 MONTH, seen, '{zone}')",
    "time_bucket(INTERVAL 1 DAY, seen, INTERVAL '150 minutes')",
    "time_bucket(INTERVAL 20 MINUTE, seen, INTERVAL 1 DAY)",
    "time_bucket(INTERVAL 1 HOUR, seen, INTERVAL '-1 month')",
    "time_bucket(INTERVAL 1 DAY, seen, TIMESTAMPTZ '2000-01-01 02:30')",
    "time_bucket(INTERVAL 1 MONTH, seen, TIMESTAMPTZ '2000-01-31 02:30')",
    "(seen - INTERVAL 6 HOUR)::DATE + 1",
    "seen + INTERVAL 1 DAY",
    "seen + INTERVAL 1 MONTH",
    "epoch_ms(seen) // 60000 * 60000",
    "to_timestamp(floor(epoch(seen) / 600) * 600)",
]


@pytest.mark.long
@pytest.mark.parametrize(("zone", "day"), CHANGES)
def test_a_bound_is_safe_and_advances(zone, day):
    database = duckdb.connect()
    database.execute(
        f"SET TimeZone = '{zone}'; CREATE TABLE times AS "
        f"SELECT TIMESTAMPTZ '{day}' + to_minutes(10 * i) AS t FROM range(-300, 300) r(i)"
    )
    wrong = []
    for window in WINDOWS:
        query = f"SELECT DISTINCT {window.format(zone=zone)} FROM input"
        [time] = plan_query(query, event_times={"input": "seen"}, time_zone=zone).nodes[-1].windows
        [verdict] = database.execute(
            "SELECT bool_and(bound <= lowest), max(bound) >= min(lowest) FROM (SELECT "
            f"{time.bound} AS bound, min({time.value}) OVER (ORDER BY t DESC) AS lowest FROM times)"
        ).fetchall()
        wrong += [] if all(verdict) else [window]
    assert wrong == []
