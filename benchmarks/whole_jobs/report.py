"""Convert measurements to result rows, and compare them with the project's targets."""

from __future__ import annotations

import statistics
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from consensus.rows import row

from whole_jobs.inputs import Inputs
from whole_jobs.nexmark.queries import QUERIES
from whole_jobs.usage import Measurement

Measured = Mapping[tuple[str, str], Sequence[Measurement]]

FLINK, DLT = ("flink", "flink-2-files"), ("dlt-csv", "dlt-adbc", "dlt-import")
TARGETS = (
    *(("hourly", "tables", peer, 1 / 2) for peer in FLINK),
    ("hourly", "tables", "duckdb", 4),
    ("hourly", "records", "bytewax", 1),
    *(("copy", "tables", peer, 1 / 2) for peer in FLINK),
    *(("load", "tables", peer, 1) for peer in DLT),
    ("load", "tables", "plain-copy", 3),
    *(("join", "tables", peer, 1) for peer in FLINK),
    *((job, "connectors", "tables", 1 / 0.8) for job in ("copy", "load")),
    ("stream", "connectors", "quix", 1),
    ("idle", "tables", "records", 2),
    *(("hourly", "sql", peer, 1 / 2) for peer in (*FLINK, "flink-warm")),
    *((job, "sql", "flink", 1 / 0.7) for job in QUERIES),
)
"""A job, a variant, another variant, and the highest acceptable ratio of their times."""
NEXMARK_SPEED_MIN = 1.5
MEMORY_TARGET_MIB = 1024
FILES_TIME_MAX, MEMORY_GROWTH_MAX = 12, 1.25
"""The highest acceptable ratios for ten times the input: about linear time, and flat memory."""


def result_rows(measured: Measured, inputs: Inputs) -> list[dict[str, Any]]:
    """Return each variant's figures, and a row with the ratio for each target."""
    rows = []
    for (job, variant), runs in measured.items():
        figures = {("time", "s"): [run.seconds for run in runs]}
        if job == "idle":
            figures = {("median latency", "ms"): [run.seconds * 1000 for run in runs]}
        else:
            figures["throughput", "rows/s"] = [inputs.of(job).rows / run.seconds for run in runs]
        if job != "idle" and runs[0].peak_mib:
            figures["CPU time", "s"] = [sum(run.cpu_seconds.values()) for run in runs]
            figures["peak memory", "MiB"] = [sum(run.peak_mib.values()) for run in runs]
        if runs[0].start_seconds:
            figures["start of the worker", "s"] = [run.start_seconds for run in runs]
        for (metric, unit), values in figures.items():
            rows.append(row(f"{job}, {variant}", metric, unit, values, bench="jobs"))
    for job, variant, other, _ in _measured_targets(measured):
        times = [run.seconds for run in measured[job, variant]]
        baseline = median_seconds(measured[job, other])
        rows.append(
            row(f"{job}, {variant}", f"time beside {other}", "s", times, baseline, bench="jobs")
        )
    return rows


def table(measured: Measured, inputs: Inputs) -> Iterator[str]:
    """Yield the lines of a Markdown table of all variants."""
    yield "| Job | Variant | Median | Range | Rows/s | Peak MiB |"
    yield "|---|---|--:|--:|--:|--:|"
    for (job, variant), runs in measured.items():
        factor, unit = (1000, "ms") if job == "idle" else (1, "s")
        times = sorted(run.seconds * factor for run in runs)
        median = statistics.median(times)
        rate = "" if job == "idle" else f"{inputs.of(job).rows / median:,.0f}"
        memory = f"{_peak_mib(runs):,.0f}" if runs[0].peak_mib else ""
        spread = f"{times[0]:.2f} to {times[-1]:.2f}"
        yield f"| {job} | {variant} | {median:.2f} {unit} | {spread} | {rate} | {memory} |"


def verdicts(measured: Measured) -> Iterator[str]:
    """Yield a line for each target whose variants were measured."""
    for job, variant, other, limit in _measured_targets(measured):
        ratio = median_seconds(measured[job, variant]) / median_seconds(measured[job, other])
        yield (
            f"{_verdict(ratio <= limit)} {job}: {variant} takes {ratio:.2f} x the time of {other} "
            f"({1 / ratio:.2f} x its speed); target: at most {limit:.3g} x the time"
        )
        if measured[job, variant][0].start_seconds:
            speed = median_seconds(measured[job, other]) / _running_seconds(measured[job, variant])
            yield f"       without the start of its worker, it has {speed:.2f} x that speed"
    yield from _files_verdicts(measured)
    yield from _nexmark_verdict(measured)
    if runs := measured.get(("hourly", "tables")):
        peak = _peak_mib(runs)
        yield (
            f"{_verdict(peak < MEMORY_TARGET_MIB)} hourly: tables peaks at {peak:,.0f} MiB; "
            f"target: under {MEMORY_TARGET_MIB:,} MiB"
        )


def memory_verdicts(measured: Measured, tenfold: Measured) -> Iterator[str]:
    """Yield a line for each variant that was also measured on ten times the input."""
    for (job, variant), runs in tenfold.items():
        before, after = _peak_mib(measured[job, variant]), _peak_mib(runs)
        yield (
            f"{_verdict(after / before <= MEMORY_GROWTH_MAX)} {job}: at ten times the input, "
            f"{variant} needs {after / before:.2f} x the memory ({before:,.0f} to {after:,.0f} "
            f"MiB); target: at most {MEMORY_GROWTH_MAX} x"
        )


def median_seconds(runs: Sequence[Measurement]) -> float:
    """Return the median time of a variant's runs."""
    return statistics.median(run.seconds for run in runs)


def _measured_targets(measured: Measured) -> list[tuple[str, str, str, float]]:
    return [
        (job, variant, other, limit)
        for job, variant, other, limit in TARGETS
        if (job, variant) in measured and (job, other) in measured
    ]


def _files_verdicts(measured: Measured) -> Iterator[str]:
    """Compare ten times the files. The worker's fixed start would flatter the ratio of times."""
    many, few = (measured.get((job, "connectors")) for job in ("files", "files-tenth"))
    if not many or not few:
        return
    ratio = _running_seconds(many) / _running_seconds(few)
    yield (
        f"{_verdict(ratio <= FILES_TIME_MAX)} files: ten times the files take {ratio:.1f} x the "
        f"time, without the start of the worker; target: at most {FILES_TIME_MAX} x"
    )
    ratio = _peak_mib(many) / _peak_mib(few)
    yield (
        f"{_verdict(ratio <= MEMORY_GROWTH_MAX)} files: ten times the files need {ratio:.2f} x the "
        f"memory; target: at most {MEMORY_GROWTH_MAX} x"
    )


def _nexmark_verdict(measured: Measured) -> Iterator[str]:
    """Judge the mean only if no query is missing from it."""
    speeds = [
        median_seconds(measured[job, other]) / median_seconds(measured[job, variant])
        for job, variant, other, _ in _measured_targets(measured)
        if job in QUERIES
    ]
    if speeds:
        mean = statistics.geometric_mean(speeds)
        verdict = _verdict(mean >= NEXMARK_SPEED_MIN) if len(speeds) == len(QUERIES) else ""
        yield (
            f"{verdict:6} nexmark: sql has {mean:.2f} x the speed of flink, as the geometric mean "
            f"of {len(speeds)} of {len(QUERIES)} queries; target: at least {NEXMARK_SPEED_MIN} x"
        )


def _running_seconds(runs: Sequence[Measurement]) -> float:
    return statistics.median(run.seconds - run.start_seconds for run in runs)


def _peak_mib(runs: Sequence[Measurement]) -> float:
    return max(sum(run.peak_mib.values()) for run in runs)


def _verdict(is_met: bool) -> str:
    return "met   " if is_met else "MISSED"
