"""Framing returns the messages that were sent, however the byte stream is split."""

from __future__ import annotations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from conveyor_sdk.carrier.errors import MalformedStream
from conveyor_sdk.carrier.framing import (
    ALIVE,
    MESSAGES_AT_A_TIME,
    MessageReader,
    last_words,
    message_head,
)

SIZES = st.sampled_from([1, 2, 30, 59, 60, 61, 200])


def feed(reader: MessageReader, data: bytes, steps: list[int]) -> list[tuple[bytes, bool]]:
    """Feed the bytes to a reader in pieces, cycling through the sizes in `steps`."""
    messages = []
    at = turn = 0
    while at < len(data):
        room = reader.room()
        count = min(len(room), len(data) - at, steps[turn % len(steps)])
        room[:count] = data[at : at + count]
        messages += reader.take(count)
        at += count
        turn += 1
    return messages


@given(
    st.lists(st.tuples(SIZES, st.integers(0, 255)), max_size=6),
    st.lists(st.sampled_from([1, 3, 5, 64, 200]), min_size=1, max_size=4),
)
def test_messages_survive_every_way_of_being_cut(rows, steps) -> None:
    """Messages, keepalives and the closing reason are parsed however the stream is split."""
    messages = [bytes([fill]) * size for size, fill in rows]
    stream = b"".join(ALIVE + message_head(len(data)) + data for data in messages)
    reader = MessageReader(200, buffer_bytes=64)
    got = feed(reader, stream + last_words("good bye"), steps)
    assert got == [*((data, False) for data in messages), (b"good bye", True)]
    assert not reader.missing


@given(st.lists(st.tuples(st.integers(61, 300), st.integers(1, 255)), min_size=1, max_size=8))
@example([(70, 1)])
def test_a_buffer_that_was_given_back_is_used_again(rows) -> None:
    """A returned buffer is reused for any size, but a buffer still in use is unchanged."""
    reader = MessageReader(300, buffer_bytes=64)
    for size, fill in rows:
        ((data, _),) = feed(reader, message_head(size) + bytes([fill]) * size, [50])
        assert data == bytes([fill]) * size
        reader.give_back(data)
    looked_at = memoryview(data)
    before = bytes(looked_at)
    feed(reader, message_head(70) + bytes(70), [200])
    assert looked_at == before


@pytest.mark.parametrize("announced", [101, 2**31 - 1])
def test_a_message_above_the_bound_is_not_begun(announced: int) -> None:
    """An oversized message is rejected by its length, and the reader still offers a buffer."""
    reader = MessageReader(100)
    with pytest.raises(
        MalformedStream, match=f"{announced} bytes is announced; the maximum is 100"
    ):
        feed(reader, message_head(announced), [4])
    assert reader.room()


def test_last_words_are_bounded_on_both_sides() -> None:
    """The sender truncates a long closing reason, and the receiver rejects one."""
    assert feed(MessageReader(8), last_words("x" * 5_000), [5_000]) == [(b"x" * 1_024, True)]
    with pytest.raises(MalformedStream):
        feed(MessageReader(8_000), (0x8000_0000 | 1_025).to_bytes(4, "big"), [4])


@pytest.mark.parametrize(
    ("size", "given", "missing"),
    [(10, 3, "7 bytes of a message"), (100_000, 10, "10 of 100000 bytes")],
)
def test_a_message_that_was_begun_is_missing(size: int, given: int, missing: str) -> None:
    """The reader distinguishes a truncated message from an end between two messages."""
    reader = MessageReader(100_000)
    assert feed(reader, message_head(size) + bytes(given), [given + 4]) == []
    assert missing in reader.missing


def test_small_messages_come_in_small_portions_and_large_ones_as_before() -> None:
    """A reader of thousands of messages must not handle all of them in one step."""
    reader = MessageReader(1_000)
    whole = len(reader.room())

    def receive(stream: bytes) -> list[int]:
        """Simulate a socket that always has data; return the message count of each read."""
        portions = []
        while stream:
            room = reader.room()
            count = min(len(room), len(stream))
            room[:count], stream = stream[:count], stream[count:]
            portions.append(len(reader.take(count)))
        return portions

    many = receive(50_000 * (message_head(10) + bytes(10)))
    assert sum(many) == 50_000
    assert max(many[10:]) <= 2 * MESSAGES_AT_A_TIME
    few = receive(1_000 * (message_head(1_000) + bytes(1_000)))
    assert sum(few) == 1_000
    assert len(reader.room()) > whole // 4
