"""Generate the input files from New York's flights of 2013, and cache them under `build/jobs/`.

Scale 1 is the year six times over, in the order of the scheduled hours. Each copy's `time_hour` is
365 days after the previous one's. A smaller scale is a prefix of that.
"""

from __future__ import annotations

import csv
import itertools
import json
import math
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

from whole_jobs.nexmark import events, queries

ROOT = Path(__file__).resolve().parents[2]
CACHE = ROOT / "build" / "jobs"
FLIGHTS_PER_COPY = 336_776
COPIES = 6
NEXMARK_EVENTS = 2_000_000
YEARS_MAX = 30
"""Further copies share these years under other airport codes, so no time precedes 1970."""
STRINGS = {"carrier", "tailnum", "origin", "dest", "time_hour"}
WEATHER = ("origin", "temp", "wind_speed", "visib", "time_hour")
ROWS_PER_SMALL_FILE = 10
ROWS_AT_SCALE_1 = {"stream": 300_000, "files": 1_000_000, "files-tenth": 100_000}
"""The jobs that read only a prefix of the flights."""

Row = dict[str, Any]


@dataclass(frozen=True)
class Inputs:
    """The input files of one scale. Each is generated when it is first requested."""

    scale: float

    @property
    def rows(self) -> int:
        """The number of flights."""
        return max(1, round(self.scale * COPIES * FLIGHTS_PER_COPY))

    @property
    def directory(self) -> Path:
        """The directory of the files."""
        return CACHE / f"input-{self.rows}"

    def of(self, job: str) -> Inputs:
        """Return the input of a job at this scale."""
        if job in queries.QUERIES:
            return Events(self.scale)
        whole = COPIES * FLIGHTS_PER_COPY
        return Inputs(self.scale * (ROWS_AT_SCALE_1.get(job, whole) / whole))

    def prepare(self, name: str) -> None:
        """Generate a file or a directory, unless it is cached."""
        path = self.directory / name
        if path.exists():
            return
        print(f"generating {path.relative_to(ROOT)}", file=sys.stderr)
        path.parent.mkdir(parents=True, exist_ok=True)
        partial = path.with_name(f".{path.name}.partial")
        self._write(name, partial)
        partial.replace(path)

    def _write(self, name: str, path: Path) -> None:
        if name == "small":
            self._split(path)
        else:
            with path.open("w") as file:
                file.writelines(self._lines(name))

    def _split(self, directory: Path) -> None:
        """Divide the lines of `flights.jsonl` among small files."""
        self.prepare("flights.jsonl")
        directory.mkdir(exist_ok=True)
        with (self.directory / "flights.jsonl").open() as lines:
            for number in range(math.ceil(self.rows / ROWS_PER_SMALL_FILE)):
                text = "".join(itertools.islice(lines, ROWS_PER_SMALL_FILE))
                (directory / f"{number:08}.jsonl").write_text(text)

    def _lines(self, name: str) -> Iterable[str]:
        if name == "weather.jsonl":
            reports = [{key: row[key] for key in WEATHER} for row in _read("weather.csv", float)]
            return self._repeated(reports, _json_prefix, '"}\n', len(reports))
        flights = _read("flights.csv", int)
        if name == "flights.csv":
            lines = self._repeated(flights, _csv_prefix, "\n", FLIGHTS_PER_COPY)
            return itertools.chain([",".join(flights[0]) + "\n"], lines)
        lines = self._repeated(flights, _json_prefix, '"}\n', FLIGHTS_PER_COPY)
        if name == "flights.jsonl":
            return lines
        if name == "without-nulls.jsonl":
            named = (line.replace('"tailnum": null', '"tailnum": "unknown"') for line in lines)
            return (line.replace(": null", ": 0") for line in named)
        return itertools.islice(lines, HALVES.index(name), None, 2)

    def _repeated(
        self, rows: list[Row], prefix: Callable[[Row], str], suffix: str, per_copy: int
    ) -> Iterator[str]:
        """Return the lines of all copies. `prefix` formats a row up to its time."""
        copies = max(COPIES, math.ceil(self.rows / FLIGHTS_PER_COPY))
        layers = math.ceil(copies / YEARS_MAX)
        years = math.ceil(copies / layers)
        hours: defaultdict[datetime, list[str]] = defaultdict(list)
        for layer, row in itertools.product(range(layers), rows):
            renamed = {**row, "origin": f"{row['origin']}{layer or ''}", "time_hour": ""}
            hours[datetime.fromisoformat(row["time_hour"])].append(prefix(renamed))

        def lines() -> Iterator[str]:
            for year, hour in itertools.product(range(COPIES - years, COPIES), sorted(hours)):
                end = f"{hour + timedelta(days=365 * year):%Y-%m-%dT%H:%M:%SZ}{suffix}"
                yield from (start + end for start in hours[hour])

        return itertools.islice(lines(), math.ceil(self.rows * per_copy / FLIGHTS_PER_COPY))


class Events(Inputs):
    """The input of the Nexmark queries: a directory for each stream."""

    @property
    def rows(self) -> int:
        """The number of events in all streams."""
        return max(1, round(self.scale * NEXMARK_EVENTS))

    def _write(self, name: str, path: Path) -> None:
        events.write_stream(name, self.rows, path)


HALVES = ("halves/even.jsonl", "halves/odd.jsonl")
"""The lines of `flights.jsonl`, alternating between two files."""


def _read(name: str, number: Callable[[str], float]) -> list[Row]:
    """Return the typed rows of one of the data set's files."""
    original = CACHE / "nycflights13"
    if not (original / name).exists():
        script = ROOT / "examples" / "flights" / "dataset.py"
        subprocess.run([sys.executable, script, original], check=True, stdout=sys.stderr)
    with (original / name).open(newline="") as file:
        return [
            {
                key: None if cell == "NA" else cell if key in STRINGS else number(cell)
                for key, cell in row.items()
            }
            for row in csv.DictReader(file)
        ]


def _json_prefix(row: Row) -> str:
    return json.dumps(row).removesuffix('"}')


def _csv_prefix(row: Row) -> str:
    return ",".join("" if value is None else str(value) for value in row.values())
