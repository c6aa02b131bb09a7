"""Reconciles `Pipeline` objects with the routers, and writes the results to their status.

The reconciliation is level-triggered: each round compares all objects with all pipelines and
applies the differences. It therefore resumes after any interruption and reverts changes made
elsewhere. A round runs after every change on either side, and at least every `ROUND_S`.

An object that fails does not block the others. It is retried after a delay, last in the round.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from contextlib import aclosing

import httpx2

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import (
    ControlError,
    DeniedError,
    InvalidRequestError,
    NotFoundError,
    RefusedError,
    TooLargeError,
)
from conveyor_grpc.wire import admin_pb2
from conveyor_kubernetes.pipeline_objects import FINALIZER, Key, PipelineObjects
from conveyor_kubernetes.translation import (
    FOREIGN,
    Object,
    allowed_resets,
    document_of,
    errors_in,
    how_to_confirm,
    is_briefly_paused,
    is_ours,
    status_of,
    told,
)
from conveyor_registry.model import DocumentRefused

ROUND_S = 10.0
ROUND_PAUSE_S = 0.2
"""The minimum pause between rounds, which batches bursts of changes."""
RETRY_S = 2.0
"""The delay before retrying an object after an error from Kubernetes or the routers."""
ASK_AGAIN_S = 30.0
"""The delay before resubmitting a rejected document, in case its dependencies now exist."""

_log = logging.getLogger(__name__)


class Mirror:
    """Keeps the routers' pipelines in sync with the Kubernetes objects."""

    def __init__(self, objects: PipelineObjects, routers: RouterAdminClient) -> None:
        self._objects = objects
        self._routers = routers
        self._refused: dict[Key, tuple[str, float, str]] = {}
        """For each object: the digest and confirmations that were rejected, when, and why."""
        self._failed: dict[Key, float] = {}
        """The time of the failure, for each object whose last reconciliation failed."""
        self._silent = False
        self.reaches_routers = False
        """Whether the routers responded in the last round."""

    async def run(self) -> None:
        """Reconcile until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._hear(), name="routers' events")
            while True:
                self._objects.changed.clear()
                await self._round()
                await asyncio.sleep(ROUND_PAUSE_S)
                try:
                    async with asyncio.timeout(RETRY_S if self._failed else ROUND_S):
                        await self._objects.changed.wait()
                except TimeoutError:
                    pass

    async def _hear(self) -> None:
        """Trigger a round whenever a pipeline changes on the routers."""
        while True:
            try:
                async with aclosing(self._routers.watch_events(kind="Pipeline")) as events:
                    async for _ in events:
                        self._objects.changed.set()
            except ControlError:
                await asyncio.sleep(ROUND_S / 10)

    async def _round(self) -> None:
        try:
            listed = await self._routers.list("Pipeline")
        except ControlError as error:
            self.reaches_routers = False
            self._say(f"cannot list the pipelines on the routers: {error}")
            await self._tell_the_new(str(error))
            return
        self.reaches_routers, self._silent = True, False
        there = {(one.namespace, one.name): one for one in listed.resources}
        known, began = dict(self._objects.known), time.monotonic()
        self._refused = {key: one for key, one in self._refused.items() if key in known}
        self._failed = {key: when for key, when in self._failed.items() if key in known}
        for key in sorted(known, key=lambda key: self._failed.get(key, -math.inf)):
            if began - self._failed.get(key, -math.inf) < RETRY_S:
                return
            try:
                await self._settle(key, known[key], there.get(key))
            except ControlError as error:
                self._fail(key, f"the request to the routers failed: {error}")
                await self._tell(known[key], str(error))
            except httpx2.HTTPError as error:
                self._fail(key, f"cannot update the object in Kubernetes: {error}")
            else:
                self._failed.pop(key, None)
                continue
            if time.monotonic() - began > ROUND_S:  # The listing is now too old to act on.
                return

    def _fail(self, key: Key, text: str) -> None:
        if key not in self._failed:
            _log.warning("%s: %s; retrying", "/".join(key), text)
        self._failed[key] = time.monotonic()

    async def _tell_the_new(self, reason: str) -> None:
        """Write the reason to all objects that have no status yet."""
        for written in list(self._objects.known.values()):
            if "status" not in written:
                await self._tell(written, reason)

    async def _tell(self, written: Object, reason: str) -> None:
        """Set the reason in an object's status, and keep the other fields."""
        status = {"phase": "Unknown", **(written.get("status") or {}), "reason": reason}
        try:
            await self._objects.write_status(written, status)
        except httpx2.HTTPError as error:
            self._say(f"cannot write a status to Kubernetes: {error}")

    def _say(self, text: str) -> None:
        if not self._silent:
            _log.warning("%s; retrying", text)
        self._silent = True

    async def _settle(self, key: Key, written: Object, there: admin_pb2.Resource | None) -> None:
        """Reconcile one object."""
        meta = written["metadata"]
        held = FINALIZER in (meta.get("finalizers") or ())
        if "deletionTimestamp" in meta:
            if held:
                await self._end(written, there)
            return
        # Even if another client changed it since.
        was_ours = "version" in (written.get("status") or ())
        if there is not None and not is_ours(there) and not was_ours:
            await self._objects.write_status(written, status_of(None, written, FOREIGN))
            return
        if not held:
            await self._objects.hold(written, held=True)
            return  # Adding the finalizer triggers another round.
        hindrance = await self._declare(key, written, there)
        if hindrance is not None:
            await self._objects.write_status(written, status_of(there, written, hindrance))

    async def _declare(
        self, key: Key, written: Object, there: admin_pb2.Resource | None
    ) -> str | None:
        """Apply the object's document if the routers do not have it yet.

        Returns:
            The reason for a rejection, "" if the routers are up to date, or None if a later round
                will report the result.
        """
        try:
            document = document_of(written)
        except DocumentRefused as error:
            return told(error.problems, written)
        if there is not None and there.digest == document.digest:
            return ""
        if there is not None and is_briefly_paused(there):
            return None
        allowed = allowed_resets(written)
        offer = " ".join([document.digest, *allowed])
        rejected, since, reason = self._refused.get(key, ("", 0.0, ""))
        if rejected == offer and time.monotonic() - since < ASK_AGAIN_S:
            return reason
        try:
            response = await self._routers.apply([document.canonical()], allow_reset=allowed)
            (answer,) = response.documents
        except (DeniedError, InvalidRequestError, RefusedError, TooLargeError) as error:
            reason = error.message
        else:
            if answer.outcome != admin_pb2.APPLY_OUTCOME_REFUSED:
                self._refused.pop(key, None)
                self._objects.changed.set()
                _log.info("%s applied as version %d", "/".join(key), answer.version)
                for effect in answer.effects:
                    _log.warning("%s: %s", "/".join(key), effect.message)
                return None
            reason = how_to_confirm(answer, allowed) + told(errors_in(answer), written)
        self._refused[key] = (offer, time.monotonic(), reason)
        _log.info("%s was rejected: %s", "/".join(key), reason)
        return reason

    async def _end(self, written: Object, there: admin_pb2.Resource | None) -> None:
        """Delete the pipeline of a deleted object, and remove the finalizer once it is gone."""
        if there is None or not is_ours(there):
            await self._objects.hold(written, held=False)
            return
        try:
            await self._routers.delete("Pipeline", there.name, namespace=there.namespace)
        except NotFoundError:
            self._objects.changed.set()
            return
        await self._objects.write_status(written, status_of(there, written))
