"""The variants of each job, and how to run one."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from whole_jobs import environments, hosted, pipelines
from whole_jobs.hosted import Manifest, Query
from whole_jobs.inputs import HALVES, Inputs
from whole_jobs.nexmark import queries
from whole_jobs.nexmark.flink import FlinkSession
from whole_jobs.pipelines import Program
from whole_jobs.usage import Measurement

HERE = Path(__file__).parent


@dataclass(frozen=True)
class Script:
    """A program that runs a job and prints a last line with its seconds, and maybe its CPU time.

    Attributes:
        file: Its path in this directory.
        arguments: Its arguments after the job's name.
        environment: The peer whose virtual environment it needs, if any.
    """

    file: str
    arguments: tuple[str, ...] = ()
    environment: str | None = None


@dataclass(frozen=True)
class Variant:
    """One implementation of a job, and the input files that only it needs."""

    job: str
    name: str
    runs: Program | Manifest | Query | Script | FlinkSession
    files: tuple[str, ...] = ()

    @property
    def peer(self) -> str | None:
        """The other tool whose virtual environment the variant needs, if any."""
        return self.runs.environment if isinstance(self.runs, Script | FlinkSession) else None

    def prepare(self, inputs: Inputs) -> None:
        """Install and generate what the variant needs, or raise `UnavailableError`."""
        if self.peer:
            environments.install(self.peer)
            if self.peer == "flink" and self.job != "hourly":
                environments.fetch_parquet_jars()
        for name in (*FILES[self.job], *self.files):
            inputs.prepare(name)

    def measure(
        self, directory: Path, settings: Mapping[str, str], timeout_s: float
    ) -> Measurement:
        """Run the variant once, with its temporary files and logs in `directory`."""
        if isinstance(self.runs, Program):
            return asyncio.run(pipelines.measure(self.runs, directory, settings, timeout_s))
        if isinstance(self.runs, Manifest | Query):
            return asyncio.run(hosted.measure(self.runs, directory, settings, timeout_s))
        if isinstance(self.runs, FlinkSession):
            return self.runs.measure(self.job, directory, settings, timeout_s)
        python = environments.python(self.peer) if self.peer else sys.executable
        log = directory / "stderr.log"
        with (
            log.open("w") as errors,
            subprocess.Popen(
                [python, HERE / self.runs.file, self.job, *self.runs.arguments],
                cwd=directory,
                env={**os.environ, **settings, "JOB_JARS": str(environments.JARS)},
                stdout=subprocess.PIPE,
                stderr=errors,
                text=True,
                start_new_session=True,
            ) as process,
        ):
            try:
                printed, _ = process.communicate(timeout=timeout_s)
            except BaseException:
                os.killpg(process.pid, signal.SIGKILL)  # Includes Flink's JVM.
                raise
        if process.returncode:
            raise RuntimeError(f"{self.runs.file} failed:\n{log.read_text()[-3000:]}")
        seconds, *cpu = map(float, printed.splitlines()[-1].split())
        return Measurement(seconds, {self.name: cpu[0]} if cpu else {})


FILES = {
    "hourly": ("flights.jsonl",),
    "copy": ("flights.jsonl",),
    "load": ("flights.csv",),
    "join": ("flights.jsonl", "weather.jsonl"),
    "stream": ("without-nulls.jsonl",),
    "files": ("flights.jsonl", "small"),
    "files-tenth": ("flights.jsonl", "small"),
    "idle": (),
    **{job: tuple(queries.streams(job)) for job in queries.QUERIES},
}
"""The jobs and their input files."""


def _peers(job: str) -> list[Variant]:
    return [
        Variant(job, "flink", Script("peers/flink_jobs.py", ("flights.jsonl",), "flink")),
        Variant(job, "flink-2-files", Script("peers/flink_jobs.py", ("halves",), "flink"), HALVES),
        Variant(job, "bytewax", Script("peers/bytewax_jobs.py", (), "bytewax")),
        Variant(job, "duckdb", Script("results.py")),
    ]


RECORDS = Program("hourly_records.py", ["flights"], ["per-hour"], "hours")
FLINK = FlinkSession()
VARIANTS = [
    Variant(
        "hourly", "tables", Program("hourly_tables.py", ["flights"], ["flown", "per-hour"], "hours")
    ),
    Variant("hourly", "records", replace(RECORDS, processes=True)),
    Variant("hourly", "records-1-process", RECORDS),
    Variant("hourly", "sql", Manifest("hourly.yaml")),
    *_peers("hourly"),
    Variant(
        "hourly", "flink-warm", Script("peers/flink_jobs.py", ("halves", "whole"), "flink"), HALVES
    ),
    Variant("copy", "tables", Program("copy_tables.py", ["flights"], ["flown"], "archive")),
    Variant("copy", "connectors", Manifest("copy.yaml")),
    *_peers("copy"),
    Variant("load", "tables", Program("load_tables.py", ["flights"], [], "warehouse")),
    Variant("load", "connectors", Manifest("load.yaml")),
    Variant("load", "dlt-csv", Script("peers/dlt_load.py", ("csv",), "dlt")),
    Variant("load", "dlt-adbc", Script("peers/dlt_load.py", ("adbc",), "dlt")),
    Variant("load", "dlt-import", Script("peers/dlt_load.py", ("import",), "dlt")),
    Variant("load", "plain-copy", Script("peers/copy_load.py")),
    Variant(
        "join",
        "tables",
        Program("join_tables.py", ["flights", "weather"], ["with-weather"], "archive"),
    ),
    *_peers("join"),
    Variant("stream", "connectors", Manifest("stream.yaml")),
    Variant("stream", "quix", Script("peers/quix_stream.py", (), "quix")),
    Variant("files", "connectors", Manifest("files.yaml")),
    Variant("files-tenth", "connectors", Manifest("files.yaml")),
    Variant("idle", "tables", Program("idle.py", ["ticks"], ["identity"], "stopwatch")),
    Variant("idle", "records", Program("idle.py", ["ticks"], ["identity"], "stopwatch")),
    *(Variant(job, "sql", Query(job)) for job in queries.QUERIES),
    *(Variant(job, "flink", FLINK) for job in queries.QUERIES),
]
