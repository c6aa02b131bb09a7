"""The checkpoint status of schedules and clients, kept in the leader's memory.

Reports are not written to the log. A new leader knows only later reports, which `--every` repeats.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from conveyor_grpc.wire.admin_pb2 import CheckpointReport
from conveyor_raft.router import PipelineRecord
from conveyor_router.duties.checkpoints.locations import CheckpointLocations

PLACES_MAX = 4
"""The number of storage locations kept per pipeline. The least recently reported is evicted."""
TEXT_MAX = 512


class _ReceivedReport(NamedTuple):
    report: CheckpointReport
    at_ms: int

    def as_of(self, now_ms: int) -> CheckpointReport:
        """Return the report with its age advanced to `now_ms`."""
        report = CheckpointReport()
        report.CopyFrom(self.report)
        if report.HasField("stored_ago_ms"):
            report.stored_ago_ms = min(report.stored_ago_ms + now_ms - self.at_ms, 2**63)
        return report


class CheckpointReports:
    """The latest report for each pipeline and storage location. Times are monotonic."""

    def __init__(self) -> None:
        self._heard: dict[tuple[str, int], dict[str, _ReceivedReport]] = {}
        """Keyed by pipeline and incarnation."""
        self.scheduled: dict[str, Callable[[], CheckpointReport]] = {}
        """Returns the status of each pipeline's schedule, while this router is the leader."""
        self.locations = CheckpointLocations(is_local=False)
        """The locations that schedules may use."""

    def clear(self) -> None:
        """Discard all reports, because another leader may have received newer ones."""
        self._heard.clear()

    def keep_only(self, pipelines: Mapping[str, PipelineRecord]) -> None:
        """Discard the reports of deleted pipelines."""
        for name, created_ms in [*self._heard]:
            if name not in pipelines or pipelines[name].created_ms != created_ms:
                del self._heard[name, created_ms]

    def take(self, record: PipelineRecord, told: CheckpointReport, now_ms: int) -> None:
        """Store a report. If it has no stored checkpoint, keep the previous report's."""
        places = self._heard.setdefault((record.pipeline_id, record.created_ms), {})
        report = CheckpointReport(
            place=told.place[:TEXT_MAX],
            failure=told.failure[:TEXT_MAX],
            slow=told.slow,
            every_ms=told.every_ms,
        )
        before = places.pop(report.place, None)
        stored = told
        if before is not None and not told.HasField("stored_ago_ms"):
            stored = before.as_of(now_ms)
        if stored.HasField("stored_ago_ms"):
            report.stored_ago_ms, report.rested_ms = stored.stored_ago_ms, stored.rested_ms
        if told.HasField("stored_ago_ms") and not told.failure and not told.every_ms:
            # Drop one-off failures in other locations, so that a mistyped path is not shown
            # forever.
            for place, one in [*places.items()]:
                if not one.report.HasField("stored_ago_ms") and not one.report.every_ms:
                    del places[place]
        places[report.place] = _ReceivedReport(report, now_ms)
        if len(places) > PLACES_MAX:
            del places[next(iter(places))]

    def of(self, record: PipelineRecord, now_ms: int) -> list[CheckpointReport]:
        """Return a pipeline's reports, sorted by location. A schedule's takes precedence."""
        places = self._heard.get((record.pipeline_id, record.created_ms), {})
        reports = {place: one.as_of(now_ms) for place, one in places.items()}
        if scheduled := self.scheduled.get(record.pipeline_id):
            report = scheduled()
            report.failure = report.failure[:TEXT_MAX]
            reports[report.place] = report
        return [reports[place] for place in sorted(reports)]
