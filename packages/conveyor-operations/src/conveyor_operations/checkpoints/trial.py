"""Whether the new version of a pipeline runs, by what routers say of it for a while."""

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
from conveyor_operations.overview.why import explain
from conveyor_operations.pipelines.reference import PipelineRef
from conveyor_registry.model import Pipeline, document_of
from conveyor_registry.model.short_pause import switched

LOOK_S = 0.25
LASTING_SHARE = 0.25
"""Trouble counts that lasts for this part of the watch."""


class Trial:
    """Judges the statuses of a pipeline, one after the other.

    Args:
        before: Its status at the savepoint.
        watch_s: So long it has to run.
        dead_letters_max: So many records may become dead letters meanwhile.

    Attributes:
        has_run: Whether it was ever seen to read.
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
        """Return why it does not run; empty: it runs. None: it is too early to say."""
        summary, lasting_s = status.summary, self.watch_s * LASTING_SHARE
        self.has_run = self.has_run or summary.phase not in {"Stopped", "Pending"}
        if (dead := self.since(status, "dead_lettered")) > self._dead_letters_max:
            return f"{dead} records have become dead letters"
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
        """Return what stages of a kind, or all, have counted since the savepoint."""
        before = {one.stage: getattr(one.total, counter) for one in self._before.stages}
        return sum(
            max(0, int(getattr(one.total, counter) - before.get(one.stage, 0)))
            for one in status.stages
            if kind in {"", one.kind}
        )

    def _trouble(self, status: PipelineStatusResponse, still_s: float) -> str:
        """What is wrong at the moment; `still_s`: so long records have waited, and none ended."""
        found = explain(status)
        if found.blocks or not (status.summary.phase == "Running" or status.summary.paused_for):
            return found.sentence
        if still_s >= self.watch_s * LASTING_SHARE:
            return f"no record ends: {found.sentence}" if found.culprit else "no record ends"
        return ""

    def _ended_in(self, status: PipelineStatusResponse) -> tuple[int, int]:
        """Figures that change as long as records end."""
        read = sum(one.ordinal for one in status.positions)
        return read, self.since(status, "records_out", "Sink")


def _waits_s(status: PipelineStatusResponse) -> float:
    """For how long the oldest record has been under way."""
    return max((one.total.oldest_open_ms for one in status.stages), default=0) / 1_000


async def watch(
    client: RouterAdminClient, document: Pipeline, trial: Trial, drain_timeout_s: float
) -> tuple[str, PipelineStatusResponse]:
    """Return the verdict on a version that was just applied, and the pipeline's last status.

    Raises:
        OperationError: Somebody else has changed or paused it, or the routers stay away.
    """
    place, began_s = PipelineRef(document.namespace, document.name), time.monotonic()
    while (passed_s := time.monotonic() - began_s) < 2 * trial.watch_s + drain_timeout_s:
        try:
            status = await client.pipeline_status(place.name, namespace=place.namespace)
            present = document_of(switched(await document_now(client, place), enabled=True))
        except (NotLeaderError, NotReadyError, UnreachableError, DeadlineError):
            await asyncio.sleep(LOOK_S)
            continue
        is_paused = not (status.summary.enabled or status.summary.paused_for)
        if is_paused or present.digest != document.digest:
            raise IndeterminateError(
                f"somebody else has paused or changed pipeline {place.name}, so it is left alone",
                f"`conveyor describe pipeline {place.name}` shows how it is",
            )
        if (verdict := trial.verdict(status, passed_s)) is not None:
            return verdict, status
        await asyncio.sleep(LOOK_S)
    raise IndeterminateError(
        f"pipeline {place.name} has the new version, and the routers do not say whether it runs",
        f"`conveyor why {place.name}`",
    )
