"""A job in Flink SQL: `python flink_jobs.py JOB FLIGHTS`, where FLIGHTS is a file or a directory.

Prints the seconds from the job's submission to its end, which excludes the start of the JVM and of
the local cluster, class loading, and query planning.
"""

from __future__ import annotations

import itertools
import os
import sys
import time
from pathlib import Path

from pyflink.common import Configuration
from pyflink.table import EnvironmentSettings, TableEnvironment

SETTINGS = {
    "parallelism.default": "2",
    "execution.checkpointing.interval": "10 s",
    "execution.checkpointing.mode": "EXACTLY_ONCE",
    "execution.checkpointing.dir": Path("checkpoints").resolve().as_uri(),
    "restart-strategy.type": "none",
    "pipeline.object-reuse": "true",
    "table.local-time-zone": "UTC",
    "jobmanager.rpc.address": "127.0.0.1",
    "jobmanager.bind-host": "127.0.0.1",
    "taskmanager.host": "127.0.0.1",
    "taskmanager.bind-host": "127.0.0.1",
    "rest.address": "127.0.0.1",
    "rest.bind-address": "127.0.0.1",
}
JSON = "'format' = 'json', 'json.timestamp-format.standard' = 'ISO-8601'"
PARQUET = """'format' = 'parquet', 'parquet.compression' = 'SNAPPY',
    'parquet.utc-timezone' = 'true', 'parquet.write.int64.timestamp' = 'true'"""
FLIGHT = "carrier STRING, flight BIGINT, origin STRING, dest STRING, dep_delay BIGINT"
WEATHER = "temp DOUBLE, wind_speed DOUBLE, visib DOUBLE"
TIME = "time_hour TIMESTAMP_LTZ(3)"
WATERMARK = "WATERMARK FOR time_hour AS time_hour - INTERVAL '5' SECOND"
HOURS = "TABLE(TUMBLE(TABLE {}, DESCRIPTOR(time_hour), INTERVAL '1' HOUR))"
JOBS = {
    "hourly": (
        "origin STRING, window_start TIMESTAMP(3), flights BIGINT, minutes BIGINT, worst BIGINT",
        JSON,
        f"""SELECT origin, window_start, COUNT(*), SUM(dep_delay), MAX(dep_delay)
        FROM {HOURS.format("flights")}
        WHERE dep_delay IS NOT NULL GROUP BY origin, window_start, window_end""",
    ),
    "copy": (f"{FLIGHT}, {TIME}", PARQUET, "SELECT * FROM flights WHERE dep_delay IS NOT NULL"),
    "join": (
        f"{FLIGHT}, {TIME}, {WEATHER}",
        PARQUET,
        f"""SELECT carrier, flight, f.origin, dest, dep_delay, f.time_hour, temp, wind_speed, visib
        FROM (SELECT * FROM {HOURS.format("flights")}) f
        JOIN (SELECT * FROM {HOURS.format("weather")}) w
        ON f.origin = w.origin AND f.window_start = w.window_start
        AND f.window_end = w.window_end""",
    ),
}
"""The columns and the format of each job's output, and its query."""


def execute(flink: TableEnvironment, job: str, flights: Path, weather: Path, output: Path) -> float:
    """Run the job in a local cluster, and return its seconds."""
    output_columns, output_format, query = JOBS[job]
    for name, columns, path, options in (
        ("flights", f"{FLIGHT}, {TIME}, {WATERMARK}", flights, JSON),
        ("weather", f"origin STRING, {WEATHER}, {TIME}, {WATERMARK}", weather, JSON),
        ("results", output_columns, output, output_format),
    ):
        connector = f"'connector' = 'filesystem', 'path' = 'file://{path}'"
        flink.execute_sql(f"DROP TABLE IF EXISTS {name}")
        flink.execute_sql(f"CREATE TABLE {name} ({columns}) WITH ({connector}, {options})")
    return timed(flink, f"INSERT INTO results {query}")


def timed(flink: TableEnvironment, statement: str) -> float:
    """Submit a job, and return the seconds from then until its end."""
    submitted = flink.execute_sql(statement)
    began = time.monotonic()
    submitted.wait()
    return time.monotonic() - began


def sample(file: Path) -> Path:
    """Copy the first lines of an input file, if the job has it, to the working directory."""
    if file.exists():
        with file.open() as lines:
            Path(file.name).write_text("".join(itertools.islice(lines, 1000)))
    return Path(file.name).resolve()


def environment(more: dict[str, str], *, parquet: bool) -> TableEnvironment:
    """Start the JVM, with `more` settings."""
    if parquet:
        os.environ["HADOOP_CLASSPATH"] = f"{os.environ['JOB_JARS']}/*"
    configuration = Configuration()
    for name, value in (SETTINGS | more).items():
        configuration.set_string(name, value)
    settings = EnvironmentSettings.new_instance().in_streaming_mode()
    return TableEnvironment.create(settings.with_configuration(configuration).build())


def main(job: str, flights: str, warm_up: str = "sample") -> None:
    """Warm the JVM up on a `sample` or on the `whole` input, and then measure the job."""
    inputs, output = Path(os.environ["JOB_INPUT"]), Path(os.environ["JOB_OUTPUT"])
    flink, weather = environment({}, parquet=job != "hourly"), inputs / "weather.jsonl"
    first = inputs / flights if warm_up == "whole" else sample(inputs / "flights.jsonl")
    execute(flink, job, first, sample(weather), Path("warm-up").resolve())
    print(execute(flink, job, inputs / flights, weather, output))


if __name__ == "__main__":
    main(*sys.argv[1:])
