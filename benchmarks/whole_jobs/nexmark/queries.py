"""The Nexmark queries in DuckDB SQL. One text runs in the stage and computes the expected rows.

A query of the bids alone calls them `input`. `docs/performance.md` lists the deviations from the
official queries.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from whole_jobs.nexmark.events import COLUMNS

QUERIES = {
    "q0": "SELECT auction, bidder, price, date_time, extra FROM input",
    "q1": "SELECT auction, bidder, 0.908 * price AS price, date_time, extra FROM input",
    "q2": "SELECT auction, price FROM input WHERE auction % 123 = 0",
    "q3": """
        SELECT p.name, p.city, p.state, a.id
        FROM auction a JOIN person p ON a.seller = p.id AND a.date_time
            BETWEEN p.date_time - INTERVAL '10 seconds' AND p.date_time + INTERVAL '10 seconds'
        WHERE a.category = 10 AND p.state IN ('OR', 'ID', 'CA')""",
    "q4": """
        WITH sold AS (
            SELECT a.id, a.category, time_bucket(INTERVAL '10 seconds', a.date_time) AS opened,
                max(b.price) AS price
            FROM auction a JOIN bid b ON a.id = b.auction
                AND b.date_time BETWEEN a.date_time AND a.date_time + INTERVAL '1 second'
            WHERE b.date_time <= a.expires GROUP BY ALL)
        SELECT category, floor(avg(price))::BIGINT AS price FROM sold GROUP BY category""",
    "q5": """
        WITH counts AS (
            SELECT auction, window_start, count(*) AS num
            FROM sliding(input, date_time, INTERVAL '10 seconds', INTERVAL '2 seconds')
            GROUP BY ALL),
        most AS (SELECT window_start, max(num) AS num FROM counts GROUP BY ALL)
        SELECT c.auction, c.num
        FROM counts c JOIN most m ON c.window_start = m.window_start AND c.num >= m.num""",
    "q7": """
        WITH highest AS (
            SELECT time_bucket(INTERVAL '10 seconds', date_time) AS slot, max(price) AS price
            FROM input GROUP BY ALL)
        SELECT b.auction, b.price, b.bidder, b.date_time, b.extra
        FROM input b JOIN highest h
            ON time_bucket(INTERVAL '10 seconds', b.date_time) = h.slot AND b.price = h.price""",
    "q8": """
        WITH joined AS (
            SELECT id, name, time_bucket(INTERVAL '10 seconds', date_time) AS slot
            FROM person GROUP BY ALL),
        selling AS (
            SELECT seller, time_bucket(INTERVAL '10 seconds', date_time) AS slot
            FROM auction GROUP BY ALL)
        SELECT p.id, p.name, p.slot
        FROM joined p JOIN selling a ON p.id = a.seller AND p.slot = a.slot""",
    "q10": """
        SELECT auction, bidder, price, date_time, extra,
            strftime(date_time, '%Y-%m-%d') AS dt, strftime(date_time, '%H:%M') AS hm
        FROM input""",
    "q11": """
        SELECT bidder, count(*) AS bids, window_start, window_end
        FROM sessions(input, date_time, INTERVAL '10 seconds', bidder) GROUP BY ALL""",
    "q14": """
        SELECT auction, bidder, 0.908 * price AS price,
            CASE WHEN hour(date_time) BETWEEN 8 AND 18 THEN 'dayTime'
                WHEN hour(date_time) NOT BETWEEN 7 AND 19 THEN 'nightTime'
                ELSE 'otherTime' END AS time_of_day,
            date_time, extra, length(extra) - length(replace(extra, 'c', '')) AS c_count
        FROM input WHERE 0.908 * price > 1000000 AND 0.908 * price < 50000000""",
    "q21": """
        SELECT auction, bidder, price, channel,
            CASE lower(channel) WHEN 'apple' THEN '0' WHEN 'google' THEN '1'
                WHEN 'facebook' THEN '2' WHEN 'baidu' THEN '3'
                ELSE regexp_extract(url, '(&|^)channel_id=([^&]*)', 2) END AS channel_id
        FROM input
        WHERE regexp_matches(url, '(&|^)channel_id=([^&]*)')
            OR lower(channel) IN ('apple', 'google', 'facebook', 'baidu')""",
    "q22": """
        SELECT auction, bidder, price, channel, split_part(url, '/', 4) AS dir1,
            split_part(url, '/', 5) AS dir2, split_part(url, '/', 6) AS dir3
        FROM input""",
}
JOINED = {"q3": ("auction", "person"), "q4": ("auction", "bid"), "q8": ("auction", "person")}
STATEFUL = (*JOINED, "q5", "q7", "q11")
FORMATS = dict.fromkeys(QUERIES, "parquet") | {"q4": "jsonl", "q10": "csv"}
"""The format of each output. Flink cannot write the updates of q4 as Parquet."""


def streams(job: str) -> dict[str, dict[str, str]]:
    """Return the streams that a query reads, with the types of the columns that it names."""
    words = set(re.findall(r"\w+", QUERIES[job]))
    return {
        stream: {name: kind for name, kind in COLUMNS[stream].items() if name in words}
        for stream in JOINED.get(job, ("bid",))
    }


def views(job: str, inputs: Path) -> str:
    """Return the statements that define a query's tables in plain DuckDB."""
    types = {"integer": "BIGINT", "text": "VARCHAR", "time": "TIMESTAMPTZ"}
    statements = []
    for stream, columns in streams(job).items():
        typed = {name: types[kind] for name, kind in columns.items()}
        rows = f"read_ndjson('{inputs / stream}/*.jsonl', columns = {typed})"
        statements.append(f"CREATE VIEW {stream if job in JOINED else 'input'} AS FROM {rows};")
    return "".join(statements)


def manifest(job: str, inputs: str, output: str) -> dict[str, Any]:
    """Return a query's pipeline: a source for each stream, one SQL stage, and a sink."""
    stages = []
    for stream, columns in streams(job).items():
        source = {"path": f"{inputs}/{stream}", "columns": list(columns), "types": columns}
        source |= {"eventTime": "date_time"} if job in STATEFUL else {}
        stages.append({"id": stream, "source": "connector/files", "config": source})
    sink = {"path": output, "format": FORMATS[job]}
    partitions = {"partitionBy": ["dt", "hm"]} if job == "q10" else {}
    stages.append({"id": "query", "transform": "connector/sql", "config": {"query": QUERIES[job]}})
    stages.append({"id": "results", "sink": "connector/files", "config": sink | partitions})
    edges = [{"from": stream, "to": "query"} for stream in streams(job)]
    edges.append({"from": "query", "to": "results"})
    return {
        "apiVersion": "conveyor/v1",
        "kind": "Pipeline",
        "metadata": {"name": "job"},
        "spec": {"delivery": "exactly-once", "stages": stages, "edges": edges},
    }
