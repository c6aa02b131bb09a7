"""Change data capture: the positions and records of the sources, and the copies of the sinks.

A server's log cannot be recorded in a small file. A test therefore repeats the same transactions on
a new server. MariaDB then assigns the same GTIDs. PostgreSQL assigns other LSNs and OIDs, which the
test substitutes in the recorded positions and versions, without decoding them.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from conveyor_connectors.testing.background import wait_until
from harness.recorded import databases, sinks
from harness.recorded.databases import Database
from harness.recorded.places import Place, Servers, as_fact, as_record, as_text, recorded

TABLES = (
    "CREATE TABLE orders (id INT PRIMARY KEY, note VARCHAR(20), price DECIMAL(9, 2), day DATE)",
    "CREATE TABLE shops (name VARCHAR(9), floor INT, PRIMARY KEY (name, floor))",
    "INSERT INTO orders VALUES "
    + ", ".join(f"({n}0, 'new', {n}.50, '2026-01-0{n}')" for n in "12345"),
    "INSERT INTO shops VALUES ('Käse', 1), ('north', 2)",
)
CHANGES = (
    *("BEGIN", "UPDATE orders SET note = 'paid' WHERE id = 10"),
    *("DELETE FROM orders WHERE id = 20", "COMMIT"),
    *("BEGIN", "INSERT INTO orders VALUES (15, NULL, NULL, NULL)"),
    *("UPDATE orders SET id = 25 WHERE id = 30", "UPDATE orders SET note = 'sent' WHERE id = 10"),
    "COMMIT",
)
"""They affect only keys up to the position `snapshot`, so the rest of the snapshot is the same."""
SNAPSHOT, RECORDS = 7, 13
POSITIONS = {"snapshot": 3, "stream": 10}
"""The number of records before each position: within a table, and within a transaction."""
COPIES = (*databases.KINDS, "delta")


def prepare(place: Place, kind: str) -> Database:
    """Create the tables on a server for change capture, and any recorded slot."""
    if kind == "mysql":
        database = place.use(databases.on_mysql(place.server("binlog")[0], "shop"))
        database.sql("SET GLOBAL server_id = 1", "RESET MASTER")
    else:
        database = place.use(databases.on_postgresql(place.server("logical"), "shop"))
        drop = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots"
        place.use(ExitStack()).callback(_when_released, database, drop)
    database.sql(*TABLES)
    if "slot" in place.facts:
        database.sql(
            f"CREATE PUBLICATION {place.facts['publication']} FOR TABLE orders, shops"
            " WITH (publish_via_partition_root = true)",
            f"SELECT pg_create_logical_replication_slot('{place.facts['slot']}', 'pgoutput')",
        )
    return database


def _when_released(database: Database, query: str) -> list[tuple[Any, ...]]:
    wait_until(
        lambda: not database.sql("SELECT 1 FROM pg_replication_slots WHERE active"),
        "the slot to be released",
        120,
    )
    return database.sql(query)


def start(place: Place, database: Database) -> Any:
    """Start the source."""
    config = {**database.config, "tables": ["orders", "shops"], "batchSize": 2}
    return place.start(f"{database.kind}-cdc.source", config)


def server_ids(database: Database) -> dict[str, list[str]]:
    """Return what PostgreSQL has chosen, as it appears in a position and in a version."""
    if database.kind == "mysql":
        return {"position": [], "version": []}
    begins = _when_released(
        database,
        "SELECT data FROM pg_replication_slots, pg_publication, pg_logical_slot_peek_binary_changes"
        "(slot_name, NULL, NULL, 'proto_version', '1', 'publication_names', pubname)"
        " WHERE get_byte(data, 0) = ascii('B')",
    )
    commits = [data[1:9] for (data,) in begins]
    (numbers,) = database.sql(
        "SELECT int8send(system_identifier), pg_lsn_send(confirmed_flush_lsn),"
        " oidsend('orders'::regclass), oidsend('shops'::regclass),"
        " (SELECT oidsend(max(oid)) FROM pg_publication_rel)"
        " FROM pg_control_system(), pg_replication_slots"
    )
    return {
        "position": [one.decode("latin-1") for one in (*numbers, *commits)],
        "version": [one.hex() for one in commits],
    }


def copy(place: Place, kind: str) -> tuple[Any, Callable[[], list[tuple[Any, ...]]]]:
    """Start a sink of changes. Also return a function that reads the ID and note of each order."""
    if kind == "delta":
        path = place.directory / "out"
        stage = place.start("delta.sink", {"path": path, "mode": "changes"})
        return stage, lambda: sorted(
            (o["id"], o["note"]) for o in sinks.delta_rows(path / "orders")
        )
    database = place.database(kind)
    stage = place.start(f"{kind}.sink", {**database.config, "mode": "changes"})
    return stage, lambda: database.sql("SELECT id, note FROM orders ORDER BY id")


def record(recording: Path, server: Servers) -> None:
    """Capture both servers, and apply the changes up to the position `stream` to copies."""
    captured = {kind: _capture(recording, server, kind) for kind in ("postgres", "mysql")}
    for kind in COPIES:
        with recorded(recording, f"copy-{kind}", server) as place:
            changes = place.facts["records"] = captured["mysql" if kind == "mysql" else "postgres"]
            stage, _ = copy(place, kind)
            applied = changes[: POSITIONS["stream"]]
            assert not stage.write(map(as_record, applied)).dead_letters


def _capture(recording: Path, server: Servers, kind: str) -> list[dict[str, Any]]:
    with recorded(recording, f"capture-{kind}", server) as place:
        database = prepare(place, kind)
        stage = start(place, database)
        reader = stage.open()
        reader.read(SNAPSHOT)
        database.sql(*CHANGES)
        records = [as_fact(one) for one in reader.read(RECORDS).records]
        place.facts.update(records=records, origin=place.origin(stage, database.config))
        stage.stop()
        place.facts["ids"] = server_ids(database)
        place.facts["positions"] = {
            name: as_text(next(step.positions for step in reader.steps if step.rows == rows))
            for name, rows in POSITIONS.items()
        }
        if kind == "postgres":
            query = "SELECT slot_name, pubname FROM pg_replication_slots, pg_publication"
            ((place.facts["slot"], place.facts["publication"]),) = database.sql(query)
    return records
