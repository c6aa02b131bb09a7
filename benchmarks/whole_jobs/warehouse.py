"""The PostgreSQL server of the jobs `load` and `stream`."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

import psycopg

from whole_jobs.environments import server_module
from whole_jobs.inputs import STRINGS


@contextlib.contextmanager
def warehouse(flights: Path, output: Path) -> Iterator[str]:
    """Yield the URI of a new server with an empty table, and export the table to `output` after."""
    servers = server_module("postgresql", "postgresql_program")
    with flights.open() as file:
        first = file.readline().strip()
    names = first.split(",") if flights.suffix == ".csv" else json.loads(first)
    types = {name: "text" if name in STRINGS else "bigint" for name in names}
    types["time_hour"] = "timestamptz"
    columns = ", ".join(f"{name} {kind}" for name, kind in types.items())
    with (
        servers.postgresql_server(timezone="UTC") as server,
        psycopg.connect(server.uri, autocommit=True) as connection,
    ):
        connection.execute(f"CREATE TABLE flights ({columns})")
        # dlt requires a password, which the server ignores.
        yield server.uri.replace("postgres@", "postgres:unused@")
        connection.execute("SET search_path = dlt, public")  # dlt creates its own table.
        export = "COPY flights TO STDOUT (FORMAT csv, HEADER)"
        with (output / "flights.csv").open("wb") as file, connection.cursor().copy(export) as rows:
            file.writelines(rows)
