"""Vitals go with a heartbeat when the leader has asked, and keep none waiting."""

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
    """When it answers, the newest question is answered, once."""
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
