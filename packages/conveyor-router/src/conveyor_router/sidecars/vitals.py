"""One sidecar's clock offset, disk, certificate and settings, kept in the leader's memory.

The leader requests them in its response to the first heartbeat and every tenth after it. Sidecars
of an earlier release never respond.

The sidecar's clock is stored relative to the leader's monotonic clock, so the reported offsets are
correct immediately after the leader's wall clock is adjusted.
"""

from __future__ import annotations

from conveyor_grpc.wire import sidecar_pb2 as wire

ASKED_EVERY = 10
"""The number of heartbeats between requests."""
ANSWER_BYTES_MAX = 1_024
"""Larger responses are ignored, because they are retained and included in every sidecar listing."""


class ReportedVitals:
    """The latest vitals from one boot of a sidecar, and the pending request."""

    __slots__ = ("_clock_error_ms", "_clock_ms", "_found", "_heartbeats", "_question")

    def __init__(self) -> None:
        self._heartbeats = 0
        self._question = 0
        """The monotonic time of the pending request in milliseconds, or 0 if there is none."""
        self._found: bytes | None = None
        """Stored serialized, because a submessage keeps its whole parent message in memory."""
        self._clock_ms = self._clock_error_ms = 0.0
        """The sidecar's wall time at monotonic time 0, and the uncertainty of that value."""

    def take(self, heartbeat: wire.SidecarHeartbeatRequest, now_ms: int) -> int:
        """Process a heartbeat at monotonic time `now_ms`. Return the next request's ID, or 0."""
        if self._question and heartbeat.HasField("vitals"):
            self._answered(heartbeat.vitals)
        self._heartbeats += 1
        if self._heartbeats % ASKED_EVERY != 1:
            return 0
        self._question = now_ms
        return now_ms

    def _answered(self, answer: wire.VitalsAnswer) -> None:
        if answer.question != self._question or answer.ByteSize() > ANSWER_BYTES_MAX:
            return  # For example, a response to the previous leader.
        self._found = answer.found.SerializeToString()
        self._clock_ms = (answer.asked_after_ms + answer.asked_before_ms) / 2 - self._question
        self._clock_error_ms = abs(answer.asked_before_ms - answer.asked_after_ms) / 2
        self._question = 0

    def add_to(self, sidecar: wire.Sidecar, now_ms: int, wall_ms: int) -> None:
        """Add the vitals and the clock offset to a message, if the sidecar has reported them."""
        if self._found is None:
            return
        sidecar.vitals.SetInParent()
        sidecar.vitals.MergeFromString(self._found)
        sidecar.clock_ahead_s = (self._clock_ms + now_ms - wall_ms) / 1000
        sidecar.clock_error_s = self._clock_error_ms / 1000
