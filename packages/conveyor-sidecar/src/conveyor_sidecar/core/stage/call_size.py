"""Learns a service's request size limit from calls that were too large.

A service reveals its limit only by rejecting a call for its size. That call's records are split and
retried immediately, and later calls are kept as small as the parts. The limit never drops below a
size that has succeeded, so one record with an oversized response does not make all calls small.
"""

from __future__ import annotations

from conveyor_sidecar.core.events import ServiceUp


class CallSize:
    """The limit on the record bytes in a call to one service."""

    def __init__(self) -> None:
        self._service: ServiceUp | None = None
        self._answered = 0
        self._bytes_max: int | None = None

    def limit(self, service: ServiceUp, bytes_max: int) -> int:
        """Return the size limit, at most `bytes_max`. A new `service` resets what was learned."""
        if service is not self._service:
            self._service, self._answered, self._bytes_max = service, 0, None
        return bytes_max if self._bytes_max is None else min(bytes_max, self._bytes_max)

    def answered(self, size: int) -> None:
        """Note that a call of this size got a response."""
        self._answered = max(self._answered, size)

    def refused(self, size: int) -> None:
        """Note that a call of this size was too large."""
        if size > self._answered:
            self._bytes_max = max(size // 2, self._answered, 1)
