"""Draw the README's bar chart of the job `hourly`."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import matplotlib as mpl
from matplotlib.figure import Figure

OURS, OTHERS, INK = "#0b7285", "#adb5bd", "#212529"
BARS = {
    "tables": ("Conveyor, tables", OURS),
    "sql": ("Conveyor, SQL", OURS),
    "records": ("Conveyor, per-record handler", OURS),
    "records-1-process": ("Conveyor, per record, one process", OURS),
    "flink": ("Flink SQL", OTHERS),
    "flink-2-files": ("Flink SQL, input in two files", OTHERS),
    "flink-warm": ("Flink SQL, two files, warm JVM", OTHERS),
    "bytewax": ("Bytewax", OTHERS),
    "duckdb": ("DuckDB, one batch query", OTHERS),
}
STYLE = {"svg.hashsalt": "conveyor", "font.size": 11, "text.color": INK, "ytick.labelcolor": INK}


def draw(seconds: Mapping[str, float], flights: int, file: Path) -> None:
    """Save a chart of each variant's seconds, fastest first, in the format of the file's suffix."""
    names = sorted(seconds, key=lambda name: -seconds[name])
    with mpl.rc_context(STYLE):
        figure = Figure(figsize=(8, 0.9 + 0.4 * len(names)), layout="constrained")
        axes = figure.subplots()
        bars = axes.barh(
            [BARS[name][0] for name in names],
            [seconds[name] for name in names],
            color=[BARS[name][1] for name in names],
            height=0.65,
        )
        axes.bar_label(bars, fmt="%.1f s", padding=5)
        axes.margins(x=0.12)
        axes.set_xticks([])
        axes.tick_params(length=0, pad=8)
        axes.spines[:].set_visible(False)
        title = f"Delays by airport and hour, from {flights:,} JSON lines (shorter is faster)"
        figure.suptitle(title, fontsize=12, fontweight="bold")
        figure.savefig(
            file, metadata={"Date": None, "Creator": None} if file.suffix == ".svg" else {}
        )
