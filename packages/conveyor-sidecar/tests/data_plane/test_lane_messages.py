"""The fast parser for lane messages agrees with protobuf on any input."""

from __future__ import annotations

import pytest
from google.protobuf.message import DecodeError
from hypothesis import given
from hypothesis import strategies as st

from conveyor_sdk.carrier import Frame, MalformedFrame, Origin, from_records, lane_message, native
from conveyor_sdk.carrier.frame import write_u32
from conveyor_sdk.wire import frame_pb2
from conveyor_sidecar.data_plane import lane_messages as tested


def frame(records: int, size: int) -> Frame:
    body = (b"\x12" + bytes([size]) + bytes(size)) * records
    lengths = write_u32([size + 2] * records)
    return from_records(body, lengths, Origin("p", "src", "0"), range(records)).on_lane(3, 4, 5)


FRAMES = st.lists(st.builds(frame, st.integers(0, 5), st.integers(0, 100)), max_size=4)
CONTROL = st.none() | st.builds(
    lambda lane, low: frame_pb2.LaneMessage(
        done=[frame_pb2.Done(lane=lane, low=low)],
        watermarks=[frame_pb2.LaneWatermark(lane=lane, event_time_us=low)],
    ),
    st.integers(0, 1000),
    st.integers(0, 2**40),
)


def outcome(data: bytes):
    """Return the results of the fast parser and of protobuf for a message."""
    found = []
    for large in (0, len(data) + 1):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(tested, "_LARGE", large)
            try:
                found.append(tested.split_lane_message(bytearray(data)))
            except (DecodeError, MalformedFrame) as error:
                found.append(type(error))
    return found


@given(CONTROL, FRAMES)
def test_control_and_frames_come_through(control, frames):
    """Both parsers return the control fields and the frames that were encoded."""
    data = b"".join(lane_message(control, frames))
    quick, by_protobuf = outcome(data)
    assert quick == by_protobuf == (control or frame_pb2.LaneMessage(), frames)


@given(CONTROL, FRAMES, st.data())
def test_a_damaged_message_is_the_same_to_both(control, frames, data):
    """Both parsers agree on a message with changed, missing or extra bytes."""
    message = bytearray(b"".join(lane_message(control, frames)))
    for _ in range(data.draw(st.integers(1, 3))):
        at = data.draw(st.integers(0, len(message)))
        message[at : at + data.draw(st.integers(0, 3))] = data.draw(st.binary(max_size=3))
    quick, by_protobuf = outcome(bytes(message))
    assert quick == by_protobuf
    try:
        only = tested.only_frame(bytes(message))
    except MalformedFrame:
        assert by_protobuf in (DecodeError, MalformedFrame)
    else:
        assert only is None or by_protobuf == (frame_pb2.LaneMessage(), [only])


def test_a_message_that_is_one_frame_and_nothing_else():
    """The compiled parser has a shortcut for a message with exactly one frame."""
    sent = frame(1, 100)
    only = tested.only_frame(b"".join(lane_message(None, [sent])))
    assert only == (sent if native.COMPILED else None)
    assert tested.only_frame(b"".join(lane_message(None, [sent, sent]))) is None
    said = frame_pb2.LaneMessage(credits=[frame_pb2.LaneCredit(lane=1)])
    assert tested.only_frame(b"".join(lane_message(said, [sent]))) is None


def test_a_buffer_is_free_afterwards():
    """Parsed frames do not reference the buffer, which the connection reuses."""
    sent = frame(400, 100)
    data = bytearray(b"".join(lane_message(None, [sent])))
    _, (received,) = tested.split_lane_message(data)
    data.clear()
    assert received == sent
