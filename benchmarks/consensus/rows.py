"""Build, print and save result rows, and summarize latencies."""

from __future__ import annotations

import json
import statistics
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any


def row(
    case: str,
    metric: str,
    unit: str,
    values: Sequence[float],
    baseline: float | None = None,
    *,
    bench: str = "raft",
) -> dict[str, Any]:
    """Return a result row that summarizes the values of several runs."""
    median = statistics.median(values)
    return {
        "bench": bench,
        "case": case,
        "metric": metric,
        "unit": unit,
        "median": median,
        "min": min(values),
        "max": max(values),
        "runs": len(values),
        "baseline": baseline,
        "ratio": median / baseline if baseline else None,
    }


def rows_of(
    case: str, figures: Mapping[tuple[str, str], Sequence[float]], *, bench: str
) -> list[dict[str, Any]]:
    """Return one case's rows, given its values by metric and unit."""
    return [
        row(case, metric, unit, values, bench=bench) for (metric, unit), values in figures.items()
    ]


def rates_beside(
    rates: Mapping[str, Sequence[float]], peer: str | None, *, bench: str
) -> list[dict[str, Any]]:
    """Return a throughput row for each case, with the case `peer` as the baseline."""
    return _beside(rates, peer, "records/s", "1/s", bench)


def costs_beside(
    costs: Mapping[str, Sequence[float]], peer: str, *, bench: str
) -> list[dict[str, Any]]:
    """Return a row of CPU µs per record for each case, with `peer` as the baseline."""
    return _beside(costs, peer, "CPU time per record", "µs", bench)


def _beside(
    figures: Mapping[str, Sequence[float]], peer: str | None, metric: str, unit: str, bench: str
) -> list[dict[str, Any]]:
    baseline = statistics.median(figures[peer]) if peer else None
    return [
        row(case, metric, unit, found, None if case == peer else baseline, bench=bench)
        for case, found in figures.items()
    ]


def save(rows: Sequence[dict[str, Any]], file: Path | None) -> None:
    """Write rows to a file, if there is one."""
    if file is not None:
        file.write_text(json.dumps(rows, indent=2) + "\n")


def tell(rows: Iterable[dict[str, Any]]) -> None:
    """Print rows in a readable form."""
    for one in rows:
        beside = "" if one["ratio"] is None else f"  ({one['ratio']:.3g} x {one['baseline']:,.4g})"
        figure = f"{one['median']:,.4g} {one['unit']} {one['metric']}"
        print(f"{one['bench']}: {one['case']}: {figure}{beside}")


def summary(latencies: list[float], seconds: float) -> dict[str, float]:
    """Return the count, the rate in 1/s, and p50 and p99 in ms, of latencies in seconds."""
    latencies.sort()
    count = len(latencies)
    if not count:
        return {"count": 0, "rate": 0.0, "p50": 0.0, "p99": 0.0}
    return {
        "count": count,
        "rate": count / seconds,
        "p50": latencies[count // 2] * 1000,
        "p99": latencies[min(count - 1, count * 99 // 100)] * 1000,
    }
