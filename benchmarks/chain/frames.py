"""The benchmark's records, and the sink's statistics about them.

The first record of every frame starts with the time at which the source sent it. All processes
share one machine's monotonic clock, so the sink can compute each frame's latency.
"""

from __future__ import annotations

import json
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from conveyor_sdk.carrier import record_field
from conveyor_sdk.wire import record_pb2

STAMP_BYTES = 8
HEAD_BYTES = 4
"""The approximate protobuf overhead per payload."""


def stamp() -> bytes:
    """Return the current time, encoded as the prefix of a payload."""
    return time.monotonic_ns().to_bytes(STAMP_BYTES, "little")


class Frames:
    """Builds frames of equal records, from prebuilt bytes or one by one as the SDK does."""

    def __init__(self, config: Mapping[str, str]) -> None:
        self.records = int(config["frame"])
        self._padding = bytes(int(config["record_bytes"]) - HEAD_BYTES - STAMP_BYTES)
        others = self._record(bytes(STAMP_BYTES)) * (self.records - 1)
        self._others = None if config["services"] == "sdk" else others

    def next(self) -> bytes:
        """Return a frame's encoded `records` fields, stamped with the current time."""
        if self._others is None:
            return b"".join([self._record(stamp()) for _ in range(self.records)])
        return self._record(stamp()) + self._others

    def _record(self, start: bytes) -> bytes:
        record = record_pb2.Record(payload=start + self._padding)
        return record_field(record.SerializeToString())


@dataclass
class Arrivals:
    """A sink's statistics for one run. They are written to the report when it completes."""

    config: Mapping[str, str]
    records: int = 0
    first: float = 0.0
    last: float = 0.0
    ages_ns: list[int] = field(default_factory=list)

    def note(self, records: int, payload: bytes) -> None:
        """Count a frame, given the payload of its first record."""
        now = time.monotonic_ns()
        if emitted := int.from_bytes(payload[:STAMP_BYTES], "little"):
            self.ages_ns.append(now - emitted)
        self.last = now / 1e9
        self.first = self.first or self.last
        complete = self.records >= int(self.config["count"])
        self.records += records
        if not complete and self.records >= int(self.config["count"]):
            self._report()

    def _report(self) -> None:
        # Skip the first frames, which waited for connections to open.
        ages = sorted(self.ages_ns[len(self.ages_ns) // 4 :])
        report = Path(self.config["report"])
        whole = report.with_suffix(".part")
        found = {
            "seconds": self.last - self.first,
            "p50_ms": ages[len(ages) // 2] / 1e6,
            "p99_ms": ages[len(ages) * 99 // 100] / 1e6,
        }
        whole.write_text(json.dumps(found), encoding="utf-8")
        whole.rename(report)


class AllArrivals:
    """A sink's runs, keyed by report path."""

    def __init__(self) -> None:
        self._runs: dict[str, Arrivals] = {}

    def of(self, config: Mapping[str, str]) -> Arrivals:
        """Return the run that a frame belongs to."""
        report = config["report"]
        if report not in self._runs:
            self._runs[report] = Arrivals(dict(config))
        return self._runs[report]
