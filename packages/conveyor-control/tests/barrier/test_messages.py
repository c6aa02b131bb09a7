"""The encoding of messages in slots, including that of older releases."""

from __future__ import annotations

import json

import pytest

from conveyor_control.barrier.messages import (
    ANNOUNCEMENT_KEY,
    SLOT_MESSAGES_MAX,
    BarrierAck,
    BarrierAnnouncement,
    Phase,
    decode_slot,
    encode_slot,
)
from conveyor_control.core.gossip.gossip import Gossip
from conveyor_control.errors import UnreadableObject


def test_a_slot_is_the_newest_message_with_the_others_inside() -> None:
    messages = [
        BarrierAnnouncement(epoch, 40 + epoch, Phase.Aligned, 0, -5, 2, 3, 10**4)
        for epoch in range(20, 0, -1)
    ]
    text = encode_slot(messages)
    read = [BarrierAnnouncement.read(each) for each in decode_slot(text, "slot")]
    assert read == messages[:SLOT_MESSAGES_MAX]
    first = json.loads(text)
    assert (first["epoch"], first["phase"], first["min_watermark_ms"]) == (20, "Aligned", -5)


def test_a_slot_is_never_longer_than_gossip_carries() -> None:
    """A slot fits in a gossip value and includes the newest message, whatever the contents."""
    top = 2**63
    gossip = Gossip(1, 1, 0.0)
    said = [
        BarrierAnnouncement(top - n, top, Phase.Aligned, 0, top, 99, top, top) for n in range(20)
    ]
    reasons = ["x" * 9_000, '"' * 3_000, "\U0001f600" * 900, "\n" * 700, "\ud800" * 300]
    refused = [BarrierAck(top - n, False, reason, top) for n, reason in enumerate(reasons)]
    for messages in (said, refused):
        text = encode_slot(messages)
        gossip.write(ANNOUNCEMENT_KEY, text)
        slot = decode_slot(text, "slot")
        assert slot[0].integer("epoch") == top
        assert len(slot) > 1


def test_what_older_releases_wrote_is_read() -> None:
    (old,) = decode_slot('{"epoch":5,"checkpoint_id":42,"phase":"Prepare","flags":0}', "slot")
    assert BarrierAnnouncement.read(old) == BarrierAnnouncement(5, 42, Phase.Prepare)
    (old,) = decode_slot('{"epoch":5,"ok":false,"error":"disk full"}', "slot")
    assert BarrierAck.read(old) == BarrierAck(5, False, "disk full")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "not valid JSON"),
        ("[" * 100_000, "not valid JSON"),
        ("[]", "not a JSON object"),
        ('{"epoch":-1,"checkpoint_id":1,"phase":"Prepare"}', "'epoch' is not an integer"),
        ('{"epoch":true,"checkpoint_id":1,"phase":"Prepare"}', "'epoch' is not an integer"),
        ('{"epoch":1,"phase":"Prepare"}', "'checkpoint_id' is missing"),
        ('{"epoch":1,"checkpoint_id":1,"phase":"Perhaps"}', "is not a valid phase"),
        ('{"epoch":1,"checkpoint_id":1,"phase":"Abort","earlier":7}', "'earlier' is not a list"),
    ],
)
def test_what_is_no_announcement_says_why(text: str, reason: str) -> None:
    with pytest.raises(UnreadableObject, match=reason):
        [BarrierAnnouncement.read(each) for each in decode_slot(text, "slot")]
