"""Merges consecutive source batches before they reach the engine.

The engine's cost per batch does not depend on the batch size, and it merges queued records anyway.
When the sidecar is CPU-bound, batches of one partition are therefore held briefly until enough have
arrived. Each batch has already been validated. An isolated short batch is delivered immediately,
because there is nothing to merge it with. A cut of tables is never merged.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from conveyor_sidecar.core.events import Oversize

RECORDS_ENOUGH = 2_000
BYTES_ENOUGH = 512 * 1024
"""Keeps a merged batch within the size of one frame."""
_HOLD_S = 0.02
_CLOSE_S = 0.005
"""A batch that follows the previous one within this time suggests that more are coming."""
_ROW = 8
"""That many batches must follow closely in a row, because any delay bunches up a few."""
_LONG = 100
"""A batch with this many records also suggests that more are coming."""


@dataclass(slots=True)
class CheckedBatch:
    """Validated records from one partition, in order.

    Attributes:
        partition: The partition's name.
        body: The records, as a run of `records` fields.
        lengths: A u32 column with the size of each record in `body`.
        position: The position at which reading resumes after these records.
        offsets: A u64 column with the source's offsets; empty if it has none.
        oversize: Records that the source reported but could not send.
        oversize_offsets: The offsets of those records, if the source has offsets.
        rows: If the batch is a cut, a u32 column with the number of rows of each of its tables.
        first_offset: If the batch is a cut, the offset of its first row.
    """

    partition: str
    body: bytes
    lengths: bytes
    position: bytes
    offsets: bytes
    oversize: tuple[Oversize, ...] = ()
    oversize_offsets: tuple[int, ...] = ()
    rows: bytes = b""
    first_offset: int = 0


class GatheredBatches:
    """The undelivered batches of one source stream, all from the same partition.

    Args:
        deliver: Receives the merged batches.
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
        """The number of consecutive batches that closely followed their predecessor."""

    def add(self, batch: CheckedBatch, hold: bool) -> None:
        """Add a batch.

        Args:
            batch: A batch with at least one record, which may be oversize.
            hold: Whether it may wait up to 20 ms if more batches seem to be coming.
        """
        now_s = self._loop.time()
        self._row = self._row + 1 if now_s - self._last_s < _CLOSE_S else 0
        self._last_s = now_s
        if batch.rows or not (hold or self._held):
            if self._held:
                self.flush()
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
        """Deliver the held batches."""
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
