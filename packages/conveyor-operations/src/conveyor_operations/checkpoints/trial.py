"""Decide whether a pipeline's new version works, by watching its status for a while."""

from __future__ import annotations

import asyncio
import time

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import DeadlineError, NotLeaderError, NotReadyError, UnreachableError
from conveyor_grpc.wire.admin_pb2 import PipelineStatusResponse
from conveyor_operations.checkpoints.pause import document_now
from conveyor_operations.errors import (
    IndeterminateError,
)
from conveyor_operations.overview.breakers import open_breaker
from conveyor_operations.overview.figures import counted
from conveyor_operations.overview.why import explain
from conveyor_operations.pipelines.reference import PipelineRef
from conveyor_registry.model import Pipeline, document_of
from conveyor_registry.model.short_pause import switched

POLL_S = 0.25
LASTING_SHARE = 0.25
"""A problem fails the trial only if it lasts for this share of the watch period."""


class Trial:
    """Evaluates successive statuses of a pipeline's new version.

    Args:
        before: The status at the savepoint.
        watch_s: How long the new version must run.
        dead_letters_max: How many records it may dead-letter in that time.

    Attributes:
        has_run: Whether the new version was ever seen to start.
    """

    def __init__(
        self, before: PipelineStatusResponse, watch_s: float, dead_letters_max: int
    ) -> None:
        self.watch_s = watch_s
        self.has_run = False
        self._before = before
        self._dead_letters_max = dead_letters_max
        self._ended = self._ended_in(before)
        self._moved_s = self._well_s = 0.0

    def verdict(self, status: PipelineStatusResponse, passed_s: float) -> str | None:
        """Return why the version failed, an empty string if it passed, or None if undecided."""
        summary, lasting_s = status.summary, self.watch_s * LASTING_SHARE
        self.has_run = self.has_run or summary.phase not in {"Stopped", "Pending"}
        if (dead := self.since(status, "dead_lettered")) > self._dead_letters_max:
            return f"{counted(dead, 'record was', 'records were')} dead-lettered"
        if (breaker := open_breaker(status)) and dead + breaker.held > self._dead_letters_max:
            return breaker.problem
        if summary.phase in {"Completed", "Failed"}:
            return "" if summary.phase == "Completed" else explain(status).sentence
        if (ended := self._ended_in(status)) != self._ended:
            self._ended, self._moved_s = ended, passed_s
        trouble = self._trouble(status, min(passed_s - self._moved_s, _waits_s(status)))
        if not trouble:
            self._well_s = passed_s
        if passed_s < self.watch_s:
            return None
        if trouble:
            return trouble if passed_s - self._well_s >= lasting_s else None
        return None if summary.paused_for else ""

    def since(self, status: PipelineStatusResponse, counter: str, kind: str = "") -> int:
        """Return a counter's increase since the savepoint, over all stages or those of one kind."""
        before = {one.stage: getattr(one.total, counter) for one in self._before.stages}
        return sum(
            max(0, int(getattr(one.total, counter) - before.get(one.stage, 0)))
            for one in status.stages
            if kind in {"", one.kind}
        )

    def _trouble(self, status: PipelineStatusResponse, still_s: float) -> str:
        """Return the current problem, if any. `still_s` is how long records have been stalled."""
        found = explain(status)
        if found.blocks or not (status.summary.phase == "Running" or status.summary.paused_for):
            return found.sentence
        if still_s >= self.watch_s * LASTING_SHARE:
            return (
                f"no records are being acknowledged: {found.sentence}"
                if found.culprit
                else "no records are being acknowledged"
            )
        return ""

    def _ended_in(self, status: PipelineStatusResponse) -> tuple[int, int]:
        """Return counters that change whenever records are acknowledged."""
        read = sum(one.ordinal for one in status.positions)
        return read, self.since(status, "records_out", "Sink")


def _waits_s(status: PipelineStatusResponse) -> float:
    """Return the age of the oldest in-flight record in seconds."""
    return max((one.total.oldest_open_ms for one in status.stages), default=0) / 1_000


async def watch(
    client: RouterAdminClient, document: Pipeline, trial: Trial, drain_timeout_s: float
) -> tuple[str, PipelineStatusResponse]:
    """Return the verdict on a version that was just applied, and the pipeline's last status.

    Raises:
        IndeterminateError: Another client changed or paused the pipeline, or the routers stayed
            unavailable.
    """
    ref, began_s = PipelineRef(document.namespace, document.name), time.monotonic()
    while (passed_s := time.monotonic() - began_s) < 2 * trial.watch_s + drain_timeout_s:
        try:
            status = await client.pipeline_status(ref.name, namespace=ref.namespace)
            present = document_of(switched(await document_now(client, ref), enabled=True))
        except (NotLeaderError, NotReadyError, UnreachableError, DeadlineError):
            await asyncio.sleep(POLL_S)
            continue
        is_paused = not (status.summary.enabled or status.summary.paused_for)
        if is_paused or present.digest != document.digest:
            raise IndeterminateError(
                f"another client paused or changed pipeline {ref.name}, so the switch leaves it "
                "alone",
                f"run `conveyor describe pipeline {ref.name}` to see its state",
            )
        if (verdict := trial.verdict(status, passed_s)) is not None:
            return verdict, status
        await asyncio.sleep(POLL_S)
    raise IndeterminateError(
        f"pipeline {ref.name} has the new version, but the routers did not report whether it is "
        "running",
        f"run `conveyor why {ref.name}`",
    )
