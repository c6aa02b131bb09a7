"""Report the outcome of checkpoints to the routers, for `conveyor status` and `conveyor why`."""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from typing import TypeVar

from conveyor_control.store.base import ControlStore
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError
from conveyor_grpc.wire.admin_pb2 import CheckpointReport
from conveyor_operations.checkpoints.file import CheckpointError
from conveyor_operations.checkpoints.locations import checkpoint_store, is_bucket, store_failures
from conveyor_operations.checkpoints.progress import Say
from conveyor_operations.checkpoints.shared import CheckpointStore
from conveyor_operations.errors import (
    OperationError,
)
from conveyor_operations.pipelines.reference import PipelineRef

T = TypeVar("T")
SLOW_S = 5.0
"""A store is reported as slow if one request takes longer than this."""
TELL_S = 2.0
"""The timeout for sending a report. A report that times out is dropped."""


class Reporter:
    """Reports on the checkpoints of one pipeline in one location.

    Args:
        pipeline: The pipeline.
        target: The directory or bucket.
        say: Receives messages for the user.
        every_s: The interval between checkpoints, or 0 for a single checkpoint.
    """

    def __init__(self, pipeline: PipelineRef, target: str, say: Say, every_s: float = 0.0) -> None:
        self._pipeline = pipeline
        self._target = target
        self._say = say
        name = target.partition("?")[0]
        if not is_bucket(target):
            name = os.path.abspath(os.path.expanduser(target))  # noqa: PTH100, PTH111 - cannot raise
        self._report = CheckpointReport(place=name, every_ms=round(every_s * 1_000))
        self._stored_s: float | None = None
        self._is_slow = False
        """Whether the store has been slow during the current checkpoint."""

    @contextlib.asynccontextmanager
    async def attempt(self, client: RouterAdminClient) -> AsyncIterator[None]:
        """Enclose one checkpoint and report its outcome. On success, call `stored` inside.

        Raises:
            OperationError: The checkpoint or the store failed.
        """
        self._is_slow = False
        try:
            with store_failures():
                yield
        except (OperationError, ControlError) as error:
            await self._ended(client, error.message)
            raise
        except (OSError, CheckpointError) as error:
            await self._ended(client, str(error))
            raise
        await self._ended(client, "")

    def shelf(self, client: RouterAdminClient) -> CheckpointStore:
        """Return the checkpoints' location, wrapped so that slow requests are reported.

        Raises:
            RejectedError: The URL is invalid.
        """

        async def slow() -> None:
            if not self._is_slow:
                self._is_slow = self._report.slow = True
                self._say(f"{self._report.place} is slow: no response for {SLOW_S:g} s")
                await self.tell(client)

        shelf = checkpoint_store(self._target, f"{self._pipeline}")
        return shelf._replace(store=_WatchedStore(shelf.store, slow))

    def stored(self, paused_s: float) -> None:
        """Record that a checkpoint was stored, and how long the pipeline was paused for it."""
        self._stored_s, self._report.rested_ms = time.monotonic(), round(paused_s * 1_000)

    async def stop(self, client: RouterAdminClient) -> None:
        """Report that periodic checkpoints have stopped, so that none becomes overdue."""
        self._report.every_ms = 0
        await self.tell(client)

    async def tell(self, client: RouterAdminClient) -> None:
        """Send the current report, ignoring any failure."""
        if self._stored_s is not None:
            self._report.stored_ago_ms = round((time.monotonic() - self._stored_s) * 1_000)
        with contextlib.suppress(ControlError, TimeoutError):
            async with asyncio.timeout(TELL_S):
                await client.report_checkpoints(
                    self._pipeline.name, namespace=self._pipeline.namespace, report=self._report
                )

    async def _ended(self, client: RouterAdminClient, failure: str) -> None:
        self._report.failure, self._report.slow = failure, self._is_slow
        await self.tell(client)


class _WatchedStore:
    """Wraps a `ControlStore`, and calls `slow` when a request takes too long."""

    def __init__(self, store: ControlStore, slow: Callable[[], Awaitable[None]]) -> None:
        self._store = store
        self._slow = slow

    async def create(self, key: str, body: bytes) -> bool:
        return await self._watched(self._store.create(key, body))

    async def read(self, key: str) -> bytes | None:
        return await self._watched(self._store.read(key))

    async def list(self, prefix: str) -> Sequence[str]:
        return await self._watched(self._store.list(prefix))

    async def delete(self, keys: Iterable[str]) -> None:
        await self._watched(self._store.delete(keys))

    def watch(self, prefix: str) -> asyncio.Event | None:
        return self._store.watch(prefix)

    async def _watched(self, call: Awaitable[T]) -> T:
        async def late() -> None:
            await asyncio.sleep(SLOW_S)
            await self._slow()

        watching = asyncio.create_task(late())
        try:
            return await call
        finally:
            watching.cancel()
