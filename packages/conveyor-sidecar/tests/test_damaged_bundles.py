"""A corrupted lane message is either rejected or harmless."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import pytest

from conveyor_sidecar.core.effects import CallService
from conveyor_sidecar.core.messages import (
    Done,
    End,
    Hello,
    LaneCredit,
    LaneMessage,
    LaneOpen,
    StableMark,
    StageInstance,
)
from conveyor_sidecar.data_plane import lane_codec
from conveyor_sidecar.errors import ProtocolError
from sidecar_harness.harness import PIPELINE, Harness, frame_of

FRAME = replace(frame_of("a", "bc", offsets=(7, 9)), lane=1, sequence=1, producer_term=1)
BUNDLE = LaneMessage(
    hello=Hello(
        "up",
        "up-boot",
        [
            LaneOpen(
                1, PIPELINE, 1, "src>t", StageInstance("src", 0, 1), StageInstance("t", 0, 1), 1, 2
            )
        ],
    ),
    credits=[LaneCredit(1, 50, 5_000)],
    done=[Done(1, 1, [(3, 4)])],
    stable=[StableMark(FRAME.origins[0], 3)],
    data=[FRAME],
    ends=[End(2, 9, "over")],
)


def truncated(data: bytes) -> Iterator[bytes]:
    """Yield every prefix of the data."""
    for end in range(len(data)):
        yield data[:end]


def flipped(data: bytes) -> Iterator[bytes]:
    """Yield the data with each single bit flipped."""
    for place in range(8 * len(data)):
        changed = bytearray(data)
        changed[place // 8] ^= 1 << place % 8
        yield bytes(changed)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("damage", [truncated, flipped])
def test_a_damaged_bundle_costs_its_link_and_never_the_sidecar(damage) -> None:
    """A corrupted message is rejected, or decodes to one that does not crash the engine."""
    refused = borne = 0
    for data in damage(lane_codec.encode(BUNDLE)):
        try:
            message = lane_codec.decode(data)
        except ProtocolError:
            refused += 1
            continue
        bench = Harness()
        bench.services_up("t", "k")
        bench.table("src>t>k", {"src": "up", "t": "me", "k": "me"})
        bench.hear("in", message)
        bench.hear("in", message)
        borne += 1
    assert refused > 100
    assert borne


def test_the_bundle_itself_is_taken() -> None:
    """The intact message is accepted; otherwise the test above would prove nothing."""
    bench = Harness()
    bench.services_up("t")
    bench.table("src>t>k", {"src": "up", "t": "me", "k": "me"})
    bench.hear("in", lane_codec.decode(lane_codec.encode(BUNDLE)))
    assert bench.one(CallService).frame.body == b"abc"
