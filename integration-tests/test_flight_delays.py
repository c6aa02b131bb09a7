"""The flight delays example matches a direct query over the files, despite process kills."""

from __future__ import annotations

import asyncio
import csv
import os
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
import pytest
from harness.deployment import deployed
from harness.servers.postgresql import postgresql_program
from harness.servers.process import server_directory

from conveyor_cli.processes import wait_until

pytestmark = [pytest.mark.asyncio, pytest.mark.long]

EXAMPLE = Path(__file__).parents[1] / "examples" / "flights"
MONTHS = int(os.environ.get("FLIGHTS_MONTHS", "12"))
SERVICES = {
    "flights": "flights_source.py",
    "drop-cancelled": "drop_cancelled.py",
    "weather": "delays/weather.py",
    "hours": "delays/hours.py",
    "delays": "delays/delays.py",
}
VICTIMS = (
    (0.0, ("leader", "weather", "weather-sidecar")),
    (0.01, ("store",)),
    (0.02, ("hours", "drop-cancelled")),
    (0.03, ("flights", "flights-sidecar", "delays-sidecar")),
    (0.2, ("hours", "hours-sidecar")),
    (0.4, ("store", "delays")),
)
"""The processes to kill together, once the given share of hours has been written.

`store` is the PostgreSQL server. With SQLite, killing the writing process has that role.
"""
QUERY = """
SELECT f.origin, f.time_hour, count(*), sum(CAST(dep_delay AS INT)), max(CAST(dep_delay AS INT)),
       nullif(temp, 'NA') + 0.0, nullif(wind_speed, 'NA') + 0.0, nullif(visib, 'NA') + 0.0
FROM flights f LEFT JOIN weather USING (origin, time_hour)
WHERE dep_time <> 'NA' AND CAST(f.month AS INT) <= ?
GROUP BY f.origin, f.time_hour ORDER BY f.origin, f.time_hour
"""


def expected(data: Path) -> list[tuple[object, ...]]:
    """Compute the expected rows from the CSV files with SQLite."""
    files = sqlite3.connect(":memory:")
    for name in ("flights", "weather"):
        with (data / f"{name}.csv").open(newline="") as file:
            rows = csv.reader(file)
            columns = next(rows)
            files.execute(f"CREATE TABLE {name} ({', '.join(columns)})")
            places = ", ".join("?" * len(columns))
            files.executemany(f"INSERT INTO {name} VALUES ({places})", rows)
    files.execute("CREATE INDEX reports ON weather (origin, time_hour)")
    return files.execute(QUERY, [MONTHS]).fetchall()


def store(*arguments: object, without: str = "") -> str:
    """Run the example's `store.py`, optionally hiding a package; return its output."""
    hidden = f"sys.modules[{without!r}] = None; " if without else ""
    code = f"import sys; {hidden}import store; sys.exit(store.main(sys.argv[1:]))"
    command = [sys.executable, "-B", "-c", code, *map(str, arguments)]
    return subprocess.check_output(command, cwd=EXAMPLE / "delays", text=True).strip()


@pytest.fixture
def directory() -> Iterator[Path]:
    """A directory that a server can use, also if the test runs as root."""
    with server_directory("delays") as path:
        yield path


@pytest.fixture(params=["postgresql", "sqlite"])
def database(
    request: pytest.FixtureRequest, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[str]:
    """What the example uses with and without PostgreSQL."""
    without = "psycopg" if request.param == "sqlite" else ""
    if not without:
        monkeypatch.setenv("PATH", str(postgresql_program("pg_ctl").parent), prepend=os.pathsep)
    where = store("start", directory, without=without)
    try:
        assert where.startswith("postgresql:") == (request.param == "postgresql")
        yield where
    finally:
        store("stop", directory, without=without)


def asked(database: str, query: str) -> list[Any]:
    """Return the rows of a query."""
    is_server = database.startswith("postgresql:")
    connection = psycopg.connect(database) if is_server else sqlite3.connect(database, timeout=60)
    with closing(connection):
        return connection.execute(query).fetchall()


async def crash_server(directory: Path) -> None:
    """Abort the PostgreSQL server in a directory, and start it again with crash recovery."""
    pid_file = directory / "postgresql" / "postmaster.pid"
    os.kill(int(pid_file.read_text().split()[0]), signal.SIGQUIT)
    await wait_until(lambda: not pid_file.exists(), "the server to exit", timeout_seconds=60)
    await asyncio.to_thread(store, "start", directory)


@pytest.mark.timeout(1_200)
async def test_the_table_equals_one_query_over_the_files(
    tmp_path: Path, directory: Path, database: str
) -> None:
    """Processes are killed while flights are counted and while the last windows are emitted."""
    data = tmp_path / "data"
    subprocess.run([sys.executable, str(EXAMPLE / "dataset.py"), str(data)], check=True)
    wanted = expected(data)
    environment = {
        "FLIGHTS_DATA": str(data),
        "FLIGHTS_MONTHS": str(MONTHS),
        "DELAYS_DATABASE": database,
        "HEARTBEAT_INTERVAL_SECS": "1",
    }

    def written() -> int:
        try:
            return int(asked(database, "SELECT count(*) FROM delays")[0][0])
        except (sqlite3.OperationalError, psycopg.errors.UndefinedTable):  # there is none yet
            return 0

    async with deployed(tmp_path, environment=environment) as running:
        processes = running.cluster.processes
        for name, script in SERVICES.items():
            running.cluster.add_service(name, [sys.executable, str(EXAMPLE / script)])
        running.cluster.start()
        await running.wait_for_services(len(SERVICES) + 1)  # hours.py has two
        await running.apply((EXAMPLE / "delays" / "pipeline.yaml").read_text())
        hours = 0
        for share, names in VICTIMS:
            due = max(share * len(wanted), hours + 1)
            await wait_until(lambda due=due: written() >= due, f"{due} hours", timeout_seconds=400)
            killed = [
                await running.leader() if name == "leader" else processes[name]
                for name in names
                if name != "store"
            ]
            for process in killed:
                process.kill()
            if "store" in names and database.startswith("postgresql:"):
                await crash_server(directory)
            hours = written()
            print(f"killed {', '.join(names)} at {hours} of {len(wanted)} hours")
            assert hours < len(wanted), "the kill came after the end"
            for process in killed:
                process.start()
        await running.wait_for_phase("delays", "Completed", timeout_seconds=400)
    assert sorted(asked(database, "SELECT * FROM delays"), key=lambda row: row[:2]) == wanted
