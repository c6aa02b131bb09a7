"""The wire format: messages survive a round trip, and invalid ones are rejected."""

from __future__ import annotations

import random

import pytest

from conveyor_control.core.gossip.messages import (
    ID_MAX,
    BadMessage,
    Delta,
    Digest,
    IdRange,
    Message,
    Summary,
    decode,
    encode,
)
from conveyor_control.core.gossip.node_values import Entry, Progress, Update
from conveyor_control.core.gossip.packets import Envelope, ForeignPacket

MESSAGES: list[Message] = [
    Summary([IdRange(0, 41, 2**64 - 1, (1, 2**32 - 1)), IdRange(42, ID_MAX, 0, ())], answer=True),
    Summary([], answer=False),
    Digest(0, ID_MAX, [Progress(1, 2, 3, 4, 5), Progress(42), Progress(ID_MAX, 9)], answer=True),
    Delta([Update(ID_MAX, 7, 3, 0, 9, 2, [Entry("k", "ü" * 500, 3), Entry("gone", None, 8)])]),
    Delta([Update(1, 1, 1, 3, 4, 2, []), Update(2, 1, 1, 0, 1, 0, [Entry("empty", "", 1)])]),
]


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_a_message_comes_back_as_it_was(message: Message) -> None:
    assert decode(encode(message)) == message


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (b"", "empty"),
        (b"\x07", "kind 7"),
        (encode(MESSAGES[0])[:-1], "truncated"),
        (encode(MESSAGES[2])[:-1], "does not match its node count"),
        (encode(MESSAGES[3])[:-1], "truncated"),
        (encode(Digest(0, 9, [Progress(0, 1)], answer=True)), "invalid node ID 0"),
        (encode(Digest(5, 9, [Progress(1, 1)], answer=True)), "outside"),
        (encode(Digest(0, 9, [Progress(1, 2**64 - 1)], answer=True)), "generation"),
        (encode(Summary([IdRange(9, 1, 0, ())], answer=True)), "before it begins"),
        (encode(Delta([Update(1, 1, 1, 0, 9, 0, [Entry("k" * 200, "v", 3)])])), "too large"),
        (encode(Delta([Update(1, 1, 1, 0, 9, 0, [Entry("k", "v" * 2_000, 3)])])), "too large"),
        (encode(Delta([Update(1, 1, 1, 5, 9, 0, [Entry("k", "v", 3)])])), "are not increasing"),
        (encode(Delta([Update(1, 1, 1, 0, 2, 0, [Entry("k", "v", 3)])])), "are not increasing"),
    ],
)
def test_what_no_node_says_is_refused_with_the_reason(data: bytes, why: str) -> None:
    with pytest.raises(BadMessage, match=why):
        decode(data)


def test_random_damage_is_never_more_than_a_bad_message() -> None:
    chance = random.Random(1)
    for _ in range(3_000):
        data = bytearray(encode(chance.choice(MESSAGES)))
        for _ in range(chance.randrange(1, 4)):
            data[chance.randrange(len(data))] = chance.randrange(256)
        try:
            decode(bytes(data[: chance.randrange(len(data) + 1)]))
        except BadMessage:
            continue


KEY, OTHER = b"a key of the cluster", b"another key of theirs"


def test_packets_are_opened_with_any_of_the_keys_so_that_keys_can_be_changed() -> None:
    before, between, after = (
        Envelope("c", [KEY]),
        Envelope("c", [KEY, OTHER]),
        Envelope("c", [OTHER]),
    )
    assert between.open(before.seal(b"m")) == b"m"
    assert before.open(between.seal(b"m")) == b"m"
    assert between.open(after.seal(b"m")) == b"m"


@pytest.mark.parametrize(
    ("packet", "kind"),
    [
        (b"GET / HTTP/1.1\r\n\r\n" * 3, "foreign packet"),
        (b"CvGp", "foreign packet"),
        (b"CvGp\x02" + bytes(60), "other release"),
        (Envelope("theirs", [KEY]).seal(b"m"), "other cluster"),
        (Envelope("ours", [OTHER]).seal(b"m"), "unproven packet"),
        (Envelope("ours").seal(b"m"), "unproven packet"),
        (Envelope("ours", [KEY]).seal(b"message")[:-1], "unproven packet"),
    ],
)
def test_a_packet_that_is_not_for_us_is_refused_by_its_kind(packet: bytes, kind: str) -> None:
    with pytest.raises(ForeignPacket) as refused:
        Envelope("ours", [KEY]).open(packet)
    assert refused.value.kind == kind
