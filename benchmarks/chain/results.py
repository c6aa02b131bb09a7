"""Format the results as JSON rows and as tables, and check them against the goals.

A goal is a ratio between variants of one run, or a limit that does not depend on the machine's
load, such as CPU time or memory. Goals whose variants were not measured are omitted.
"""

from __future__ import annotations

import json
import statistics
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from rich.box import MARKDOWN
from rich.table import Table

from chain.roads import EARLIER, ENCRYPTED, Load

DIRECT = "direct, gRPC"
BARE = "grpcio proxies"
PROXIES = (BARE, "nginx proxies", "HAProxy proxies", "Envoy proxies")
OVER_GRPC, OVER_STREAMS = "Conveyor, gRPC", "Conveyor, stream transport"
UNITS = {"records/s": "1/s", "p50": "ms", "p99": "ms", "memory": "MB", "growth": "MB/min"}
CPU = "CPU of "
"""The prefix of metrics in CPU seconds per million records. The process name follows."""

CPU_GOALS = (("near", 1.5), ("far", 0.75))
"""Each sidecar's maximum CPU time on the stream transport, relative to a grpcio proxy."""
EARLIER_GOAL = 1.5
"""The required speedup over the earlier commit's sidecars, with records of 1 KiB."""
MEMORY_MAX_MB = 120.0
GROWTH_MAX_MB = 3.0
"""MB per minute. Slower growth is allocator noise."""


@dataclass
class Results:
    """The measurements.

    Attributes:
        values: One value per run, keyed by part, load, variant and metric.
        skipped: The reasons why variants were not measured.
    """

    values: dict[tuple[str, str, str, str], list[float]] = field(default_factory=dict)
    skipped: list[str] = field(default_factory=list)

    def add(self, part: str, load: str, road: str, metric: str, value: float) -> None:
        """Add one run's value."""
        self.values.setdefault((part, load, road, metric), []).append(value)

    def add_report(self, part: str, load: Load, road: str, report: Path) -> None:
        """Add the values in a sink's report."""
        found = json.loads(report.read_text())
        if not load.interval_ms:
            rate = (load.count - load.frame) / found["seconds"]
            self.add(part, label(load), road, "records/s", rate)
        for metric in ("p50", "p99"):
            self.add(part, label(load), road, metric, found[f"{metric}_ms"])

    def median(self, part: str, load: str, road: str, metric: str) -> float | None:
        """Return the median over the runs, or None if it was not measured."""
        values = self.values.get((part, load, road, metric))
        return statistics.median(values) if values else None

    def rows(self) -> list[dict[str, Any]]:
        """Return the rows, in the form that all benchmarks share."""
        rows = []
        for (part, load, road, metric), values in self.values.items():
            median = statistics.median(values)
            baseline = baseline_of(part, road)
            other = self.median(part, load, baseline, metric)
            compared = road != baseline and (part == "tls" or not metric.startswith(CPU))
            rows.append(
                {
                    "bench": "dataplane",
                    "case": f"{part}, {load}: {road}",
                    "metric": metric,
                    "unit": UNITS.get(metric, "s per million records"),
                    "median": median,
                    "min": min(values),
                    "max": max(values),
                    "runs": len(values),
                    "baseline": baseline if compared and other else "",
                    "ratio": median / other if compared and other else None,
                }
            )
        return rows

    def tables(self) -> Iterator[tuple[str, Table]]:
        """Yield a title and a Markdown table for each part and load, with a row per variant."""
        for part, load in dict.fromkeys(key[:2] for key in self.values):
            here = [key for key in self.values if key[:2] == (part, load)]
            metrics = list(dict.fromkeys(key[3] for key in here))
            table = Table(box=MARKDOWN)
            table.add_column("variant", no_wrap=True)
            for metric in metrics:
                table.add_column(metric.replace(CPU, "s/M "), justify="right")
            if "records/s" in metrics:
                title = "vs. plaintext" if part == "tls" else "vs. direct"
                table.add_column(title, justify="right")
            for road in dict.fromkeys(key[2] for key in here):
                found = [self.median(part, load, road, metric) for metric in metrics]
                cells = ["" if value is None else shown(value) for value in found]
                if "records/s" in metrics:
                    other = self.median(part, load, baseline_of(part, road), "records/s")
                    cells.append(f"{found[0] / other:.2f}" if found[0] and other else "")
                table.add_row(road, *cells)
            yield f"{part}: {load}", table


def baseline_of(part: str, road: str) -> str:
    """Return the variant that `road` is compared with."""
    return road.removesuffix(ENCRYPTED) if part == "tls" else DIRECT


def label(load: Load) -> str:
    """Return a load's label."""
    return f"frames of {load.frame} x {load.record_bytes} B, {load.services} services"


def shown(value: float) -> str:
    """Format a figure with its significant digits."""
    return f"{value:,.0f}" if value >= 1_000 else f"{value:.3g}"


@dataclass(frozen=True)
class Goal:
    """A performance target and the measured value.

    Attributes:
        text: A description of the figure.
        found: The measured value.
        bound: The target.
        at_least: Whether the target is a lower bound.
    """

    text: str
    found: float
    bound: float
    at_least: bool = False

    @property
    def reached(self) -> bool:
        """Whether the measured value meets the target."""
        return self.found >= self.bound if self.at_least else self.found <= self.bound

    def __str__(self) -> str:
        word = "reached    " if self.reached else "NOT REACHED"
        sign = "≥" if self.at_least else "≤"
        return f"{word}  {self.text}: {shown(self.found)} (target: {sign} {shown(self.bound)})"


def goals(results: Results) -> Iterator[Goal]:
    """Return the goals for which there are figures."""
    judges = {"speed": _speed, "latency": _latency, "memory": _memory}
    for part, load in dict.fromkeys(key[:2] for key in results.values):
        if part in judges:
            yield from judges[part](results, load)


def _speed(results: Results, load: str) -> Iterator[Goal]:
    def median(road: str, metric: str = "records/s") -> float | None:
        return results.median("speed", load, road, metric)

    own, bare = median(OVER_STREAMS), median(BARE)
    if load == label(Load(500, 200, 0, services="plain")):
        for road, bound in ((OVER_GRPC, 1.0), (OVER_STREAMS, 1.2)):
            if bare and (rate := median(road)):
                yield Goal(f"{load}: {road}, relative to {BARE}", rate / bare, bound, at_least=True)
        for sidecar, bound in CPU_GOALS:
            used, proxy = median(OVER_STREAMS, CPU + sidecar), median(BARE, CPU + sidecar)
            if used and proxy:
                text = f"{load}: CPU time of the {sidecar} sidecar, relative to a grpcio proxy"
                yield Goal(text, used / proxy, bound)
    elif load == label(Load(500, 200, 0, services="sdk")):
        others = [rate for name in PROXIES if (rate := median(name))]
        if own and others:
            text = f"{load}: {OVER_STREAMS}, relative to the fastest proxies"
            yield Goal(text, own / max(others), 1.0, at_least=True)
    if own and " x 1024 B" in load:
        for road in {key[2] for key in results.values if key[2].startswith(EARLIER)}:
            if before := median(road):
                text = f"{load}: {OVER_STREAMS}, relative to {road}"
                yield Goal(text, own / before, EARLIER_GOAL, at_least=True)


def _latency(results: Results, load: str) -> Iterator[Goal]:
    for road, peer, bound in ((OVER_GRPC, BARE, 1.25), (OVER_STREAMS, "Envoy proxies", 1.0)):
        own, other = (results.median("latency", load, name, "p50") for name in (road, peer))
        if own and other:
            yield Goal(f"{load}, single records: p50 of {road} vs. {peer}", own / other, bound)


def _memory(results: Results, load: str) -> Iterator[Goal]:
    bounds = {"memory": MEMORY_MAX_MB, "growth": GROWTH_MAX_MB}
    for (part, own_load, road, metric), values in results.values.items():
        if (part, own_load) == ("memory", load):
            text = f"stuck sink: {metric} of {road}, {UNITS[metric]}"
            yield Goal(text, statistics.median(values), bounds[metric])
