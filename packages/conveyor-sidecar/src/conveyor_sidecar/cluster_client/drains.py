"""Noticing that nothing is left here of a pipeline that drains.

The routers stop a pipeline when the last heartbeat of each of its sidecars says so, and somebody
waits for that: a checkpoint, for which the pipeline rests. The next regular heartbeat may be
seconds away.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Callable, Collection

from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_grpc.wire import table_pb2

LOOK_S = 0.005
"""Between two looks, or `_PAUSE_PER_LOOK` times as long as one takes."""
_PAUSE_PER_LOOK = 20
_SPREAD_PER_INSTANCE_S, _SPREAD_MAX_S = 0.001, 0.25
"""The sidecars of a large pipeline do not all speak in the same moment."""


class DrainWatch:
    """Looks at what is held while pipelines drain; `run` is its task.

    Args:
        held: Returns the pipelines of which records have not ended here, or are not committed.
        tell: Has a heartbeat sent at once.
    """

    def __init__(self, held: Callable[[], Collection[str]], tell: Callable[[], None]) -> None:
        self._held = held
        self._tell = tell
        self._draining: set[str] = set()
        self._awaited: set[str] = set()
        """Those of them of which the routers have not heard that nothing is left."""
        self._spread_s = 0.0
        self._wanted = asyncio.Event()

    def on_table(self, table: table_pb2.SidecarTable) -> None:
        """A table is in force."""
        found = [one for one in table.pipelines if one.phase == "Draining"]
        before, self._draining = self._draining, {one.pipeline for one in found}
        self._awaited = (self._awaited & self._draining) | (self._draining - before)
        instances = sum(len(one.instances) for one in found)
        self._spread_s = min(instances * _SPREAD_PER_INSTANCE_S, _SPREAD_MAX_S)
        if self._awaited:
            self._wanted.set()

    def on_heartbeat(self, request: wire.SidecarHeartbeatRequest) -> None:
        """The routers are told this."""
        if self._draining:
            held = {one.pipeline for one in request.stages if one.open_records or one.uncommitted}
            self._awaited = self._draining & held
            self._wanted.set()

    async def run(self) -> None:
        """Look until cancelled."""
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
