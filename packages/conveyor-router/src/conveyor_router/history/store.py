"""One router's copy of the history. Merging copies is idempotent and only adds information."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from conveyor_grpc.wire import history_pb2 as wire
from conveyor_raft.router import RouterState
from conveyor_router.history import series
from conveyor_router.history.manifests import Version, retained
from conveyor_router.history.series import Point, Series, percentiles, summary

PIPELINES_MAX = 2_000
"""Further pipelines have no history."""
MARKS_MAX = 50
PAGE_BYTES = 128 << 10
OBSERVED_MAX = 50
"""The number of new manifests that one call of `observe` parses."""

_STEPS_TOGETHER = series.DAY_STEP_MS // series.HOUR_STEP_MS


class Mark(NamedTuple):
    """An event that the charts show."""

    at_ms: int
    text: str


class Marks:
    """The most recent events of one kind."""

    def __init__(self) -> None:
        self._marks: list[Mark] = []

    def add(self, marks: Iterable[Mark | wire.HistoryMark]) -> None:
        """Add the events that are not known yet."""
        if new := {Mark(one.at_ms, one.text) for one in marks}:
            self._marks = sorted(new.union(self._marks))[-MARKS_MAX:]

    def since(self, since_ms: int) -> list[wire.HistoryMark]:
        """Return the events from a time on, oldest first."""
        return [wire.HistoryMark(at_ms=at, text=text) for at, text in self._marks if at >= since_ms]


class PipelineHistory:
    """The history of one pipeline, from its creation until its deletion."""

    def __init__(self, created_ms: int) -> None:
        self.created_ms = created_ms
        self.hour = Series(series.HOUR_STEP_MS, series.HOUR_STEPS)
        self.day = Series(series.DAY_STEP_MS, series.DAY_STEPS)
        self.versions: list[Version] = []
        self.observed_version = 0
        self.outages = Marks()
        self._newest_step = 0
        self._latency: dict[int, float] = {}

    def add(self, step: int, figures: Sequence[float], latency: Mapping[int, float]) -> None:
        """Record the rates and gauges of a step of the hour, and update the day's point."""
        self.hour.put(Point(step, 1, [*figures, *percentiles(latency)]))
        day_step = step // _STEPS_TOGETHER
        if day_step != self._newest_step // _STEPS_TOGETHER:
            self._latency = {}
        self._newest_step = step
        for bound, records in latency.items():  # Percentiles cannot be averaged.
            self._latency[bound] = self._latency.get(bound, 0) + records
        points = list(self.hour.points(range(day_step * _STEPS_TOGETHER, step + 1)))
        self.day.put(Point(day_step, len(points), summary(points) + percentiles(self._latency)))

    def copy(self, pipeline: str, since_ms: int, now_ms: int) -> wire.PipelineHistory:
        """Return the history from `since_ms` on."""
        versions = [one for one in self.versions if one.applied_ms >= since_ms]
        return wire.PipelineHistory(
            pipeline=pipeline,
            created_ms=self.created_ms,
            hour=self.hour.packed(self.hour.steps(now_ms, since_ms)),
            day=self.day.packed(self.day.steps(now_ms, since_ms)),
            newest_step=self._newest_step,
            latency=self._latency,
            versions=[wire.ManifestVersion(**one._asdict()) for one in versions],
            outages=self.outages.since(since_ms),
        )

    def merge(self, copy: wire.PipelineHistory, now_ms: int) -> None:
        """Add what another router knows."""
        self.hour.merge(copy.hour, now_ms)
        self.day.merge(copy.day, now_ms)
        if copy.newest_step > self._newest_step:
            self._newest_step, self._latency = copy.newest_step, dict(copy.latency)
        self.outages.add(copy.outages)
        if copy.versions:
            others = [
                Version(one.version, one.applied_ms, one.fingerprint, one.document)
                for one in copy.versions
            ]
            self.versions = retained(self.versions + others)


class HistoryStore:
    """The histories of all pipelines, and the cluster's leader elections."""

    def __init__(self) -> None:
        self.pipelines: dict[str, PipelineHistory] = {}
        self.elections = Marks()

    def observe(self, state: RouterState) -> None:
        """Record new manifest versions, and discard the histories of deleted pipelines."""
        self._discard_unknown(state)
        parsed = 0
        for name, record in state.pipelines.items():
            history = self._of(name, record.created_ms)
            if history is not None and history.observed_version != record.version:
                history.observed_version = record.version
                history.versions = retained([*history.versions, Version.of(record)])
                parsed += 1
                if parsed == OBSERVED_MAX:
                    return

    def page(self, since_ms: int, after: str, now_ms: int) -> wire.CopyHistoryResponse:
        """Return the histories from `since_ms` on, of the pipelines that follow `after`."""
        page, size = wire.CopyHistoryResponse(elections=self.elections.since(since_ms)), 0
        for name in sorted(name for name in self.pipelines if name > after):
            page.pipelines.append(self.pipelines[name].copy(name, since_ms, now_ms))
            # Gaps take time to scan as well, so a whole history counts as if it had none.
            size += max(page.pipelines[-1].ByteSize(), 1 << 10 if since_ms else 16 << 10)
            if size >= PAGE_BYTES:
                page.next = name
                break
        return page

    def merge(self, page: wire.CopyHistoryResponse, now_ms: int) -> None:
        """Add a page of another router's history."""
        self.elections.add(page.elections)
        for copy in page.pipelines:
            if history := self._of(copy.pipeline, copy.created_ms):
                history.merge(copy, now_ms)

    def _discard_unknown(self, state: RouterState) -> None:
        """Discard what was deleted, or undone by a restore from a backup.

        Anything newer than the state is kept, because this router may be catching up.
        """
        for name, history in list(self.pipelines.items()):
            record, versions = state.pipelines.get(name), history.versions
            if record is None or record.created_ms != history.created_ms:
                if history.created_ms < state.latest_ms:
                    del self.pipelines[name]
            elif versions and record.updated_ms < versions[-1].applied_ms < state.latest_ms:
                history.versions, history.observed_version = versions[:-1], 0

    def _of(self, name: str, created_ms: int) -> PipelineHistory | None:
        """Return a pipeline's history; None if there is no room or a newer one has its name."""
        found = self.pipelines.get(name)
        if found is None and len(self.pipelines) >= PIPELINES_MAX:
            return None
        if found is None or found.created_ms < created_ms:
            found = self.pipelines[name] = PipelineHistory(created_ms)
        return found if found.created_ms == created_ms else None
