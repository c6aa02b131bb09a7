"""Which edits of a query keep its state, and how that state is described."""

import json

import pytest

from conveyor_sql.description import describe, misfit, signature
from conveyor_sql.planning.planner import plan_query

SUMS = (
    "SELECT shop, time_bucket(INTERVAL 10 MINUTE, seen) AS slot, sum(cents) AS total "
    "FROM input WHERE cents > 0 GROUP BY ALL"
)
MEDIANS = "SELECT date_trunc('day', seen) AS day, median(cents) FROM input GROUP BY ALL"
RUNNING = "SELECT date_trunc('year', born) AS year, sum(cents) FROM input GROUP BY ALL"
SESSIONS = (
    "SELECT u, window_start, sum(n) FROM sessions(input, seen, INTERVAL '5m', u) GROUP BY ALL"
)
SLIDING = SESSIONS.replace("sessions", "sliding").replace(", u)", ", INTERVAL '1m')")
JOIN = "SELECT a.x FROM a LEFT JOIN b ON a.k = b.k AND b.t BETWEEN a.t AND a.t + INTERVAL '1 hour'"
NESTED = f"SELECT shop, max(total) FROM ({SUMS}) GROUP BY ALL"
CONVERTED = "SELECT sum(n) FROM (SELECT n * (SELECT 2 WHERE unit = 'EUR') AS n FROM input)"
SWAPPED = "SELECT k, sum(a) FROM (SELECT k, x AS a, y AS b FROM input) GROUP BY ALL"


def planned(query):
    return plan_query(query, event_times={"input": "seen"})


def signed(query, **options):
    return signature(planned(query), **options)


@pytest.mark.long
@pytest.mark.parametrize(
    ("query", "old", "new"),
    [
        (SUMS, "sum(cents)", "SUM( Cents ) -- in cents\n"),
        (SUMS, "sum(cents) AS total", "sum(cents) / 100 AS euros"),
        (SUMS, "AS slot", "AS start"),
        (SUMS, "GROUP BY ALL", "GROUP BY 1, 2 HAVING total > 5"),
        (SUMS, "cents > 0", "cents > 5 AND NOT test"),
        (MEDIANS, "median(cents)", "median(cents), mode(cents)"),
        (RUNNING, "sum(cents)", "sum(cents) AS cents"),
        (SESSIONS, "sum(n)", "SUM(n) + 1 AS more"),
        (SLIDING, "sum(n)", "SUM(n) + 1 AS more"),
        (JOIN, "LEFT JOIN", "\nleft outer join"),
        ("FROM input", "FROM input", SUMS),
    ],
)
def test_an_edit_that_keeps_the_state(query, old, new):
    assert old in query
    assert misfit(signed(query), signed(query.replace(old, new))) == ""


@pytest.mark.long
@pytest.mark.parametrize(
    ("query", "old", "new", "reason"),
    [
        (SUMS, "10 MINUTE", "5 MINUTE", "INTERVAL '5 minutes'"),
        (SUMS, "sum(", "max(", "aggregates"),
        (SUMS, "shop", "city", "keys"),
        (SUMS, SUMS, "FROM input", "would be none"),
        (MEDIANS, "cents", "tax", "lack tax"),
        (RUNNING, "sum(cents)", "sum(cents), count(*)", "aggregates"),
        (SESSIONS, "5m", "6m", "bounds"),
        (SESSIONS, "sum(n)", "sum(m)", "aggregates"),
        (SLIDING, "5m", "6m", "bounds"),
        (SLIDING, "sum(n)", "sum(m)", "aggregates"),
        (JOIN, "1 hour", "2 hours", "2:00:00"),
        (NESTED, "sum(cents)", "sum(cents) / 100", "steps before"),
        (CONVERTED, "EUR", "USD", "steps before"),
        ("SELECT count(doc.userid) FROM input", "userid", "userId", "aggregates"),
        (SWAPPED, "x AS a, y AS b", "x AS b, y AS a", "steps before"),
    ],
)
def test_an_edit_that_needs_a_reset(query, old, new, reason):
    assert reason in misfit(signed(query), signed(query.replace(old, new)))


def test_an_assumed_event_time_is_not_taken_for_a_declared_one():
    query = (
        "SELECT seen, count(*) FROM (FROM input QUALIFY rank() OVER (PARTITION BY seen::DATE) = 1) "
        "GROUP BY seen"
    )
    assumed = signature(plan_query(query))
    assert misfit(assumed, signature(plan_query(f"{query} -- edited"))) == ""
    assert "would be" in misfit(assumed, signed(query))
    assert misfit(signature(plan_query(SUMS)), signed(SUMS)) == ""


def test_another_time_zone_needs_a_reset():
    assert "time zone" in misfit(signed(MEDIANS), signed(MEDIANS, time_zone="Asia/Tokyo"))


@pytest.mark.long
def test_the_stored_form_has_nothing_that_duckdb_generates():
    arguments = {"references": [], "event_times": {"input": "seen"}, "time_zone": "UTC"}
    stored = {"query": SUMS, "arguments": arguments, "nodes": {"$window1": "partials"}}
    assert json.loads(signed(SUMS)) == stored
    earlier = json.dumps(stored | {"nodes": {"$window1": "rows"}})
    assert "another form" in misfit(earlier, signed(SUMS))
    assert "not that of a query" in misfit("aggregate by shop", signed(SUMS))


def test_each_step_is_described():
    window, running = describe(planned(NESTED))
    assert window.state.endswith("by time_bucket(INTERVAL '10 minutes', seen)")
    assert running.state == "one entry for each (shop), which never expires"
    assert "maxWindowBytes" in describe(planned(MEDIANS))[0].state
