"""Vitals are attached to a heartbeat on the leader's request, and never delay it."""

import asyncio
import threading

import pytest

from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_sidecar.cluster_client.vitals import VitalsReporter


def heartbeat(reporter: VitalsReporter) -> wire.SidecarHeartbeatRequest:
    request = wire.SidecarHeartbeatRequest()
    reporter.add_to(request)
    return request


@pytest.mark.asyncio
async def test_a_disk_that_hangs_keeps_one_thread_and_no_heartbeat() -> None:
    """A hanging disk blocks one thread; afterwards only the newest request is answered."""
    disk, looks = threading.Event(), []

    def look() -> wire.Vitals:
        looks.append(disk.wait(30))
        return wire.Vitals(disk_bytes=5)

    reporter = VitalsReporter(look)
    for question in (7, 8, 0):
        reporter.asked(question, took_s=2.0)
        assert not heartbeat(reporter).HasField("vitals")
    disk.set()
    async with asyncio.timeout(30):
        while not (told := heartbeat(reporter).vitals).question:
            await asyncio.sleep(0.005)
    assert (told.question, told.found.disk_bytes, looks) == (8, 5, [True])
    assert told.asked_before_ms - told.asked_after_ms == pytest.approx(2_000, abs=2)
    assert not heartbeat(reporter).HasField("vitals")
