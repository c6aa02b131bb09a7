"""Plot how the routers' costs grow when the workload grows tenfold.

Each row whose `baseline` is the same work at a tenth of the size becomes a point. A ratio of 10 is
linear growth. Up to 11 is accepted, because larger numbers take more bytes.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Any

IN_STEP, MOST = 10.0, 11.0
COSTS = frozenset({"s", "ms", "cores", "MB"})
"""The units that denote costs, as opposed to counts of entries or retries."""


def beside(found: list[dict[str, Any]], tenth: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """Set each row's baseline to the cost at a tenth of the size."""
    costs = {one["metric"]: one["median"] for one in tenth if one["unit"] in COSTS}
    for one in found:
        if baseline := costs.get(one["metric"]):
            one["baseline"] = baseline
            one["ratio"] = one["median"] / baseline
    return found


def draw(rows: Iterable[dict[str, Any]], file: Path) -> None:
    """Plot each row's ratio to its baseline. The file's suffix selects the format."""
    import matplotlib  # noqa: PLC0415 - only pictures need it

    matplotlib.use("Agg")
    matplotlib.rcParams["svg.fonttype"] = "none"
    matplotlib.rcParams["svg.hashsalt"] = "growth"
    from matplotlib import pyplot  # noqa: PLC0415

    drawn = sorted(
        (one["ratio"], f"{one['case']}: {one['metric']}") for one in rows if one["ratio"]
    )
    figure, axes = pyplot.subplots(figsize=(11, 1.2 + 0.26 * len(drawn)), layout="constrained")
    ratios = [ratio for ratio, _ in drawn]
    colours = ["#b3261e" if ratio > MOST else "#2a6f97" for ratio in ratios]
    axes.hlines(range(len(drawn)), 0, ratios, color="#d0d7de", linewidth=1)
    axes.scatter(ratios, range(len(drawn)), c=colours, s=28, zorder=3)
    axes.axvline(IN_STEP, color="#57606a", linestyle="--", linewidth=1)
    axes.set_yticks(range(len(drawn)), [name for _, name in drawn], fontsize=8)
    axes.set_xlim(0, max(12.0, *ratios) * 1.03)
    axes.set_xlabel("Relative cost of ten times the work (dashed line: linear growth)")
    axes.spines[["top", "right"]].set_visible(False)
    figure.savefig(file, metadata={"Date": None} if file.suffix == ".svg" else None)
