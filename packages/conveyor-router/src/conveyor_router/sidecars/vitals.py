"""What the leader knows of one sidecar's clock, disk, certificate and settings; in its memory.

It asks in the answer to every tenth heartbeat, the first one included, so the others cost a count.
A sidecar of an earlier release never answers.

The sidecar's clock is kept against this machine's steady one. So when the leader's own time of day
is set, what it says of the sidecars' clocks is right at once.
"""

from __future__ import annotations

from conveyor_grpc.wire import sidecar_pb2 as wire

ASKED_EVERY = 10
"""Heartbeats."""
ANSWER_BYTES_MAX = 1_024
"""A larger answer is ignored: it would be kept, and be in every list of sidecars."""


class HeardVitals:
    """The last answer of one start of a sidecar, and the question that is open."""

    __slots__ = ("_clock_error_ms", "_clock_ms", "_found", "_heartbeats", "_question")

    def __init__(self) -> None:
        self._heartbeats = 0
        self._question = 0
        """When it was put, in steady milliseconds; 0: none is open."""
        self._found: bytes | None = None
        """Encoded, since a part of a message keeps all of it in memory."""
        self._clock_ms = self._clock_error_ms = 0.0
        """The sidecar's time of day when the steady clock was 0, and how wrong that may be."""

    def take(self, heartbeat: wire.SidecarHeartbeatRequest, now_ms: int) -> int:
        """Take in a heartbeat at a steady time; return the question for its answer, or 0."""
        if self._question and heartbeat.HasField("vitals"):
            self._answered(heartbeat.vitals)
        self._heartbeats += 1
        if self._heartbeats % ASKED_EVERY != 1:
            return 0
        self._question = now_ms
        return now_ms

    def _answered(self, answer: wire.VitalsAnswer) -> None:
        if answer.question != self._question or answer.ByteSize() > ANSWER_BYTES_MAX:
            return  # such as one to the leader before
        self._found = answer.found.SerializeToString()
        self._clock_ms = (answer.asked_after_ms + answer.asked_before_ms) / 2 - self._question
        self._clock_error_ms = abs(answer.asked_before_ms - answer.asked_after_ms) / 2
        self._question = 0

    def add_to(self, sidecar: wire.Sidecar, now_ms: int, wall_ms: int) -> None:
        """Say what is known, at a steady time and a time of day; nothing before an answer."""
        if self._found is None:
            return
        sidecar.vitals.SetInParent()
        sidecar.vitals.MergeFromString(self._found)
        sidecar.clock_ahead_s = (self._clock_ms + now_ms - wall_ms) / 1000
        sidecar.clock_error_s = self._clock_error_ms / 1000
