"""Batches in quick succession are merged, without loss or reordering."""

from __future__ import annotations

import asyncio

import pytest

from conveyor_sidecar.core.events import Oversize
from conveyor_sidecar.routing.services import gathered_batches
from conveyor_sidecar.routing.services.gathered_batches import (
    RECORDS_ENOUGH,
    CheckedBatch,
    GatheredBatches,
)


def batch(number: int, records: int = 1, partition: str = "0", offsets: bool = True):
    body = bytes([number]) * records
    own = bytes(8 * records) if offsets else b""
    return CheckedBatch(partition, body, bytes(4 * records), bytes([number]), own)


@pytest.mark.virtual_time
@pytest.mark.asyncio
async def test_batches_of_a_partition_are_joined_until_it_is_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A merged batch has the position of its last part."""
    # This holds however busy the machine is.
    monkeypatch.setattr(gathered_batches, "_CLOSE_S", 1.0)
    monkeypatch.setattr(gathered_batches, "_ROW", 1)
    came: list[CheckedBatch] = []
    gathered = GatheredBatches(came.append)
    for number in (0, 1, 2, 3):
        gathered.add(batch(number), hold=True)
    assert came == [batch(0)]
    async with asyncio.timeout(5):
        while len(came) < 2:
            await asyncio.sleep(0.005)
    assert came[1:] == [CheckedBatch("0", b"\1\2\3", bytes(12), b"\3", bytes(24))]
    gathered.flush()
    assert len(came) == 2


@pytest.mark.asyncio
async def test_only_what_may_have_company_waits_for_it() -> None:
    """A few small batches are not held, even if they arrive together; a large one is."""
    came: list[CheckedBatch] = []
    gathered = GatheredBatches(came.append)
    for number in range(gathered_batches._ROW):
        gathered.add(batch(number), hold=True)
        assert len(came) == number + 1
    gathered.add(batch(99, 500), hold=True)
    assert len(came) == gathered_batches._ROW


@pytest.mark.asyncio
async def test_a_batch_that_need_not_wait_takes_those_before_it_along() -> None:
    """A batch that is not held flushes the held ones with it."""
    came: list[CheckedBatch] = []
    gathered = GatheredBatches(came.append)
    gathered.add(batch(1, 100), hold=True)
    gathered.add(batch(2), hold=False)
    assert [one.body for one in came] == [b"\1" * 100 + b"\2"]


@pytest.mark.asyncio
async def test_what_does_not_go_together_stays_apart_and_in_order(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Batches are not merged across partitions, with oversize records, or beyond a frame."""
    # This holds however busy the machine is.
    monkeypatch.setattr(gathered_batches, "_CLOSE_S", 1.0)
    monkeypatch.setattr(gathered_batches, "_ROW", 1)
    came: list[CheckedBatch] = []
    gathered = GatheredBatches(came.append)
    gathered.add(batch(1), hold=True)
    gathered.add(batch(2, partition="1"), hold=True)
    named = CheckedBatch("1", b"", b"", b"\3", b"", (Oversize(0, 9),), (7,))
    gathered.add(named, hold=True)
    assert [one.position for one in came] == [b"\1", b"\2", b"\3"]
    assert came[-1] is named
    gathered.add(batch(4, RECORDS_ENOUGH - 1), hold=True)
    gathered.add(batch(5, 2), hold=True)
    assert came[-1].position == b"\4"
    gathered.add(batch(6, RECORDS_ENOUGH - 2), hold=True)
    assert came[-1].position == b"\6"
    assert len(came[-1].body) == RECORDS_ENOUGH
