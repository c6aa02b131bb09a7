"""Decide whether `conveyor run` should keep waiting for a pipeline. This module is pure."""

from __future__ import annotations

from collections.abc import Mapping

from conveyor_cli.dev.reopening import offered
from conveyor_grpc.wire.admin_pb2 import PipelineStatusResponse
from conveyor_operations.overview.breakers import open_breaker
from conveyor_operations.overview.why import WAITS_FOR_SECRET, WAITS_FOR_TABLES, is_stuck
from conveyor_sdk.wire.info_pb2 import ServiceDescription


class Progress:
    """Follows one pipeline through a run.

    Attributes:
        is_done: Whether it has processed all its input.
        is_stream: Whether it has started with an unbounded source, and so is retried indefinitely.
        stall: Why it has been failing without progress for the timeout, or an empty string.
    """

    def __init__(self, stall_timeout_s: float) -> None:
        self.is_done = False
        self.is_stream = False
        self.stall = ""
        self._timeout_s = stall_timeout_s
        self._failed_s = 0.0
        self._failed_at: float | None = None
        self._committed = 0

    def observe(
        self, status: PipelineStatusResponse, services: Mapping[str, ServiceDescription], now: float
    ) -> None:
        """Take in the pipeline's current status, and the service of each stage."""
        stages = [one for one in status.stages if one.kind == "Source"]
        sources = {one.stage: services[one.stage] for one in stages if one.stage in services}
        phase, problem = status.summary.phase, _problem(status, sources)
        runs = phase == "Running" and all(one.instances for one in status.stages)
        # A source that applications push to has an instance, but no service of this project.
        is_bounded = len(sources) == len(stages) and all(one.bounded for one in sources.values())
        if runs:
            self.is_stream = not is_bounded
        # The routers wait for the first partition of an empty inbox, but a scheduled job must end.
        is_empty = runs and is_bounded and all(one.no_partitions for one in sources.values())
        is_empty = is_empty and not any(one.ordinal for one in status.positions)
        committed = sum(one.ordinal for one in status.positions)
        if breaker := open_breaker(status):  # The dead letters that it releases are no progress.
            self._committed, problem = committed, f"{breaker.problem}; {breaker.remedy}"
        elif committed != self._committed:
            self._committed, self._failed_s, self._failed_at = committed, 0.0, None
        is_done = phase == "Completed" or is_empty
        self.fails("" if is_done or self.is_stream or not status.summary.enabled else problem, now)
        self.is_done = is_done

    def fails(self, problem: str, now: float) -> None:
        """Record what holds the pipeline up now, if anything.

        Only progress resets the timeout, because a crashing service looks healthy at each restart.
        """
        if problem and self._failed_at is not None:
            self._failed_s += now - self._failed_at
        self._failed_at = now if problem else None
        self.is_done, self.stall = False, problem if self._failed_s >= self._timeout_s else ""


def _problem(status: PipelineStatusResponse, sources: Mapping[str, ServiceDescription]) -> str:
    """Return what holds the pipeline up. A call that is merely slow is not a problem."""
    if status.summary.phase != "Running" or not all(one.instances for one in status.stages):
        return status.summary.reason or f"it is {status.summary.phase.lower()}"
    for stage in status.stages:
        total = stage.total
        waits = total.last_error.startswith((*WAITS_FOR_SECRET, WAITS_FOR_TABLES))
        fails = total.put_off or total.unread or total.letters_refused or total.deserted
        if waits or fails or is_stuck(total):
            return f"stage {stage.stage!r}: {total.last_error or 'its service is unavailable'}"
    names = {stage: offered(source) for stage, source in sources.items()}
    for one in status.positions:
        if one.stage in names and not one.finished and one.partition not in names[one.stage]:
            return f"source {one.stage!r} has lost the unfinished partition {one.partition!r}"
    unfinished = {one.stage for one in status.positions if not one.finished} & names.keys()
    empty = [stage for stage, partitions in names.items() if not partitions]
    return f"source {empty[0]!r} has no partitions" if empty and not unfinished else ""
