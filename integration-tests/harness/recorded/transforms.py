"""The state of SQL stages and table operators, with windows, sessions and joins that are open.

The release processes `PROCESSED` sales in two calls, of which only the first is committed.
The stages get no watermark, so every window stays open until the end of the input.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from operator import or_
from pathlib import Path
from typing import Any

from conveyor_connectors import Connector, ConnectorType, Stage
from conveyor_connectors.testing import Result
from conveyor_sdk import Record, Transform, tables
from conveyor_sdk.destinations import SqliteDatabase
from conveyor_sdk.state import session, sliding, tumbling
from harness.recorded.places import Place, Servers, recorded

COMMITTED, PROCESSED = 7, 13
START = datetime(2026, 1, 1, tzinfo=UTC)
MINUTES = (*range(16), 40, 41)
"""The time of each sale. The gap ends a session."""
SALES = [
    {
        "id": n,
        "shop": ("north", "Käse")[n % 2],
        "cents": n * 37 % 100,
        "seen": START + timedelta(minutes=n),
    }
    for n in MINUTES
]
SHOPS = "shop,city\nnorth,Oslo\nKäse,Bern\n"

_SLOT = "time_bucket(INTERVAL '10 minutes', seen)"
_SESSIONS = "sessions(input, seen, INTERVAL '5 minutes', shop)"
QUERIES = {
    "sql-partials": f"""
        SELECT shop, minute({_SLOT}) AS slot, count(*) AS sales, sum(cents) AS total,
            avg(cents) AS mean, min(cents) AS least, arg_max(id, cents) AS best,
            count_if(cents > 50) AS large, bool_or(cents = 0) AS free
        FROM input GROUP BY shop, {_SLOT}""",
    "sql-rows": f"""
        SELECT id, cents FROM input
        QUALIFY row_number() OVER (PARTITION BY {_SLOT} ORDER BY cents DESC) <= 3""",
    "sql-sliding": """
        SELECT minute(window_start) AS slot, sum(cents) AS total
        FROM sliding(input, seen, INTERVAL '20 minutes', INTERVAL '10 minutes')
        GROUP BY window_start""",
    "sql-sessions": f"""
        SELECT shop, minute(window_start) AS slot, sum(cents) AS total
        FROM {_SESSIONS} GROUP BY shop, window_start""",
    "sql-session-rows": f"""
        SELECT shop, minute(window_start) AS slot, median(cents) AS middle
        FROM {_SESSIONS} GROUP BY shop, window_start""",
    "sql-join": """
        SELECT a.id, b.id AS later FROM input a LEFT JOIN input b ON a.shop = b.shop
        AND b.seen BETWEEN a.seen + INTERVAL '7 minutes' AND a.seen + INTERVAL '8 minutes'""",
    "sql-running": """
        SELECT city, count(*) AS sales, sum(cents) AS total
        FROM input JOIN shops USING (shop) GROUP BY city""",
}
QUERIES["sql-postgres"] = QUERIES["sql-partials"]
UPSERTS = {"table": "cities", "mode": "upsert", "key": "city"}

OPERATORS: dict[str, Callable[..., Transform]] = {
    "aggregate": lambda name, **more: tables.aggregate(
        name,
        window=tumbling("10m"),
        by="shop",
        sales=tables.count(),
        total=tables.total("cents"),
        mean=tables.mean("cents"),
        least=tables.minimum("cents"),
        most=tables.maximum("cents"),
        earliest=tables.first("id"),
        latest=tables.last("id"),
        prices=tables.distinct_count("cents"),
        bits=tables.combine("cents", or_),
        **more,
    ),
    "aggregate-sliding": lambda name, **more: tables.aggregate(
        name, window=sliding("20m", every="10m"), total=tables.total("cents"), **more
    ),
    "aggregate-sessions": lambda name, **more: tables.aggregate(
        name, window=session("5m"), by="shop", total=tables.total("cents"), **more
    ),
    "join": lambda name, **more: tables.join(
        name, left="order", right="payment", on="shop", within=("-6m", "0s"), how="left", **more
    ),
}
NAMES = (*QUERIES, *OPERATORS, "dedupe")


class Operator(Connector):
    """Runs a table operator of the SDK as a connector stage."""

    connector_type = ConnectorType("operator", "transform")
    name: str

    def build(self, stage: Stage) -> Transform:
        """Return the operator, with its state in the host's directory."""
        database = SqliteDatabase(Path(stage.state, "operator.sqlite"))
        stage.resources.callback(database.close)
        return OPERATORS[self.name](stage.service, database=database)


def records(first: int, stop: int | None = None) -> list[Record[Any]]:
    """Return some of the sales. In each shop, orders and payments alternate."""
    return [
        Record(sale, event_time=sale["seen"], type=("order", "payment")[sale["id"] // 2 % 2])
        for sale in SALES[first:stop]
    ]


def start(place: Place, name: str) -> Any:
    """Start the stage of a scenario."""
    if name in OPERATORS:
        return place.start(Operator, {"name": name})
    if name == "dedupe":
        return place.start("dedupe.transform", {"key": "shop", "within": "9m"})
    config: dict[str, Any] = {"query": QUERIES[name], "eventTime": "seen"}
    if name == "sql-postgres":
        place.keep_state_in_postgresql()
    if name == "sql-running":
        (place.directory / "shops.csv").write_text(SHOPS)
        config["tables"] = {"shops": place.directory / "shops.csv"}
    return place.start("sql.transform", config)


def upserts(result: Result) -> list[Record[Any]]:
    """Return the outputs of a running aggregate as records for a sink."""
    found = []
    for output in result.records:
        (part := Result()).add(output)
        found += [Record(row, key=row["city"], headers=dict(output.headers)) for row in part.rows]
    return found


def record(recording: Path, server: Servers) -> None:
    """Process the first sales, and keep the outputs of the committed ones."""
    for name in NAMES:
        with recorded(recording, name, server) as place:
            stage = start(place, name)
            first = stage.write(records(0, COMMITTED))
            second = stage.write(records(COMMITTED, PROCESSED), first=COMMITTED)
            assert not first.dead_letters + second.dead_letters, (name, first, second)
            place.facts["emitted"] = [plain(row) for row in first.rows]
            if name == "sql-running":
                sink = place.start("sqlite.sink", place.database("sqlite").config | UPSERTS, "sink")
                assert not sink.write(upserts(first) + upserts(second)).dead_letters
                place.facts["headers"] = dict(first.records[0].headers)


def plain(row: dict[str, Any]) -> dict[str, Any]:
    """Return a row with its times as minutes since the start."""
    times = {
        name: value if isinstance(value, datetime) else datetime.fromisoformat(value)
        for name, value in row.items()
        if value and name.startswith(("seen", "window_", "event_time"))
    }
    return row | {name: (time - START) // timedelta(minutes=1) for name, time in times.items()}
