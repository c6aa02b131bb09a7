"""Detects when this sidecar holds no more records of a draining pipeline.

The routers stop a pipeline once the latest heartbeat of each of its sidecars reports that. A
checkpoint keeps the pipeline paused while it waits for this, and the next regular heartbeat may be
seconds away, so an extra one is sent immediately.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Callable, Collection

from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_grpc.wire import table_pb2

LOOK_S = 0.005
"""The poll interval, or `_PAUSE_PER_LOOK` times the duration of a poll if that is longer."""
_PAUSE_PER_LOOK = 20
_SPREAD_PER_INSTANCE_S, _SPREAD_MAX_S = 0.001, 0.25
"""Jitter, so that the sidecars of a large pipeline do not all report at once."""


class DrainWatch:
    """Polls the engine while pipelines drain. Run `run` as a task.

    Args:
        held: Returns the pipelines with unacknowledged or uncommitted records on this sidecar.
        tell: Sends a heartbeat immediately.
    """

    def __init__(self, held: Callable[[], Collection[str]], tell: Callable[[], None]) -> None:
        self._held = held
        self._tell = tell
        self._draining: set[str] = set()
        self._awaited: set[str] = set()
        """The draining pipelines that have not yet been reported as empty."""
        self._spread_s = 0.0
        self._wanted = asyncio.Event()

    def on_table(self, table: table_pb2.SidecarTable) -> None:
        """Note which pipelines of a new table are draining."""
        found = [one for one in table.pipelines if one.phase == "Draining"]
        before, self._draining = self._draining, {one.pipeline for one in found}
        self._awaited = (self._awaited & self._draining) | (self._draining - before)
        instances = sum(len(one.instances) for one in found)
        self._spread_s = min(instances * _SPREAD_PER_INSTANCE_S, _SPREAD_MAX_S)
        if self._awaited:
            self._wanted.set()

    def on_heartbeat(self, request: wire.SidecarHeartbeatRequest) -> None:
        """Note what an outgoing heartbeat reports."""
        if self._draining:
            held = {one.pipeline for one in request.stages if one.open_records or one.uncommitted}
            self._awaited = self._draining & held
            self._wanted.set()

    async def run(self) -> None:
        """Poll until cancelled."""
        while True:
            await self._wanted.wait()
            await asyncio.sleep(random.uniform(0, self._spread_s))
            while self._awaited:
                began_s = time.thread_time()
                if ended := self._awaited.difference(self._held()):
                    self._awaited -= ended
                    self._tell()
                await asyncio.sleep(max(LOOK_S, (time.thread_time() - began_s) * _PAUSE_PER_LOOK))
            self._wanted.clear()
