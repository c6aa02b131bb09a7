"""Caches the routers' lists of shadow instances. Without routers, the last list stays in use."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable

from conveyor_grpc.errors import ControlError, NotFoundError
from conveyor_grpc.wire import shadows_pb2 as wire

FRESH_S = 2.0
OUTAGE_S = 10.0
"""How long a list is reused after the routers did not respond."""
STAGES_MAX = 256


class Directory:
    """Looks up shadows on demand, so an idle stage causes no requests."""

    def __init__(self, find: Callable[[str, str], Awaitable[wire.FindShadowResponse]]) -> None:
        self._find = find
        self._known: dict[tuple[str, str], tuple[float, wire.FindShadowResponse]] = {}

    @property
    def instances(self) -> list[wire.ShadowInstance]:
        """All instances that are currently known."""
        return [one for _, found in self._known.values() for one in found.instances]

    async def get(
        self, pipeline: str, stage: str, comparison: str, *, refresh: bool = False
    ) -> wire.FindShadowResponse:
        """Return a comparison's instances. It has none once the manifest has replaced it."""
        key, empty = (pipeline, stage), wire.FindShadowResponse(comparison=comparison)
        until_s, found = self._known.get(key, (0.0, empty))
        if found.comparison != comparison:
            found = empty
        elif time.monotonic() < until_s and not refresh:
            return found
        keep_s = FRESH_S
        try:
            async with asyncio.timeout(FRESH_S if found.instances else None):
                found = await self._find(pipeline, stage)
        except NotFoundError:
            found = empty
        except (ControlError, TimeoutError):
            keep_s = OUTAGE_S if found.instances else FRESH_S
        self._known.pop(key, None)
        self._known[key] = time.monotonic() + keep_s, found
        if len(self._known) > STAGES_MAX:
            del self._known[next(iter(self._known))]
        return found if found.comparison == comparison else empty
