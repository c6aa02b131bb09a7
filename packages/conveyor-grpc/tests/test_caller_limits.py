"""Per-caller limits, tested with a fake clock."""

from __future__ import annotations

import pytest

from conveyor_grpc.caller_limits import (
    AT_ONCE,
    BURST_S,
    NEWCOMERS_AT_ONCE,
    REQUESTS_PER_SECOND,
    CallerLimits,
)
from conveyor_grpc.errors import BusyError
from conveyor_grpc.identity.principals import Principal, Role

POD = Principal(Role.SIDECAR, "pod-1", "shop")
TOKEN = Principal(Role.NEWCOMER, "abc")


class Clock:
    now_s = 0.0

    def __call__(self) -> float:
        return self.now_s


def test_who_was_quiet_may_hurry_and_is_then_held_to_the_average() -> None:
    clock = Clock()
    limits = CallerLimits(now=clock)
    share = limits.share(POD)

    def ask(count: int) -> None:
        for _ in range(count):
            limits.take(POD, share, streaming=False)
            share.in_flight[False] -= 1

    ask(REQUESTS_PER_SECOND * BURST_S)
    with pytest.raises(BusyError, match="sidecar pod-1 of namespace shop exceeds 200"):
        ask(1)
    clock.now_s += 1
    ask(REQUESTS_PER_SECOND)
    with pytest.raises(BusyError):
        ask(1)


def test_calls_and_streams_are_counted_apart_and_for_each_caller() -> None:
    limits = CallerLimits(now=Clock())
    for streaming, kind in ((False, "calls"), (True, "streams")):
        for _ in range(AT_ONCE):
            limits.take(POD, limits.share(POD), streaming)
        with pytest.raises(BusyError, match=f"has 100 {kind} in flight"):
            limits.take(POD, limits.share(POD), streaming)
    limits.take(TOKEN, limits.share(TOKEN), streaming=False)


def test_a_thousand_sidecars_join_at_once_with_one_token() -> None:
    limits = CallerLimits(now=Clock())
    for _ in range(1_000):
        limits.take(TOKEN, limits.share(TOKEN), streaming=False)


def test_all_who_come_as_pods_leave_room_for_those_who_have_joined() -> None:
    """The limit spans all hosts, and finished calls free it again."""
    limits = CallerLimits(now=Clock())
    in_flight = []
    with pytest.raises(BusyError, match="joining pods, which count as one caller, have 1024 calls"):
        for number in range(2 * NEWCOMERS_AT_ONCE):
            machine = f"ipv4:10.0.0.{number // 50}"
            share = limits.share(machine)
            share.within = limits.pods
            limits.take(machine, share, streaming=False)
            in_flight.append(share)
    assert len(in_flight) == NEWCOMERS_AT_ONCE
    limits.take(POD, limits.share(POD), streaming=False)
    for share in in_flight:
        share.end(streaming=False)
    assert not limits.pods.in_flight[False]
