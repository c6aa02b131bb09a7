"""Pause and drain a pipeline while a checkpoint is taken or restored.

The pause expires automatically (see `short_pause`), and this process renews it as long as it lives.
If the process is killed, the pipeline therefore resumes within a minute.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from itertools import count
from typing import Any, NamedTuple
from uuid import uuid4

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ConflictError, ControlError
from conveyor_grpc.wire import admin_pb2
from conveyor_operations.errors import (
    IndeterminateError,
    RejectedError,
    UnavailableError,
)
from conveyor_operations.pipelines.pausing import OtherPauseError, enable
from conveyor_operations.pipelines.reference import PipelineRef
from conveyor_operations.pipelines.single_documents import apply_one
from conveyor_registry.core.pipeline_steps import NOT_DRAINED
from conveyor_registry.core.stage_databases import HAS_COPY
from conveyor_registry.model.short_pause import holder_of, label_text

PAUSE_S = 60
RENEW_S = 20.0
POLL_S = 0.05
FAST_POLL_S = 0.01
"""The interval during the first `FAST_POLL_PERIOD_S`, because polling delay extends the pause."""
FAST_POLL_PERIOD_S = 2.0
SWITCH_TRIES = 5
_STOPPED_PHASES = frozenset({"Stopped", "Completed"})


async def document_now(client: RouterAdminClient, ref: PipelineRef) -> dict[str, Any]:
    """Fetch a pipeline's current document from the routers."""
    resource = await client.get("Pipeline", ref.name, namespace=ref.namespace)
    document: dict[str, Any] = json.loads(resource.document)
    return document


def _is_paused_for(document: Mapping[str, Any], holder: str) -> bool:
    """Return whether `holder` has paused the pipeline. An empty holder means an indefinite
    pause.
    """
    paused = not document["spec"].get("enabled", True)
    return paused and holder_of(document["metadata"].get("labels", {})) == holder


class ScheduledPause(NamedTuple):
    """The pause of a scheduled checkpoint, which yields to every other operation.

    It starts only if the pipeline is running with this incarnation and version. A paused pipeline
    could be partly restored.
    """

    holder: str
    incarnation: int
    version: int

    def check(self, status: admin_pb2.PipelineStatusResponse, drain_timeout_s: float) -> None:
        """Raise `UnavailableError` if the pipeline has changed, or may not drain or restart."""
        summary = status.summary
        found = (summary.enabled, summary.phase, summary.incarnation, status.version)
        if found != (True, "Running", self.incarnation, self.version):
            raise UnavailableError("the pipeline was changed or stopped during the checkpoint")
        for stage in reversed(status.stages):
            if stage.total.oldest_open_ms > drain_timeout_s * 1_000:
                raise UnavailableError(
                    f"records have been in flight at stage {stage.stage} for more than"
                    f" {drain_timeout_s:g} s, so the pipeline would not drain in time"
                )
        # A pipeline keeps running with these problems, but does not start with them.
        is_vacant = any(one.kind != "Source" and not one.instances for one in status.stages)
        if is_vacant or HAS_COPY in summary.reason:
            raise UnavailableError(
                f"the pipeline would not restart after a pause: {summary.reason}"
            )


class PipelinePause:
    """A pause of one pipeline.

    Attributes:
        status: The pipeline's status after it has drained.
        resumes: Whether the pipeline resumes when the pause ends.
    """

    def __init__(
        self,
        client: RouterAdminClient,
        ref: PipelineRef,
        status: admin_pb2.PipelineStatusResponse,
        holder: str = "",
    ) -> None:
        self.status = status
        self.resumes = status.summary.enabled
        self._client = client
        self._ref = ref
        self._holder = (holder or f"checkpoint {uuid4().hex[:12]}") if self.resumes else ""

    async def pause(self) -> None:
        """Pause the pipeline for one minute.

        Raises:
            OtherPauseError: Another client has changed or paused it since `status`.
        """
        try:
            await self._switch(enabled=False, pause=label_text(PAUSE_S, self._holder))
        except OtherPauseError:
            # A request whose response was lost may have started this very pause.
            if not _is_paused_for(await document_now(self._client, self._ref), self._holder):
                raise

    async def renew(self) -> None:
        """Renew the pause until cancelled, unless another client has resumed the pipeline."""
        for renewed in count(1):
            await asyncio.sleep(RENEW_S)
            if not self._holder:
                return
            with contextlib.suppress(ControlError, OtherPauseError):
                await self._enable(
                    enabled=False, pause=label_text(PAUSE_S, self._holder, renewed), is_held=True
                )

    async def stay(self) -> None:
        """Make the pause indefinite, so that it outlasts this process.

        Raises:
            UnavailableError: Another client has resumed the pipeline or taken over the pause.
        """
        if self._holder:
            try:
                await self._switch(enabled=False, is_held=True)
            except OtherPauseError as error:
                raise UnavailableError(str(error), "retry") from error
        self.resumes, self._holder = False, ""

    async def resume(self) -> None:
        """Resume the pipeline, unless another client has paused or resumed it in the meantime."""
        with contextlib.suppress(OtherPauseError):
            await self._switch(enabled=True, is_held=True)

    async def check(self) -> None:
        """Check that the pipeline has stayed paused since it drained.

        Raises:
            UnavailableError: Another client has resumed the pipeline.
        """
        self._check(await document_now(self._client, self._ref))

    async def resume_with(
        self,
        document: bytes,
        allow_reset: Sequence[str] = (),
        incompatible_state: Mapping[str, str] | None = None,
    ) -> None:
        """Apply a new document and resume the pipeline in one atomic step.

        Raises:
            OperationError: Another client has paused or resumed the pipeline, or keeps applying
                changes.
            ControlError: The routers rejected the document or are unavailable.
        """
        client, ref = self._client, self._ref
        if not self.resumes:
            raise RejectedError(
                f"pipeline {ref} was paused by another client", "resume it, then retry"
            )
        for _ in range(SWITCH_TRIES):
            found = await client.get_at_revision("Pipeline", ref.name, namespace=ref.namespace)
            self._check(json.loads(found.resource.document))
            with contextlib.suppress(ConflictError):
                refusal = f"pipeline {ref.name} was not changed"
                await apply_one(
                    client,
                    document,
                    refusal,
                    expected_revision=found.revision,
                    allow_reset=allow_reset,
                    incompatible_state=incompatible_state,
                )
                self.resumes, self._holder = False, ""
                return
        raise UnavailableError("the change kept conflicting with concurrent applies", "retry")

    def _check(self, document: Mapping[str, Any]) -> None:
        if not _is_paused_for(document, self._holder):
            raise UnavailableError(
                f"another client resumed {self._ref}, so its state and positions are inconsistent",
                "retry",
            )

    async def _switch(self, *, enabled: bool, pause: str = "", is_held: bool = False) -> None:
        """Pause or resume the pipeline, retrying on conflicts with concurrent applies."""
        name = self._ref.name
        try:
            await self._enable(enabled=enabled, pause=pause, is_held=is_held)
        except ConflictError as error:
            raise IndeterminateError(
                f"cannot {'resume' if enabled else 'pause'} pipeline {name}: another client "
                "changed it during every attempt",
                f"run `conveyor status {name}` to check whether it is paused",
            ) from error
        except ControlError as error:
            if not enabled:
                raise
            raise IndeterminateError(
                f"pipeline {name} stays paused: {error.message}", f"run `conveyor resume {name}`"
            ) from error

    async def _enable(self, *, enabled: bool, pause: str, is_held: bool) -> None:
        await enable(
            self._client,
            self._ref.namespace,
            self._ref.name,
            enabled=enabled,
            pause=pause,
            holder=self._holder if is_held else None,
            version=None if is_held else self.status.version,
        )


@asynccontextmanager
async def pausing(
    client: RouterAdminClient,
    ref: PipelineRef,
    drain_timeout_s: float,
    *,
    drained: bool,
    scheduled: ScheduledPause | None = None,
) -> AsyncIterator[PipelinePause]:
    """Keep a pipeline paused inside the context. An already paused pipeline stays paused.

    Args:
        client: The client for the routers.
        ref: The pipeline.
        drain_timeout_s: How long the pipeline may take to stop.
        drained: Require that every record read was acknowledged.
        scheduled: The conditions of a scheduled checkpoint.

    Raises:
        OperationError: The pipeline did not stop in time, or stopped without draining.
    """
    pause = await _start_pause(client, ref, drain_timeout_s, drained, scheduled)
    renewing = asyncio.create_task(pause.renew()) if pause.resumes else None
    try:
        await _wait_until_stopped(client, ref, pause, drain_timeout_s)
        if drained and NOT_DRAINED in pause.status.summary.reason:
            raise UnavailableError(
                f"pipeline {ref.name} stopped before its in-flight records had drained: "
                f"{pause.status.summary.reason}",
                "let it run until it has caught up, then retry",
            )
        yield pause
    finally:
        if renewing is not None:
            renewing.cancel()
            await asyncio.wait([renewing])
        if pause.resumes:
            await pause.resume()


async def _start_pause(
    client: RouterAdminClient,
    ref: PipelineRef,
    drain_timeout_s: float,
    drained: bool,
    scheduled: ScheduledPause | None,
) -> PipelinePause:
    """Pause a pipeline, without taking over a pause that another client has just started."""
    for _ in range(SWITCH_TRIES):
        status = await _wait_for_other_pause(client, ref, drain_timeout_s)
        if scheduled:
            scheduled.check(status, drain_timeout_s)
        pause = PipelinePause(client, ref, status, scheduled.holder if scheduled else "")
        if not pause.resumes:
            return pause
        if drained:
            _check_sources(status)
        try:
            await pause.pause()
        except OtherPauseError:
            continue
        except BaseException:
            await pause.resume()
            raise
        return pause
    raise UnavailableError(f"other clients kept changing pipeline {ref.name}", "retry")


async def _wait_for_other_pause(
    client: RouterAdminClient, ref: PipelineRef, drain_timeout_s: float
) -> admin_pb2.PipelineStatusResponse:
    """Wait until no other checkpoint is pausing the pipeline, and return its status.

    Raises:
        UnavailableError: The other pause outlasted the timeout.
    """
    end_s = time.monotonic() + drain_timeout_s
    while True:
        status = await client.pipeline_status(ref.name, namespace=ref.namespace)
        # The other pause may end between the two requests, so the document must show both that the
        # pipeline is paused and that the pause has no holder.
        if status.summary.enabled or _is_paused_for(await document_now(client, ref), ""):
            return status
        if time.monotonic() > end_s:
            raise UnavailableError(
                f"pipeline {ref.name} is paused for another checkpoint",
                f"retry when that has finished, or run `conveyor resume {ref.name}`",
            )
        await asyncio.sleep(POLL_S)


async def _wait_until_stopped(
    client: RouterAdminClient, ref: PipelineRef, pause: PipelinePause, drain_timeout_s: float
) -> None:
    began_s = time.monotonic()
    while True:
        pause.status = await client.pipeline_status(ref.name, namespace=ref.namespace)
        if pause.status.summary.phase in _STOPPED_PHASES:
            break
        waited_s = time.monotonic() - began_s
        if pause.status.summary.enabled or waited_s > FAST_POLL_PERIOD_S:
            await pause.check()
        if waited_s > drain_timeout_s:
            raise UnavailableError(
                f"pipeline {ref.name} did not drain within {drain_timeout_s:g} s",
                f"run `conveyor why {ref.name}` to see the cause, or increase --wait",
            )
        await asyncio.sleep(POLL_S if waited_s > FAST_POLL_PERIOD_S else FAST_POLL_S)


def _check_sources(status: admin_pb2.PipelineStatusResponse) -> None:
    """Reject a pipeline with an unassigned source, because its drain cannot be verified."""
    for stage in status.stages:
        if stage.kind == "Source" and not stage.instances and status.summary.phase == "Running":
            raise UnavailableError(
                f"source {stage.service_name} of stage {stage.stage} is not running, so its "
                "in-flight records are unknown",
                "start it, then retry",
            )
