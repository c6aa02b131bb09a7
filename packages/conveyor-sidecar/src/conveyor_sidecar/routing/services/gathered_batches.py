"""Batches that a source sends one right after the other, joined before the engine sees them.

What a batch costs the engine does not depend on its size, and what waits for a service or a lane is
joined there anyway. So where the processor is what everybody waits for, batches of the same
partition are held back for a moment, until there are enough of them. Each was checked by itself.
One that comes alone and is short goes on at once: there is nothing that it could be joined with.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from conveyor_sidecar.core.events import Oversize

RECORDS_ENOUGH = 2_000
BYTES_ENOUGH = 512 * 1024
"""So that no joined batch has more than a frame."""
_HOLD_S = 0.02
_CLOSE_S = 0.005
"""A batch that comes so soon after another one may have more behind it."""
_ROW = 8
"""If so many have come so in a row: a few come together after any delay."""
_LONG = 100
"""So has one with as many records, from a source that does not send them one by one."""


@dataclass(slots=True)
class CheckedBatch:
    """Records that were read from a partition, in their order.

    Attributes:
        partition: Its name.
        body: The records, a run of `records` fields.
        lengths: u32 column: bytes of each in `body`.
        position: Where reading resumes after them.
        offsets: u64 column with the source's own numbers; empty where it has none.
        oversize: Records that the source only named.
        oversize_offsets: Their own numbers, where the source has some.
    """

    partition: str
    body: bytes
    lengths: bytes
    position: bytes
    offsets: bytes
    oversize: tuple[Oversize, ...] = ()
    oversize_offsets: tuple[int, ...] = ()


class GatheredBatches:
    """What one stream has read and not delivered yet: batches of one partition.

    Args:
        deliver: Takes them, joined.
    """

    def __init__(self, deliver: Callable[[CheckedBatch], None]) -> None:
        self._deliver = deliver
        self._loop = asyncio.get_running_loop()
        self._held: list[CheckedBatch] = []
        self._records = 0
        self._bytes = 0
        self._timer: asyncio.TimerHandle | None = None
        self._last_s = 0.0
        self._row = 0
        """How many have come soon after the one before, without one that did not."""

    def add(self, batch: CheckedBatch, hold: bool) -> None:
        """Take a batch.

        Args:
            batch: With at least one record, sent or named.
            hold: It may wait for others, for 20 ms at most, if there seem to be some.
        """
        now_s = self._loop.time()
        self._row = self._row + 1 if now_s - self._last_s < _CLOSE_S else 0
        self._last_s = now_s
        if not (hold or self._held):
            self._deliver(batch)
            return
        records, size = len(batch.lengths) // 4, len(batch.body)
        if self._held and (
            batch.partition != self._held[0].partition
            or bool(batch.offsets) != bool(self._held[0].offsets)
            or batch.oversize
            or self._records + records > RECORDS_ENOUGH
            or self._bytes + size > BYTES_ENOUGH
        ):
            self.flush()
        self._held.append(batch)
        self._records += records
        self._bytes += size
        full = self._records >= RECORDS_ENOUGH or self._bytes >= BYTES_ENOUGH
        if full or batch.oversize or not (hold and (self._row >= _ROW or records >= _LONG)):
            self.flush()
        elif self._timer is None:
            self._timer = self._loop.call_later(_HOLD_S, self.flush)

    def flush(self) -> None:
        """Deliver what is held."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        held, self._held = self._held, []
        self._records = self._bytes = 0
        if held:
            self._deliver(held[0] if len(held) == 1 else _joined(held))


def _joined(batches: list[CheckedBatch]) -> CheckedBatch:
    return CheckedBatch(
        partition=batches[0].partition,
        body=b"".join([batch.body for batch in batches]),
        lengths=b"".join([batch.lengths for batch in batches]),
        position=batches[-1].position,
        offsets=b"".join([batch.offsets for batch in batches]),
    )
