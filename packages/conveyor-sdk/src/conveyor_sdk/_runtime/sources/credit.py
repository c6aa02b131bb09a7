"""The credit of a source's stream, which its partitions share."""

from __future__ import annotations

import asyncio
from collections import deque

from conveyor_sdk.wire import record_pb2


class Credit:
    """The credit that the sidecar has granted for a stream, and how much is spent.

    Thousands of partitions may wait for credit. They are served in order, and a grant wakes only as
    many as can send.
    """

    def __init__(self) -> None:
        self._records_limit = 0
        self._bytes_limit = 0
        self._records = 0
        self._bytes = 0
        self._waiting: deque[asyncio.Future[None]] = deque()

    @property
    def place_in_line(self) -> int:
        """The position that a new waiter would have in the queue, or 0 if it need not wait."""
        return len(self._waiting) + 1 if self._waiting or not self._open() else 0

    def grant(self, credit: record_pb2.Credit) -> None:
        """Raise the limits. A grant below an earlier one is stale and is ignored."""
        self._records_limit = max(self._records_limit, credit.records_limit)
        self._bytes_limit = max(self._bytes_limit, credit.bytes_limit)
        self._wake_next()

    async def available(self) -> int:
        """Wait for the caller's turn, and return the number of records that may be sent.

        The caller must call `spend` before it awaits anything else.
        """
        if self.place_in_line:
            turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiting.append(turn)
            try:
                await turn
            except asyncio.CancelledError:
                self._waiting.remove(turn)
                self._wake_next()
                raise
            self._waiting.popleft()
        return self._records_limit - self._records

    def spend(self, records: int, size: int) -> None:
        """Deduct a batch from the credit."""
        self._records += records
        self._bytes += size
        self._wake_next()

    def _wake_next(self) -> None:
        if self._waiting and self._open() and not self._waiting[0].done():
            self._waiting[0].set_result(None)

    def _open(self) -> bool:
        return self._records < self._records_limit and self._bytes < self._bytes_limit
