"""Each job as one DuckDB query, and the comparison of a variant's output with it.

As a script, this is the variant `duckdb`: `python results.py JOB` prints the query's seconds.
"""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path

import duckdb

FLIGHTS = """read_json('{input}/flights.jsonl', format = 'newline_delimited', columns = {{
    carrier: 'VARCHAR', flight: 'BIGINT', origin: 'VARCHAR', dest: 'VARCHAR',
    dep_delay: 'BIGINT', time_hour: 'TIMESTAMP'}})"""
WEATHER = """read_json('{input}/weather.jsonl', format = 'newline_delimited', columns = {{
    origin: 'VARCHAR', temp: 'DOUBLE', wind_speed: 'DOUBLE', visib: 'DOUBLE',
    time_hour: 'TIMESTAMP'}})"""
QUERIES = {
    "hourly": f"""
        SELECT origin, date_trunc('hour', time_hour) AS window_start, count(*) AS flights,
            sum(dep_delay)::BIGINT AS minutes, max(dep_delay) AS worst
        FROM {FLIGHTS} WHERE dep_delay IS NOT NULL GROUP BY ALL""",
    "copy": f"FROM {FLIGHTS} WHERE dep_delay IS NOT NULL",
    "join": f"FROM {FLIGHTS} AS f JOIN {WEATHER} AS w USING (origin, time_hour)",
    "load": "FROM read_csv('{input}/flights.csv', types = {{time_hour: 'TIMESTAMP'}})",
    "stream": """SELECT * REPLACE (time_hour::TIMESTAMP AS time_hour)
        FROM read_json('{input}/without-nulls.jsonl')""",
}
QUERIES["files"] = QUERIES["files-tenth"] = QUERIES["copy"]
SUFFIXES = {"hourly": "jsonl"} | dict.fromkeys(("copy", "join", "files", "files-tenth"), "parquet")


class WrongResultError(Exception):
    """A variant's output differs from DuckDB's."""


def connect() -> duckdb.DuckDBPyConnection:
    """Return an in-memory database that downloads no extensions."""
    database = duckdb.connect(config={"autoinstall_known_extensions": False})
    database.execute("SET TimeZone = 'UTC'; SET enable_progress_bar = false")
    return database


class Expected:
    """The rows that a job must produce from the files in `inputs`."""

    def __init__(self, job: str, inputs: Path) -> None:
        self._job = job
        self._database = connect()
        self._database.execute(f"CREATE TABLE expected AS {self._query(inputs)}")
        described = self._database.execute("DESCRIBE expected").fetchall()
        self._types = {name: kind for name, kind, *_ in described}
        self.rows = self._count("FROM expected")

    def check(self, output: Path) -> None:
        """Compare the committed files in a directory with the expected rows, as multisets.

        Raises:
            WrongResultError: A row is missing, duplicated or different.
        """
        files = [
            str(path)
            for path in output.rglob("*")
            if path.is_file()
            and not any(part.startswith((".", "_")) for part in path.relative_to(output).parts)
        ]
        if not files:
            raise WrongResultError(f"no output in {output}")
        reader = self._reader(sorted(files))
        columns = ", ".join(f'"{name}"::{kind} AS "{name}"' for name, kind in self._types.items())
        self._database.execute(f"CREATE OR REPLACE TABLE actual AS SELECT {columns} FROM {reader}")
        missing, surplus = (
            "FROM expected EXCEPT ALL FROM actual",
            "FROM actual EXCEPT ALL FROM expected",
        )
        if self._count("FROM actual") != self.rows or self._count(missing):
            raise WrongResultError(
                f"of {self.rows:,} rows, {self._describe(missing, 'missing')}, "
                f"and {self._describe(surplus, 'unexpected')}"
            )

    def _query(self, inputs: Path) -> str:
        return QUERIES[self._job].format(input=inputs)

    def _reader(self, files: list[str]) -> str:
        return {
            "jsonl": f"read_json({files}, format = 'newline_delimited', columns = {self._types})",
            "parquet": f"read_parquet({files}, union_by_name = true)",
            "csv": f"read_csv({files}, header = 1, all_varchar = 1, allow_quoted_nulls = 0)",
        }[SUFFIXES.get(self._job, "csv")]

    def _count(self, query: str) -> int:
        return int(self._database.execute(f"SELECT count(*) FROM ({query})").fetchall()[0][0])

    def _describe(self, query: str, adjective: str) -> str:
        example = self._database.execute(f"FROM ({query}) LIMIT 1").fetchone()
        return f"{self._count(query):,} are {adjective}" + (
            f", such as {example}" if example else ""
        )


if __name__ == "__main__":
    job, duck = sys.argv[1], connect()
    query = QUERIES[job].format(input=os.environ["JOB_INPUT"])
    began = time.monotonic()
    duck.execute(f"COPY ({query}) TO '{os.environ['JOB_OUTPUT']}/rows.{SUFFIXES[job]}'")
    print(time.monotonic() - began)
