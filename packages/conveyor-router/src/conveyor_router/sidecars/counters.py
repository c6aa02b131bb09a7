"""The stage counters from the sidecars' heartbeats, kept in the leader's memory.

Counters are cumulative since a sidecar's boot and are not written to the log. The leader keeps the
last report of each boot. When a sidecar restarts, its old counts are folded into a per-stage total,
so totals only grow during one leadership.

Two things can be missing: the last moments of a killed sidecar, and sidecars that exited before
this router became the leader. `counted_since` returns the time from which the counts are complete.

Rates are computed here, between two heartbeats of one boot, because only the leader knows when a
count arrived. Memory is bounded by sidecars times stages.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field

from google.protobuf.message import Message

from conveyor_grpc.wire.admin_pb2 import RecentCounts
from conveyor_grpc.wire.policy_report_pb2 import PolicyReport
from conveyor_grpc.wire.sidecar_pb2 import (
    DeadLetterCount,
    SidecarHeartbeatRequest,
    StageCounters,
    StageWatermark,
)
from conveyor_operations.overview.why import STUCK_MS
from conveyor_router.sidecars.recent_counts import COUNTED, RecentWindow
from conveyor_router.sidecars.vitals import ReportedVitals
from conveyor_sdk.wire.frame_pb2 import WATERMARK_STATUS_ACTIVE, WATERMARK_STATUS_IDLE

REPORTS_MAX = 100_000
"""The limit on stored stage reports. Further counters are ignored, but leases are still renewed."""

RATE_INTERVAL_MIN_MS = 1_000
"""Heartbeats that are closer together are combined into one measurement."""

RATE_AGE_MAX_MS = 30_000
"""Older rates are considered unknown."""

RATE_RECORDS_MIN = 3
"""With fewer records per heartbeat, the rate is the average over the recent window."""

REMOVED_SHOWN_MS = 3_600_000
"""How long the status lists a removed sidecar that held dead letters."""
REMOVED_MAX = 1_000

# The cumulative fields. The others are gauges, which are discarded when their boot ends.
_SUMMED = (
    "records_in",
    "records_out",
    "filtered",
    "consumed",
    "dead_lettered",
    "retried",
    "dropped",
    "duplicates",
    "bytes_in",
    "bytes_out",
    "credit_wait_ms",
    "calls",
    "calls_failed",
)
_MOMENTARY = (
    "open_records",
    "open_bytes",
    "put_off",
    "letters_refused",
    "calls_open",
    "deserted",
    "uncommitted",
    "unread",
)
_OLDEST = ("oldest_open_ms", "oldest_call_ms", "stalled_ms", "cut_wait_ms")
_StageKey = tuple[str, str]


@dataclass(slots=True)
class SidecarReport:
    """The last heartbeat of one sidecar."""

    boot_id: str
    revision_applied: int = 0
    table_age_ms: int = 0
    load: float = 0.0
    dead_letters: Sequence[DeadLetterCount] = ()
    stages: dict[_StageKey, StageCounters] = field(default_factory=dict)
    rates: dict[_StageKey, float] = field(default_factory=dict)
    measured_ms: int | None = None
    said_all: bool = False
    vitals: ReportedVitals = field(default_factory=ReportedVitals)
    heard_ms: int = 0
    recent: RecentWindow = field(default_factory=RecentWindow)
    _interval_ms: int = 0
    _measured: dict[_StageKey, int] = field(default_factory=dict)

    def measure(self, now_ms: int) -> None:
        """Update the rates, if enough time has passed since the last measurement."""
        passed_ms = RATE_INTERVAL_MIN_MS if self.measured_ms is None else now_ms - self.measured_ms
        if passed_ms < RATE_INTERVAL_MIN_MS:
            return
        counted = {key: counters.records_in for key, counters in self.stages.items()}
        if self.measured_ms is not None:
            self.rates = {
                key: max(0, records - self._measured.get(key, 0)) * 1_000 / passed_ms
                for key, records in counted.items()
            }
        self.measured_ms, self._measured, self._interval_ms = now_ms, counted, passed_ms

    def rate(self, key: _StageKey) -> float:
        """Return a stage's records per second, averaged so that gaps do not read as zero."""
        latest = self.rates[key]
        sparse = RATE_RECORDS_MIN * 1_000 / self._interval_ms
        recent = None if latest >= sparse else self.recent.counts(key, self.stages[key])
        if recent is None:
            return latest
        average = recent.records_in * 1_000 / recent.window_ms
        counters = self.stages[key]
        is_between_batches = counters.calls_open and counters.stalled_ms < STUCK_MS
        return average if average < sparse or is_between_batches else latest

    def forget(self, key: _StageKey) -> None:
        """Remove a stage whose counters start from zero again."""
        del self.stages[key]
        self.rates.pop(key, None)
        self._measured.pop(key, None)
        self.recent.forget(key)

    def open_of(self, pipeline: str) -> int:
        """Return how many records of a pipeline are unacknowledged or uncommitted.

        A sidecar that reports load without attributing it to a stage may hold records of any
        pipeline.
        """
        unexplained = self.load > 0 and not any(one.open_records for one in self.stages.values())
        own = sum(
            one.open_records + one.uncommitted
            for key, one in self.stages.items()
            if key[0] == pipeline
        )
        return own or int(unexplained)

    def has_released(self, pipeline: str, stage: str, partition: str) -> bool:
        """Return whether the sidecar reports that a draining partition has no records left."""
        counters = self.stages.get((pipeline, stage))
        return counters is not None and partition in counters.released


class CountersBook:
    """The latest reports of all sidecars, and the totals of their earlier boots."""

    def __init__(self) -> None:
        self._reports: dict[str, SidecarReport] = {}
        self._of_stage: defaultdict[_StageKey, dict[str, SidecarReport]] = defaultdict(dict)
        self._past: dict[_StageKey, StageCounters] = {}
        self._gaps: dict[str, int] = {}
        self._removed: dict[str, SidecarReport] = {}
        self._held = 0
        self.since_ms = 0

    def restart(self, now_ms: int) -> None:
        """Discard everything, because this router has just become the leader."""
        self._reports.clear()
        self._of_stage.clear()
        self._past.clear()
        self._gaps.clear()
        self._removed.clear()
        self._held = 0
        self.since_ms = now_ms

    def take(
        self, heartbeat: SidecarHeartbeatRequest, now_ms: int, wall_ms: int = 0
    ) -> SidecarReport:
        """Store a heartbeat that arrived at monotonic time `now_ms` and Unix time `wall_ms`."""
        report = self._reports.get(heartbeat.sidecar_id)
        if report is None or report.boot_id != heartbeat.boot_id:
            self._fold(heartbeat.sidecar_id, report, wall_ms)
            report = self._reports[heartbeat.sidecar_id] = SidecarReport(heartbeat.boot_id)
        self._removed.pop(heartbeat.sidecar_id, None)
        report.heard_ms = now_ms
        report.said_all = False
        report.revision_applied = heartbeat.revision_applied
        report.table_age_ms = heartbeat.table_age_ms
        report.load = heartbeat.load
        report.dead_letters = tuple(heartbeat.dead_letters)
        named = {(one.pipeline, one.stage): one for one in heartbeat.stages}
        for key, ended in report.stages.items():
            if key not in named:
                # The stage no longer runs here. Keep its counters and clear its gauges.
                for name in (*_MOMENTARY, *_OLDEST):
                    setattr(ended, name, 0)
                ended.ClearField("released")
                ended.ClearField("watermark")
                ended.ClearField("backlog")
                ended.ClearField("policies")
        for key, counters in named.items():
            if key not in report.stages:
                if self._held >= REPORTS_MAX:
                    continue
                self._held += 1
                self._of_stage[key][heartbeat.sidecar_id] = report
            report.stages[key] = counters
        report.measure(now_ms)
        report.recent.update(report.stages, now_ms)
        return report

    def leave(self, sidecar_id: str) -> None:
        """Mark a sidecar's last heartbeat as final, because it is shutting down gracefully."""
        report = self._reports.get(sidecar_id)
        if report is not None:
            report.said_all = True

    def forget(self, sidecar_ids: Iterable[str], wall_ms: int = 0) -> None:
        """Fold the reports of sidecars that were removed at `wall_ms` into the totals."""
        for sidecar_id in sidecar_ids:
            report = self._reports.pop(sidecar_id, None)
            self._fold(sidecar_id, report, wall_ms)
            if report is not None and any(held.records for held in report.dead_letters):
                self._removed[sidecar_id] = SidecarReport(
                    report.boot_id, dead_letters=report.dead_letters, heard_ms=report.heard_ms
                )
                if len(self._removed) > REMOVED_MAX:
                    del self._removed[next(iter(self._removed))]

    def removed_with_letters(self, now_ms: int) -> dict[str, SidecarReport]:
        """Return the recently removed sidecars that held dead letters, by ID."""
        since_ms = now_ms - REMOVED_SHOWN_MS
        return {name: one for name, one in self._removed.items() if one.heard_ms > since_ms}

    def counted_since(self, pipeline: str, created_ms: int) -> tuple[int, bool]:
        """Return since when a pipeline's counts are complete, and whether that is its whole life.

        Args:
            pipeline: The pipeline's ID.
            created_ms: Its creation time. Both this and the result are Unix time.
        """
        since_ms = max(created_ms, self.since_ms, self._gaps.get(pipeline, 0))
        return since_ms, since_ms == created_ms

    def begin(self, pipeline: str) -> None:
        """Discard the counts of an earlier pipeline with the same name."""
        for key in [key for key in self._of_stage if key[0] == pipeline]:
            for report in self._of_stage.pop(key).values():
                report.forget(key)
                self._held -= 1
        for key in [key for key in self._past if key[0] == pipeline]:
            del self._past[key]
        self._gaps.pop(pipeline, None)

    def keep_only(
        self, sidecar_ids: Iterable[str], pipelines: Iterable[str], wall_ms: int = 0
    ) -> None:
        """Fold the sidecars that are not in `sidecar_ids`, and drop deleted pipelines' totals."""
        known, running = set(sidecar_ids), set(pipelines)
        gone = [sidecar_id for sidecar_id in self._reports if sidecar_id not in known]
        self.forget(gone, wall_ms)
        for key in [key for key in self._past if key[0] not in running]:
            del self._past[key]
        for pipeline in self._gaps.keys() - running:
            del self._gaps[pipeline]

    def report(self, sidecar_id: str) -> SidecarReport | None:
        """Return the last heartbeat that this leader received from a sidecar."""
        return self._reports.get(sidecar_id)

    def reporters(self, pipeline: str, stage: str) -> dict[str, SidecarReport]:
        """Return the reports that include a stage, by sidecar."""
        return self._of_stage.get((pipeline, stage), {})

    def redriven(self) -> frozenset[str]:
        """Return the pipelines that have a redrive in progress."""
        return frozenset(
            held.pipeline
            for report in self._reports.values()
            for held in report.dead_letters
            if held.redriving
        )

    def dead_letters_kept(self) -> Counter[str]:
        """Return the number of stored dead letters of each pipeline."""
        kept: Counter[str] = Counter()
        for report in self._reports.values():
            for held in report.dead_letters:
                kept[held.pipeline] += held.records
        return kept

    def at(self, sidecar_id: str, pipeline: str, stage: str) -> StageCounters | None:
        """Return a stage's counters on one sidecar, since its boot."""
        report = self._reports.get(sidecar_id)
        return None if report is None else report.stages.get((pipeline, stage))

    def total(self, pipeline: str, stage: str) -> StageCounters:
        """Return a stage's counters since `since_ms`, summed over all sidecars and boots."""
        total = StageCounters(pipeline=pipeline, stage=stage)
        said: list[StageWatermark] = []
        trouble = -1, False
        past = self._past.get((pipeline, stage))
        if past is not None:
            _add(total, past, _SUMMED)
        for report in self._reports_on(pipeline, stage):
            counters = report.stages[pipeline, stage]
            _add(total, counters, _SUMMED + _MOMENTARY)
            for name in _OLDEST:
                setattr(total, name, max(getattr(total, name), getattr(counters, name)))
            troubled = counters.put_off + counters.unread + counters.letters_refused
            troubled += counters.stalled_ms > counters.oldest_call_ms
            rank = troubled, counters.dead_lettered > 0
            if counters.last_error and rank > trouble:
                total.last_error, trouble = counters.last_error, rank
            if counters.HasField("backlog"):
                total.backlog = min(total.backlog + counters.backlog, 2**63)
            if counters.HasField("watermark"):
                said.append(counters.watermark)
        if said:
            total.watermark.CopyFrom(_together(said))
        return total

    def rate(self, pipeline: str, stage: str, now_ms: int) -> float | None:
        """Return a stage's input rate in records per second, or None if it is not known yet."""
        key = pipeline, stage
        rates = [
            report.rate(key) for report in self._current_on(key, now_ms) if key in report.rates
        ]
        return sum(rates) if rates else None

    def policies(self, pipeline: str, stage: str, now_ms: int) -> list[PolicyReport]:
        """Return the sidecars' recent reports on a stage's routing policies."""
        key = pipeline, stage
        return [one for at in self._current_on(key, now_ms) for one in at.stages[key].policies]

    def recent(self, pipeline: str, stage: str, now_ms: int) -> RecentCounts | None:
        """Return a stage's counts over about the last minute, or None if they are unknown."""
        key = pipeline, stage
        total: RecentCounts | None = None
        for report in self._current_on(key, now_ms):
            part = report.recent.counts(key, report.stages[key])
            if total is None:
                total = part
            elif part is not None:
                total.window_ms = max(total.window_ms, part.window_ms)
                _add(total, part, COUNTED)
        return total

    def _current_on(self, key: _StageKey, now_ms: int) -> list[SidecarReport]:
        """Return the reports on a stage that are recent enough for rates."""
        return [
            report
            for report in self._reports_on(*key)
            if report.measured_ms is not None and now_ms - report.measured_ms <= RATE_AGE_MAX_MS
        ]

    def _reports_on(self, pipeline: str, stage: str) -> Collection[SidecarReport]:
        """Return the reports that include a stage."""
        return self.reporters(pipeline, stage).values()

    def _fold(self, sidecar_id: str, report: SidecarReport | None, wall_ms: int) -> None:
        if report is None:
            return
        for (pipeline, stage), counters in report.stages.items():
            del self._of_stage[pipeline, stage][sidecar_id]
            if not self._of_stage[pipeline, stage]:
                del self._of_stage[pipeline, stage]
            if not report.said_all:
                self._gaps[pipeline] = wall_ms
            past = self._past.setdefault(
                (pipeline, stage), StageCounters(pipeline=pipeline, stage=stage)
            )
            _add(past, counters, _SUMMED)
        self._held -= len(report.stages)


def _together(said: Sequence[StageWatermark]) -> StageWatermark:
    """Return the minimum of the active watermarks, or the maximum if none is active."""
    waited = [one for one in said if one.status == WATERMARK_STATUS_ACTIVE]
    if waited:
        return min(waited, key=_event_time)
    latest = max(said, key=_event_time)
    idle = any(one.status == WATERMARK_STATUS_IDLE for one in said)
    status = WATERMARK_STATUS_IDLE if idle else latest.status
    known = latest.HasField("event_time")
    return StageWatermark(event_time=latest.event_time if known else None, status=status)


def _event_time(watermark: StageWatermark) -> tuple[bool, int]:
    """Return a sort key in which an unknown watermark comes first."""
    return watermark.HasField("event_time"), watermark.event_time.ToNanoseconds()


def _add(total: Message, part: Message, names: Iterable[str]) -> None:
    for name in names:
        setattr(total, name, getattr(total, name) + getattr(part, name))
