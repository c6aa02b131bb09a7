"""Sample the resource use of processes, and detect growth.

A restarted process begins a new series. A process's figures include its children.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import combinations
from pathlib import Path
from typing import NamedTuple

from conveyor_cli.processes import LocalProcess, children_of

_PAIRS_MAX = 150
"""The maximum number of evenly spaced samples used to compute a slope."""


class Footprint(NamedTuple):
    """A process's resource use at one moment."""

    memory: float
    """Anonymous resident memory in MiB."""
    descriptors: float
    threads: float
    disk: float
    """MiB in its data directory."""


ALLOWED = Footprint(memory=6.0, descriptors=4.0, threads=2.0, disk=16.0)
"""The growth after the warm-up that is tolerated as noise."""


class Growth(NamedTuple):
    """The trend of one figure of one process after the warm-up."""

    process: str
    figure: str
    first: float
    last: float
    per_hour: float
    minutes: float

    @property
    def grown(self) -> float:
        """The fitted growth over the whole period."""
        return self.per_hour * self.minutes / 60

    @property
    def too_much(self) -> bool:
        """Whether the growth exceeds the noise allowance."""
        return self.grown > getattr(ALLOWED, self.figure)


@dataclass
class Series:
    """The timestamped samples of one process, from its start to its exit."""

    process: str
    pid: int
    samples: list[tuple[float, Footprint]] = field(default_factory=list)

    def growths(self, since: float) -> Iterator[Growth]:
        """Fit a line to each figure from a time on."""
        kept = [sample for sample in self.samples if sample[0] >= since]
        if len(kept) < 4:
            return
        minutes = (kept[-1][0] - kept[0][0]) / 60
        for number, figure in enumerate(Footprint._fields):
            points = [(at, footprint[number]) for at, footprint in kept]
            part = max(1, len(points) // 10)
            first, last = (
                statistics.median(value for _, value in some)
                for some in (points[:part], points[-part:])
            )
            yield Growth(self.process, figure, first, last, 3600 * slope(points), minutes)


def slope(points: Sequence[tuple[float, float]]) -> float:
    """Return the median slope of all pairs (Theil and Sen): single peaks do not move it."""
    spread = points[:: 1 + len(points) // _PAIRS_MAX]
    return statistics.median(
        (later[1] - earlier[1]) / (later[0] - earlier[0])
        for earlier, later in combinations(spread, 2)
    )


class Sampler:
    """Collects a series for each process of a cluster, including those that have exited."""

    def __init__(self, directory: Path) -> None:
        """Look for the data of each process below `directory`, under its name."""
        self._directory = directory
        self.series: list[Series] = []
        self._current: dict[str, Series] = {}

    def sample(self, processes: Sequence[LocalProcess]) -> None:
        """Sample each running process."""
        for process in processes:
            if not process.running:
                continue
            try:
                footprint = taken(process.pid, self._directory / process.name)
            except OSError:  # The process has just exited.
                continue
            current = self._current.get(process.name)
            if current is None or current.pid != process.pid:
                current = self._current[process.name] = Series(process.name, process.pid)
                self.series.append(current)
            current.samples.append((time.monotonic(), footprint))


def taken(pid: int, data: Path) -> Footprint:
    """Return the resource use of a process and its children."""
    memory = descriptors = threads = 0
    for one in (pid, *children_of(pid)):
        status = dict(
            line.split(":", 1) for line in Path(f"/proc/{one}/status").read_text().splitlines()
        )
        if "RssAnon" not in status:
            raise ProcessLookupError(one)
        memory += int(status["RssAnon"].split()[0])
        threads += int(status["Threads"])
        descriptors += len(list(Path(f"/proc/{one}/fd").iterdir()))
    return Footprint(memory / 1024, descriptors, threads, _disk_use(data) / (1 << 20))


def _disk_use(folder: Path) -> int:
    """Return a directory's disk use in bytes. Files may disappear during the scan."""
    total = 0
    for path in folder.rglob("*"):
        with suppress(OSError):
            total += path.lstat().st_blocks * 512
    return total
