"""Answers the leader's question for this sidecar's vitals: clock, disk, certificate and settings.

The leader asks in the answer to a heartbeat, now and then; a later heartbeat has the answer.
Routers of an earlier release never ask. No heartbeat waits for the disk: a thread looks at it.

The question was put between the sending of that heartbeat and the arrival of its answer. With these
two times the leader knows this machine's clock, and how exactly: a slow network is no wrong clock.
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
"""Those that have to fit the settings of other processes."""

logger = logging.getLogger(__name__)


class VitalsReporter:
    """Keeps one question until it is answered; for the event loop only.

    Args:
        look: Returns the vitals; called in a thread.
    """

    def __init__(self, look: Callable[[], wire.Vitals]) -> None:
        self._look = look
        self._answer = wire.VitalsAnswer()
        self._looking: asyncio.Future[wire.Vitals] | None = None

    def asked(self, question: int, took_s: float) -> None:
        """The answer to a heartbeat has come, after so long, with a question; 0: with none."""
        if not question:
            return
        now_s = time.time()
        self._answer = wire.VitalsAnswer(
            question=question,
            asked_after_ms=int((now_s - took_s) * 1000),
            asked_before_ms=int(now_s * 1000) + 1,
        )
        if self._looking is None:  # a disk that hangs keeps one thread, and no more
            self._looking = asyncio.get_running_loop().run_in_executor(None, self._look)

    def add_to(self, heartbeat: wire.SidecarHeartbeatRequest) -> None:
        """Put the answer into a heartbeat, once, if it is ready."""
        looking = self._looking
        if looking is None or not looking.done():
            return
        self._looking = None
        if (error := looking.exception()) is not None:
            logger.warning("disk and certificate cannot be looked at: %r", error)
            return
        heartbeat.vitals.CopyFrom(self._answer)
        heartbeat.vitals.found.CopyFrom(looking.result())
