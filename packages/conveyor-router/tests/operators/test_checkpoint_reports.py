"""Checkpoint reports on the leader."""

from typing import Any

import pytest

from conveyor_grpc import errors
from conveyor_grpc.wire.admin_pb2 import CheckpointReport
from conveyor_router.operators.checkpoint_reports import PLACES_MAX, TEXT_MAX


@pytest.mark.asyncio
async def test_reports_are_in_the_status_and_not_in_the_log(cluster: Any) -> None:
    """A failure keeps the last checkpoint, and a location that never had one is dropped."""
    await cluster.run_flights()
    revision = (await cluster.leader.state()).revision

    async def tell(place: str, name: str = "flights", **told: Any) -> dict[str, CheckpointReport]:
        report = CheckpointReport(place=place, **told)
        await cluster.admin.report_checkpoints(name, namespace="", report=report)
        status = await cluster.admin.pipeline_status("flights")
        assert status.revision == revision
        return {one.place: one for one in status.checkpoints}

    assert not (await tell("typo", failure="no such bucket"))["typo"].HasField("stored_ago_ms")
    assert [*await tell("kept", stored_ago_ms=5_000, rested_ms=300)] == ["kept"]
    kept = (await tell("kept", failure="x" * 9_000))["kept"]
    assert (kept.stored_ago_ms >= 5_000, kept.rested_ms, len(kept.failure)) == (True, 300, TEXT_MAX)
    for number in range(PLACES_MAX):
        found = await tell(f"{number}", stored_ago_ms=2**64 - 1)
    assert [*found] == [f"{number}" for number in range(PLACES_MAX)]
    with pytest.raises(errors.NotFoundError):
        await tell("kept", name="absent")
