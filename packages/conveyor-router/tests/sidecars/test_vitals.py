"""The leader requests vitals infrequently, and keeps them out of the log."""

from __future__ import annotations

import time
from typing import Any

import pytest

from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_router.sidecars.vitals import ANSWER_BYTES_MAX, ReportedVitals

DISK = wire.Vitals(disk_bytes=100, disk_free_bytes=7)


def heartbeat(**answer: Any) -> wire.SidecarHeartbeatRequest:
    vitals = wire.VitalsAnswer(**answer) if answer else None
    return wire.SidecarHeartbeatRequest(sidecar_id="a", boot_id="boot-1", vitals=vitals)


def told(heard: ReportedVitals, now_ms: int = 0, wall_ms: int = 0) -> wire.Sidecar:
    sidecar = wire.Sidecar()
    heard.add_to(sidecar, now_ms, wall_ms)
    return sidecar


def test_every_tenth_heartbeat_is_asked_whether_it_answers_or_not() -> None:
    """No vitals are reported for a sidecar of an earlier release."""
    heard = ReportedVitals()
    asked = [now_ms for now_ms in range(1, 26) if heard.take(heartbeat(), now_ms)]
    assert asked == [1, 11, 21]
    assert told(heard) == wire.Sidecar()


def test_a_clock_is_known_however_late_the_answer_is_and_whatever_the_leaders_does() -> None:
    """The sidecar's clock read 50 to 52 s when the monotonic clock read 1 s."""
    heard = ReportedVitals()
    question = heard.take(heartbeat(), 1_000)
    heard.take(heartbeat(question=question, asked_after_ms=50_000, asked_before_ms=52_000), 9_000)
    sidecar = told(heard, now_ms=11_000, wall_ms=61_000)
    assert (sidecar.HasField("vitals"), sidecar.clock_ahead_s, sidecar.clock_error_s) == (
        True,
        0,
        1,
    )
    assert told(heard, now_ms=11_000, wall_ms=3_661_000).clock_ahead_s == -3_600


def test_an_answer_to_another_question_and_a_large_one_are_ignored() -> None:
    """The first response was meant for the previous leader."""
    heard = ReportedVitals()
    question = heard.take(heartbeat(), 1_000)
    heard.take(heartbeat(question=question + 1, found=DISK), 2_000)
    large = wire.Vitals(settings={"a": "x" * ANSWER_BYTES_MAX})
    heard.take(heartbeat(question=question, found=large), 3_000)
    assert not told(heard).HasField("vitals")


@pytest.mark.asyncio
async def test_vitals_come_through_a_follower_and_never_enter_the_log(three: Any) -> None:
    """They appear in the list of sidecars."""
    await three.register("a")
    index = three.leader.node.status().last_index
    sent_ms = int(time.time() * 1000) + 60_000
    question = (await three.sidecars.heartbeat(heartbeat())).vitals_question
    times = {"asked_after_ms": sent_ms, "asked_before_ms": int(time.time() * 1000) + 60_000}
    answer = await three.sidecars.heartbeat(heartbeat(question=question, found=DISK, **times))
    assert not answer.vitals_question
    (listed,) = (await three.admin.list("Sidecar")).resources
    assert listed.sidecar.vitals == DISK
    assert abs(listed.sidecar.clock_ahead_s - 60) <= listed.sidecar.clock_error_s + 0.01
    assert three.leader.node.status().last_index == index
