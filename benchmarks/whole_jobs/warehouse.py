"""The PostgreSQL server of the job `load`."""

from __future__ import annotations

import contextlib
import importlib
import sys
from collections.abc import Iterator
from pathlib import Path

import psycopg

from whole_jobs.environments import UnavailableError
from whole_jobs.inputs import ROOT, STRINGS


@contextlib.contextmanager
def warehouse(flights: Path, output: Path) -> Iterator[str]:
    """Yield the URI of a new server with an empty table, and export the table to `output` after."""
    if (tests := str(ROOT / "integration-tests")) not in sys.path:
        sys.path.append(tests)
    servers = importlib.import_module("harness.servers.postgresql")
    try:
        servers.postgresql_program()
    except importlib.import_module("harness.servers.programs").ServerUnavailableError as error:
        raise UnavailableError(str(error)) from error
    with flights.open() as file:
        names = file.readline().strip().split(",")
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
