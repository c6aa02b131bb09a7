"""Run the variants of a job in turn, and check each run's output."""

from __future__ import annotations

import contextlib
import dataclasses
import shutil
import statistics
import sys
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from whole_jobs.environments import UnavailableError
from whole_jobs.inputs import CACHE, Inputs
from whole_jobs.nexmark.expected import ExpectedOfQuery
from whole_jobs.nexmark.queries import QUERIES
from whole_jobs.results import Expected, WrongResultError
from whole_jobs.topic import filled_topic
from whole_jobs.usage import Measurement
from whole_jobs.variants import FILES, Variant
from whole_jobs.warehouse import warehouse

IDLE_ROWS, IDLE_WARM_UP = 220, 20


@dataclass
class Outcomes:
    """The checked runs of each job and variant, and the reason for each variant that has none."""

    measured: dict[tuple[str, str], list[Measurement]] = field(default_factory=dict)
    skipped: dict[tuple[str, str], str] = field(default_factory=dict)
    failed: dict[tuple[str, str], str] = field(default_factory=dict)


def run_job(
    variants: Sequence[Variant], inputs: Inputs, runs: int, timeout_s: float, outcomes: Outcomes
) -> None:
    """Alternate between the variants of one job. A variant that fails once gets no figures."""
    job = variants[0].job
    for name in FILES[job]:
        inputs.prepare(name)
    shared = {"JOB_INPUT": str(inputs.directory), "JOB_ROWS": str(inputs.rows)}
    with contextlib.ExitStack() as servers:
        try:
            if job == "stream":
                messages = inputs.directory / FILES[job][0]
                shared["JOB_BROKERS"] = servers.enter_context(filled_topic(messages))
        except UnavailableError as error:
            outcomes.skipped |= {(job, variant.name): str(error) for variant in variants}
        else:
            _alternate(variants, inputs, shared, runs=runs, timeout_s=timeout_s, outcomes=outcomes)


def _alternate(
    variants: Sequence[Variant],
    inputs: Inputs,
    shared: Mapping[str, str],
    *,
    runs: int,
    timeout_s: float,
    outcomes: Outcomes,
) -> None:
    job = variants[0].job
    kind = ExpectedOfQuery if job in QUERIES else Expected
    expected = kind(job, inputs.directory) if FILES[job] else None
    for run in range(1, runs + 1):
        for variant in variants:
            key = job, variant.name
            if key in outcomes.skipped or key in outcomes.failed:
                continue
            CACHE.mkdir(parents=True, exist_ok=True)
            directory = Path(tempfile.mkdtemp(prefix="run-", dir=CACHE))
            try:
                variant.prepare(inputs)
                measured = _run(variant, shared, expected, directory, timeout_s)
            except UnavailableError as error:
                outcomes.skipped[key], progress = str(error), "skipped"
            except Exception as error:  # The other variants are still worth measuring.
                outcomes.failed[key] = f"{type(error).__name__}: {error}\nSee {directory}."
                outcomes.measured.pop(key, None)
                progress = "FAILED"
            else:
                outcomes.measured.setdefault(key, []).append(measured)
                progress = _describe(measured, expected)
            if key not in outcomes.failed:
                shutil.rmtree(directory)
            print(f"{job}, {variant.name}, run {run} of {runs}: {progress}", file=sys.stderr)


def _run(
    variant: Variant,
    shared: Mapping[str, str],
    expected: Expected | None,
    directory: Path,
    timeout_s: float,
) -> Measurement:
    output = directory / "output"
    output.mkdir()
    settings = {**shared, "JOB_OUTPUT": str(output)}
    if expected is None:
        settings |= {"JOB_FORM": variant.name, "JOB_ROWS": str(IDLE_ROWS)}
        measured = variant.measure(directory, settings, timeout_s)
        latencies = [float(line) for line in (output / "latencies").read_text().split()]
        if len(latencies) != IDLE_ROWS:
            raise WrongResultError(f"{len(latencies)} rows arrived instead of {IDLE_ROWS}")
        return dataclasses.replace(measured, seconds=statistics.median(latencies[IDLE_WARM_UP:]))
    if variant.job in ("load", "stream"):
        with warehouse(Path(shared["JOB_INPUT"], FILES[variant.job][0]), output) as uri:
            settings |= {"JOB_DATABASE": uri, "JOB_URL": uri.replace(":unused@", "@")}
            measured = variant.measure(directory, settings, timeout_s)
    else:
        measured = variant.measure(directory, settings, timeout_s)
    expected.check(output)
    return measured


def _describe(measured: Measurement, expected: Expected | None) -> str:
    if expected is None:
        return f"{measured.seconds * 1000:.2f} ms"
    cpu = ", ".join(f"{name} {seconds:.1f}" for name, seconds in measured.cpu_seconds.items())
    checked = f"{measured.seconds:.2f} s, {expected.rows:,} rows equal DuckDB's"
    if measured.start_seconds:
        checked += f", worker started in {measured.start_seconds:.2f} s"
    return f"{checked} (CPU seconds: {cpu})" if cpu else checked
