"""Packed messages round-trip however their bytes are split; invalid ones are rejected."""

from __future__ import annotations

import pytest

from conveyor_raft.core import messages as m
from conveyor_raft.core.types import NodeId, Term
from conveyor_raft.errors import Corrupt
from conveyor_raft.transport.base import EntryTrace
from conveyor_raft.transport.codec import encode_greeting
from conveyor_raft.transport.packing import MESSAGE_BYTES_MAX, Unpacker, pack

from .test_codec import APPEND, BODIES, IDENTITY

GREETING = encode_greeting(IDENTITY, NodeId(2))


def message(body: m.Body) -> m.Message:
    return m.Message(*IDENTITY, NodeId(2), Term(4), body)


@pytest.mark.parametrize("size", [1, 3, 50, 10_000])
def test_every_body_survives(size: int) -> None:
    data = b"".join(pack(message(body)) for body in BODIES)
    unpacker, found = Unpacker(GREETING), []
    for start in range(0, len(data), size):
        found += unpacker.feed(data[start : start + size])[0]
    assert found == [message(body) for body in BODIES]


def test_traces_travel_with_entries() -> None:
    """Trace contexts round-trip with their entries."""
    traces = [EntryTrace(APPEND.frames[0].first_index, "00-a-b-01")]
    assert Unpacker(GREETING).feed(pack(message(APPEND), traces)) == ([message(APPEND)], traces)


def damaged(body: m.Body, position: int, value: int) -> bytes:
    data = bytearray(pack(message(body)))
    data[position] = value
    return bytes(data)


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (bytes(8), "declares the invalid length 0"),
        ((MESSAGE_BYTES_MAX + 1).to_bytes(4, "little"), "declares the invalid length"),
        (damaged(m.TimeoutNow(), 4, 99), "has kind 99"),
        (damaged(m.AppendAck(5, APPEND.commit), 4, 3), "of kind 3 has 25 bytes"),
        (damaged(m.AppendAck(5, APPEND.commit), 4, 1), "of kind 1 has 25 bytes"),
        (damaged(m.VoteReply(granted=True), 5, 0xFF), "cannot be parsed"),
        (damaged(APPEND, -1, 0), "checksum"),
    ],
)
def test_what_is_no_message_is_refused(data: bytes, words: str) -> None:
    """Invalid packed bytes raise Corrupt with the reason."""
    with pytest.raises(Corrupt, match=words):
        Unpacker(GREETING).feed(data)
