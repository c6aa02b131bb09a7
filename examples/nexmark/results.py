"""A sink that writes the results of all queries to one SQLite table.

NEXMARK_RESULTS names the file (default `results.sqlite`).
"""

import json
import os
import sqlite3

from conveyor_sdk import Context, run, sink
from conveyor_sdk.destinations import SqliteDatabase


@sink(destination=SqliteDatabase(os.environ.get("NEXMARK_RESULTS", "results.sqlite")))
def results(answers: list[dict], ctx: Context, db: sqlite3.Connection) -> None:
    """Insert one row per result, with the name of its pipeline."""
    db.execute("CREATE TABLE IF NOT EXISTS results (query TEXT, answer TEXT)")
    query = ctx.pipeline.rpartition("/")[2]  # Strip the namespace.
    rows = [(query, json.dumps(answer)) for answer in answers]
    db.executemany("INSERT INTO results VALUES (?, ?)", rows)


if __name__ == "__main__":
    run()
