"""Null join keys, windows of windows, a binary key and a failing window, on real processes."""

from __future__ import annotations

import json
import sqlite3
from contextlib import closing

import pytest
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import wait_until

pytestmark = pytest.mark.asyncio

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: shop}
spec:
  delivery: exactly-once
  stages:
    - {id: shop, source: shop}
    - {id: joined, transform: joined}
    - {id: hours, transform: hours}
    - {id: days, transform: days}
    - {id: shares, transform: shares}
    - {id: results, sink: results}
  edges:
    - {from: shop, to: joined}
    - {from: shop, to: hours}
    - {from: hours, to: days}
    - {from: hours, to: shares}
    - {from: joined, to: results}
    - {from: days, to: results}
    - {from: shares, to: results}
"""
OTHERS = "shop", "joined", "hours", "days", "results"
EXPECTED = [
    *[["day", day, 24, True] for day in (1, 2, 3)],
    ["pair", {"customer": "7"}, {"customer": "7"}],
    *[["share", hour, 100] for hour in range(72)],
]


COUNTING = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: shop}
spec:
  delivery: exactly-once
  stages:
    - {id: shop, source: shop}
    - {id: counted, transform: counted}
    - {id: results, sink: results}
"""


def table_at(path):
    """Create the sink's table, and return a function that reads it."""

    def query(statement):
        with closing(sqlite3.connect(path, timeout=30)) as db:
            return db.execute(statement).fetchall()

    query("CREATE TABLE results (row)")
    return lambda: sorted(json.loads(row) for (row,) in query("SELECT * FROM results"))


@pytest.mark.long
@pytest.mark.timeout(240)
@pytest.mark.parametrize("kills", [False, pytest.param(True, marks=pytest.mark.long)])
async def test_each_result_is_right_and_written_once(tmp_path, kills):
    """The failing window is a dead letter, and a redrive after the fix writes it."""
    fixed, path = tmp_path / "fixed", tmp_path / "results.sqlite"
    environment = {
        "FIXED": str(fixed),
        "RESULTS": str(path),
        "CONVEYOR_STATE": str(tmp_path),
        "HEARTBEAT_INTERVAL_SECS": "1",
    }

    written = table_at(path)
    async with deployed(tmp_path, routers=1, environment=environment) as running:
        running.cluster.add_service("others", app("window_services", *OTHERS))
        running.cluster.add_service("shares", app("window_services", "shares"))
        running.cluster.start()
        await running.wait_for_services(len(OTHERS) + 1)
        await running.apply(PIPELINE)
        for due, name in [(5, "shares-sidecar"), (20, "shares")] if kills else []:
            await wait_until(lambda due=due: len(written()) >= due, "rows", timeout_seconds=60)
            running.cluster.processes[name].kill()
            running.cluster.processes[name].start()
        await running.wait_for_phase("shop", "Completed", timeout_seconds=120)
        assert written() == [row for row in EXPECTED if row != ["share", 5, 100]]

        (group,) = json.loads(await running.conveyor("dlq", "ls", "shop", "-o", "json"))["groups"]
        assert group["stage"] == "shares"
        assert group["letters"] == 1 or kills  # a crash may duplicate any dead letter
        assert "the window of key 'tea' at 2020-01-01T05:00:00+00:00" in group["reason"]
        assert "100 // divisor" in await running.conveyor("dlq", "show", "shop", group["group"])

        fixed.touch()
        await running.conveyor("dlq", "redrive", "shop")
        assert written() == EXPECTED
        assert "no dead letters" in await running.conveyor("dlq", "ls", "shop")


@pytest.mark.long
@pytest.mark.timeout(240)
async def test_a_changed_kind_of_state_stops_the_stage_and_loses_nothing(tmp_path):
    """`why` gives the reason, and the former code continues the count."""
    kind, path = tmp_path / "kind", tmp_path / "results.sqlite"
    kind.touch()
    written = table_at(path)
    environment = {"KIND": str(kind), "RESULTS": str(path), "CONVEYOR_STATE": str(tmp_path)}

    def deploy(version):
        kind.write_text(version)
        running.cluster.processes["counted"].kill()
        running.cluster.processes["counted"].start()

    async with deployed(tmp_path, routers=1, environment=environment) as running:
        running.cluster.add_service("others", app("window_services", "shop", "results"))
        running.cluster.add_service("counted", app("window_services", "counted"))
        running.cluster.start()
        await running.wait_for_services(3)
        await running.apply(COUNTING)
        await wait_until(lambda: len(written()) == 3, "the orders", timeout_seconds=60)
        deploy("maps")
        said = await running.tells('state.maps("seen") would read as empty', "why", "shop")
        assert "conveyor reset shop --stage counted" in said
        deploy("values")
        await running.wait_for_phase("shop", "Completed", timeout_seconds=120)
        assert written() == [[count] for count in range(1, 76)]
