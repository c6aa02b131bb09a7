"""Accepting or declining the stream offers of other processes."""

from __future__ import annotations

from collections.abc import Iterable

import grpc.aio
import pytest

from conveyor_sdk.carrier import StreamLimits
from conveyor_sidecar.routing.stream_dialer import StreamDialer


@pytest.mark.asyncio
@pytest.mark.parametrize("place", ["tcp:99999", "tcp:-1", "tcp:", "unix:", "unix:/a\0b", "unix:@é"])
async def test_an_offer_that_makes_no_sense_costs_only_the_stream(place: str) -> None:
    """A malformed offer falls back to gRPC; an exception would leave the service down forever."""

    async def ask(channel: grpc.aio.Channel) -> Iterable[str]:
        return [f"stream {place} ticket"]

    dialer = StreamDialer("services/1", ask, limits=StreamLimits())
    async with grpc.aio.insecure_channel("127.0.0.1:1") as channel:
        assert await dialer.dial("127.0.0.1:1", channel, lambda _: None) is None
    assert dialer.fallbacks_total == 1
