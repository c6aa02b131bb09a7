"""The Nexmark queries in Flink SQL, all in one JVM, so that it stays warm.

Each line of standard input is a JSON object with the arguments of `execute`. The response is a line
with the seconds from the job's submission to its end.
"""

from __future__ import annotations

import json
import os
import sys

from flink_jobs import JSON, PARQUET, environment, timed
from pyflink.table import TableEnvironment

TYPES = {"integer": "BIGINT", "text": "STRING", "time": "TIMESTAMP_LTZ(3)"}
WATERMARK = "WATERMARK FOR date_time AS date_time - INTERVAL '4' SECOND"
FORMATS = {"q4": "'format' = 'debezium-json'", "q10": "'format' = 'csv'"}
WINDOWED = ("q5", "q7", "q8", "q11")
TEN_SECONDS = "TABLE(TUMBLE(TABLE {}, DESCRIPTOR(date_time), INTERVAL '10' SECOND))"
WINDOW = "window_start, window_end"
SAME_WINDOW = "a.window_start = b.window_start AND a.window_end = b.window_end"
CHANNEL_ID = "REGEXP_EXTRACT(url, '(&|^)channel_id=([^&]*)', 2)"
QUERIES = {
    "q0": "SELECT auction, bidder, price, date_time, extra FROM bid",
    "q1": "SELECT auction, bidder, 0.908 * price AS price, date_time, extra FROM bid",
    "q2": "SELECT auction, price FROM bid WHERE auction % 123 = 0",
    "q3": """
        SELECT p.name, p.city, p.state, a.id FROM auction a JOIN person p ON a.seller = p.id
        WHERE a.category = 10 AND p.state IN ('OR', 'ID', 'CA')""",
    "q4": """
        WITH sold AS (
            SELECT a.category, MAX(b.price) AS price FROM auction a JOIN bid b ON a.id = b.auction
            WHERE b.date_time BETWEEN a.date_time AND a.expires GROUP BY a.id, a.category)
        SELECT category, AVG(price) AS price FROM sold GROUP BY category""",
    "q5": f"""
        WITH counts AS (
            SELECT auction, {WINDOW}, COUNT(*) AS num FROM TABLE(
                HOP(TABLE bid, DESCRIPTOR(date_time), INTERVAL '2' SECOND, INTERVAL '10' SECOND))
            GROUP BY auction, {WINDOW}),
        most AS (SELECT {WINDOW}, MAX(num) AS num FROM counts GROUP BY {WINDOW})
        SELECT a.auction, a.num FROM counts a JOIN most b ON {SAME_WINDOW} AND a.num >= b.num""",
    "q7": f"""
        WITH bids AS (SELECT * FROM {TEN_SECONDS.format("bid")}),
        highest AS (SELECT {WINDOW}, MAX(price) AS price FROM bids GROUP BY {WINDOW})
        SELECT a.auction, a.price, a.bidder, a.date_time, a.extra
        FROM bids a JOIN highest b ON {SAME_WINDOW} AND a.price = b.price""",
    "q8": f"""
        WITH joined AS (
            SELECT id, name, {WINDOW} FROM {TEN_SECONDS.format("person")}
            GROUP BY id, name, {WINDOW}),
        selling AS (
            SELECT seller, {WINDOW} FROM {TEN_SECONDS.format("auction")} GROUP BY seller, {WINDOW})
        SELECT a.id, a.name, a.window_start AS slot
        FROM joined a JOIN selling b ON a.id = b.seller AND {SAME_WINDOW}""",
    "q10": """
        SELECT auction, bidder, price, date_time, extra,
            DATE_FORMAT(date_time, 'yyyy-MM-dd') AS dt, DATE_FORMAT(date_time, 'HH:mm') AS hm
        FROM bid""",
    "q11": """
        SELECT bidder, COUNT(*) AS bids,
            SESSION_START(date_time, INTERVAL '10' SECOND) AS window_start,
            SESSION_END(date_time, INTERVAL '10' SECOND) AS window_end
        FROM bid GROUP BY bidder, SESSION(date_time, INTERVAL '10' SECOND)""",
    "q14": """
        SELECT auction, bidder, 0.908 * price AS price,
            CASE WHEN HOUR(date_time) BETWEEN 8 AND 18 THEN 'dayTime'
                WHEN HOUR(date_time) NOT BETWEEN 7 AND 19 THEN 'nightTime'
                ELSE 'otherTime' END AS time_of_day,
            date_time, extra, CHAR_LENGTH(extra) - CHAR_LENGTH(REPLACE(extra, 'c', '')) AS c_count
        FROM bid WHERE 0.908 * price > 1000000 AND 0.908 * price < 50000000""",
    "q21": f"""
        SELECT auction, bidder, price, channel,
            CASE LOWER(channel) WHEN 'apple' THEN '0' WHEN 'google' THEN '1'
                WHEN 'facebook' THEN '2' WHEN 'baidu' THEN '3' ELSE {CHANNEL_ID} END AS channel_id
        FROM bid
        WHERE {CHANNEL_ID} IS NOT NULL
            OR LOWER(channel) IN ('apple', 'google', 'facebook', 'baidu')""",
    "q22": """
        SELECT auction, bidder, price, channel, SPLIT_INDEX(url, '/', 3) AS dir1,
            SPLIT_INDEX(url, '/', 4) AS dir2, SPLIT_INDEX(url, '/', 5) AS dir3
        FROM bid""",
}
SETTINGS = {
    "taskmanager.memory.managed.size": "512 mb",
    "table.exec.mini-batch.allow-latency": "2 s",
    "table.exec.mini-batch.size": "50000",
}


def execute(
    flink: TableEnvironment, job: str, streams: dict[str, dict[str, str]], inputs: str, output: str
) -> float:
    """Run a query on the given columns of each stream, and return its seconds."""
    flink.get_config().set("table.exec.mini-batch.enabled", str(job == "q4"))
    for name in flink.list_tables():
        flink.execute_sql(f"DROP TABLE {name}")
    for name, types in streams.items():
        columns = [f"{c} {TYPES[kind]}" for c, kind in types.items() if c in QUERIES[job]]
        columns += [WATERMARK] if job in WINDOWED else []
        options = f"'connector' = 'filesystem', 'path' = 'file://{inputs}/{name}', {JSON}"
        flink.execute_sql(f"CREATE TABLE {name} ({', '.join(columns)}) WITH ({options})")
    partitions = "PARTITIONED BY (dt, hm)" if job == "q10" else ""
    options = f"'connector' = 'filesystem', 'path' = 'file://{output}', {FORMATS.get(job, PARQUET)}"
    return timed(flink, f"CREATE TABLE results {partitions} WITH ({options}) AS {QUERIES[job]}")


if __name__ == "__main__":
    responses = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)  # The JVM logs to standard output.
    session = environment(SETTINGS, parquet=True)
    for line in sys.stdin:
        print(execute(session, **json.loads(line)), file=responses, flush=True)
