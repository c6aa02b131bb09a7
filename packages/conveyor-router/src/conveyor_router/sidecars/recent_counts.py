"""The counts of one sidecar's stages over about the last minute.

Two snapshots of the cumulative counters alternate as the start of the window, so memory does not
depend on the heartbeat rate.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from conveyor_grpc.wire.admin_pb2 import RecentCounts
from conveyor_grpc.wire.sidecar_pb2 import StageCounters

SNAPSHOT_INTERVAL_MS = 30_000
"""The window spans between one and two of these intervals."""
COUNTED = ("records_in", "records_out", "filtered", "dead_lettered", "dropped")

StageKey = tuple[str, str]
"""A pipeline and one of its stages."""


class _Snapshot(NamedTuple):
    at_ms: int
    counts: tuple[int, ...] = (0,) * len(COUNTED)


class RecentWindow:
    """The sliding window of one boot of a sidecar."""

    __slots__ = ("_newer", "_older", "_snapshot_ms", "_updated_ms")

    def __init__(self) -> None:
        self._older: dict[StageKey, _Snapshot] = {}
        self._newer: dict[StageKey, _Snapshot] = {}
        self._snapshot_ms: int | None = None
        self._updated_ms = 0

    def update(self, stages: Mapping[StageKey, StageCounters], now_ms: int) -> None:
        """Update the window with the counters of a heartbeat."""
        if self._snapshot_ms is not None and len(stages) > len(self._newer):
            for key in stages.keys() - self._newer.keys():  # Started since the last heartbeat.
                self._older[key] = self._newer[key] = _Snapshot(self._updated_ms)
        if self._snapshot_ms is None or now_ms - self._snapshot_ms >= SNAPSHOT_INTERVAL_MS:
            snapshots = {
                key: _Snapshot(now_ms, tuple(getattr(counters, name) for name in COUNTED))
                for key, counters in stages.items()
            }
            self._older, self._newer = self._newer or dict(snapshots), snapshots
            self._snapshot_ms = now_ms
        self._updated_ms = now_ms

    def forget(self, key: StageKey) -> None:
        """Remove a stage whose counters start from zero again."""
        self._older.pop(key, None)
        self._newer.pop(key, None)

    def counts(self, key: StageKey, latest: StageCounters) -> RecentCounts | None:
        """Return the counts up to the last heartbeat, or None before the second heartbeat."""
        start = self._older.get(key)
        if start is None or start.at_ms >= self._updated_ms:
            return None
        added = {
            name: max(0, getattr(latest, name) - before)
            for name, before in zip(COUNTED, start.counts, strict=True)
        }
        return RecentCounts(window_ms=self._updated_ms - start.at_ms, **added)
