"""Reports this sidecar's vitals to the leader: clock, disk, certificate and settings.

The leader occasionally requests them in a heartbeat response, and a later heartbeat carries the
report. Routers of earlier releases never ask. A thread inspects the disk, so that no heartbeat
waits for it.

The leader made its request between the sending of a heartbeat and the arrival of the response. From
these two local times it derives this machine's clock offset and its uncertainty, so that a slow
network is not mistaken for a wrong clock.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable

from conveyor_grpc.wire import sidecar_pb2 as wire

TOLD_SETTINGS = (
    "heartbeat_interval_secs",
    "data_plane.max_message_size",
    "data_plane.resume_timeout_ms",
)
"""The settings that must be compatible with those of other processes."""

logger = logging.getLogger(__name__)


class VitalsReporter:
    """Holds one vitals request until it is reported. Use it only from the event loop.

    Args:
        look: Returns the vitals; called in a thread.
    """

    def __init__(self, look: Callable[[], wire.Vitals]) -> None:
        self._look = look
        self._answer = wire.VitalsAnswer()
        self._looking: asyncio.Future[wire.Vitals] | None = None

    def asked(self, question: int, took_s: float) -> None:
        """Handle a heartbeat response that took `took_s`. `question` 0 means no request."""
        if not question:
            return
        now_s = time.time()
        self._answer = wire.VitalsAnswer(
            question=question,
            asked_after_ms=int((now_s - took_s) * 1000),
            asked_before_ms=int(now_s * 1000) + 1,
        )
        if self._looking is None:  # A hanging disk blocks at most one thread.
            self._looking = asyncio.get_running_loop().run_in_executor(None, self._look)

    def add_to(self, heartbeat: wire.SidecarHeartbeatRequest) -> None:
        """Add the report to a heartbeat, once, if it is ready."""
        looking = self._looking
        if looking is None or not looking.done():
            return
        self._looking = None
        if (error := looking.exception()) is not None:
            logger.warning("cannot check the disk and the certificate: %r", error)
            return
        heartbeat.vitals.CopyFrom(self._answer)
        heartbeat.vitals.found.CopyFrom(looking.result())
