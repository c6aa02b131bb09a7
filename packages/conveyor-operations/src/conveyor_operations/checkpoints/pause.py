"""Having a pipeline rest while its checkpoint is taken or restored.

The pause is one that ends by itself (`short_pause`) and is renewed as long as this process lives.
So a command that is killed leaves no pipeline paused for longer than a minute.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from itertools import count
from typing import Any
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
from conveyor_registry.model.short_pause import holder_of, label_text

PAUSE_S = 60
RENEW_S = 20.0
LOOK_AGAIN_S = 0.05
LOOK_SOON_S = 0.01
"""A pipeline that has come to rest waits for the next look: so in the first `SOON_S`."""
SOON_S = 2.0
SWITCH_TRIES = 5
_AT_REST = frozenset({"Stopped", "Completed"})


async def document_now(client: RouterAdminClient, place: PipelineRef) -> dict[str, Any]:
    """Return the document of a pipeline, as routers have it."""
    resource = await client.get("Pipeline", place.name, namespace=place.namespace)
    document: dict[str, Any] = json.loads(resource.document)
    return document


def _is_paused_for(document: Mapping[str, Any], holder: str) -> bool:
    """Tell whether a pipeline pauses for this holder; without one: until somebody resumes it."""
    paused = not document["spec"].get("enabled", True)
    return paused and holder_of(document["metadata"].get("labels", {})) == holder


class PipelinePause:
    """A pipeline that rests.

    Attributes:
        status: At rest.
        goes_on: Whether it goes on afterwards.
    """

    def __init__(
        self,
        client: RouterAdminClient,
        place: PipelineRef,
        status: admin_pb2.PipelineStatusResponse,
    ) -> None:
        self.status = status
        self.goes_on = status.summary.enabled
        self._client = client
        self._place = place
        self._holder = f"checkpoint {uuid4().hex[:12]}" if self.goes_on else ""

    async def pause(self) -> None:
        """Have it read no more, for a minute."""
        await self._switch(enabled=False, pause=label_text(PAUSE_S, self._holder))

    async def renew(self) -> None:
        """Have the pause go on for as long as this is awaited, unless somebody has ended it."""
        for renewed in count(1):
            await asyncio.sleep(RENEW_S)
            if not self._holder:
                return
            with contextlib.suppress(ControlError, OtherPauseError):
                await self._enable(
                    enabled=False, pause=label_text(PAUSE_S, self._holder, renewed), is_held=True
                )

    async def stay(self) -> None:
        """Have it rest until somebody resumes it, whatever becomes of this process.

        Raises:
            OperationError: Somebody has resumed it, or paused it for something else.
        """
        if self._holder:
            try:
                await self._switch(enabled=False, is_held=True)
            except OtherPauseError as error:
                raise UnavailableError(str(error), "repeat the command") from error
        self.goes_on, self._holder = False, ""

    async def resume(self) -> None:
        """Have it go on, unless somebody else has paused or resumed it meanwhile."""
        with contextlib.suppress(OtherPauseError):
            await self._switch(enabled=True, is_held=True)

    async def check(self) -> None:
        """Refuse to go on if it has read anything since it came to rest.

        Raises:
            OperationError: Somebody has resumed it.
        """
        self._check(await document_now(self._client, self._place))

    async def go_on_as(self, document: bytes, allow_reset: Sequence[str] = ()) -> None:
        """Have it go on with another document, in one step.

        Raises:
            OperationError: Somebody has resumed it or paused it, or applies something all the time.
            ControlError: The routers refuse the document, or cannot take it now.
        """
        client, place = self._client, self._place
        if not self.goes_on:
            raise RejectedError(f"somebody has paused {place}", "resume it, then repeat this")
        for _ in range(SWITCH_TRIES):
            found = await client.get_at_revision("Pipeline", place.name, namespace=place.namespace)
            self._check(json.loads(found.resource.document))
            with contextlib.suppress(ConflictError):
                refusal = f"pipeline {place.name} stays as it is"
                await apply_one(
                    client,
                    document,
                    refusal,
                    expected_revision=found.revision,
                    allow_reset=allow_reset,
                )
                self.goes_on, self._holder = False, ""
                return
        raise UnavailableError("others apply documents all the time", "repeat the command")

    def _check(self, document: Mapping[str, Any]) -> None:
        if not _is_paused_for(document, self._holder):
            raise UnavailableError(
                f"somebody has resumed {self._place} meanwhile, so its state and its positions do"
                " not belong together",
                "repeat the command",
            )

    async def _switch(self, *, enabled: bool, pause: str = "", is_held: bool = False) -> None:
        """Have it run or rest, though others apply something at the same moment."""
        name = self._place.name
        for _ in range(SWITCH_TRIES):
            try:
                await self._enable(enabled=enabled, pause=pause, is_held=is_held)
            except ConflictError:
                continue
            except ControlError as error:
                if not enabled:
                    raise
                raise IndeterminateError(
                    f"pipeline {name} stays paused: {error.message}",
                    f"`conveyor resume {name}`",
                ) from error
            return
        raise IndeterminateError(
            f"pipeline {name} is changed all the time by others",
            f"`conveyor status {name}` says whether it is paused",
        )

    async def _enable(self, *, enabled: bool, pause: str, is_held: bool) -> None:
        await enable(
            self._client,
            self._place.namespace,
            self._place.name,
            enabled=enabled,
            pause=pause,
            holder=self._holder if is_held else None,
        )


@asynccontextmanager
async def pausing(
    client: RouterAdminClient, place: PipelineRef, drain_timeout_s: float, *, drained: bool
) -> AsyncIterator[PipelinePause]:
    """Have a pipeline rest meanwhile. One that was paused stays so.

    Args:
        client: Of the routers.
        place: The pipeline.
        drain_timeout_s: So long it may take to come to rest.
        drained: All that it has read must have ended.

    Raises:
        OperationError: It does not come to rest so, or not in time.
    """
    rest = PipelinePause(client, place, await _left_alone(client, place, drain_timeout_s))
    if drained and rest.goes_on:
        _check_sources(rest.status)
    renewing = asyncio.create_task(rest.renew()) if rest.goes_on else None
    try:
        if rest.goes_on:
            await rest.pause()
        await _come_to_rest(client, place, rest, drain_timeout_s)
        if drained and NOT_DRAINED in rest.status.summary.reason:
            raise UnavailableError(
                f"pipeline {place.name} has stopped before all that it had read had ended:"
                f" {rest.status.summary.reason}",
                "let it run until it has caught up, then repeat the command",
            )
        yield rest
    finally:
        if renewing is not None:
            renewing.cancel()
            await asyncio.wait([renewing])
        if rest.goes_on:
            await rest.resume()


async def _left_alone(
    client: RouterAdminClient, place: PipelineRef, drain_timeout_s: float
) -> admin_pb2.PipelineStatusResponse:
    """Return how a pipeline is when it does not rest for another checkpoint.

    Raises:
        OperationError: It still does.
    """
    end_s = time.monotonic() + drain_timeout_s
    while True:
        status = await client.pipeline_status(place.name, namespace=place.namespace)
        # Between the two answers the other pause may end, so the second has to say both.
        if status.summary.enabled or _is_paused_for(await document_now(client, place), ""):
            return status
        if time.monotonic() > end_s:
            raise UnavailableError(
                f"pipeline {place.name} rests for another checkpoint",
                f"repeat the command when that is done, or `conveyor resume {place.name}`",
            )
        await asyncio.sleep(LOOK_AGAIN_S)


async def _come_to_rest(
    client: RouterAdminClient, place: PipelineRef, rest: PipelinePause, drain_timeout_s: float
) -> None:
    began_s = time.monotonic()
    while True:
        rest.status = await client.pipeline_status(place.name, namespace=place.namespace)
        if rest.status.summary.phase in _AT_REST:
            break
        waited_s = time.monotonic() - began_s
        if rest.status.summary.enabled or waited_s > SOON_S:
            await rest.check()
        if waited_s > drain_timeout_s:
            raise UnavailableError(
                f"pipeline {place.name} has not come to rest within {drain_timeout_s:g} s",
                f"`conveyor why {place.name}` says why; --wait gives it more time",
            )
        await asyncio.sleep(LOOK_AGAIN_S if waited_s > SOON_S else LOOK_SOON_S)


def _check_sources(status: admin_pb2.PipelineStatusResponse) -> None:
    """Refuse a pipeline of which nobody could say how far it has come when it stops."""
    for stage in status.stages:
        if stage.kind == "Source" and not stage.instances and status.summary.phase == "Running":
            raise UnavailableError(
                f"source {stage.service_name} of stage {stage.stage} is not there, so nobody knows"
                " what of its records is on its way",
                "start it, then repeat the command",
            )
