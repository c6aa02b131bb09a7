"""Parses `LaneMessage`s while copying each frame body only once.

Protobuf copies everything that it parses, and again whatever is read from the result. A large
message consists mostly of frame bodies, each the last field of its frame. They are sliced out
directly, and protobuf parses the rest. A message with any other layout is parsed entirely by
protobuf.
"""

from __future__ import annotations

from google.protobuf.message import DecodeError

from conveyor_sdk.carrier import Frame, native
from conveyor_sdk.carrier.framing import Received
from conveyor_sdk.wire import frame_pb2
from conveyor_sidecar.protobuf_fields import fields_of

_LARGE = 32 * 1024
_DATA, _BODY = 3, 15
"""The numbers of the fields that are sliced out."""
_DATA_TAG = _DATA << 3 | 2


def only_frame(data: Received) -> Frame | None:
    """Return the frame of a small message that contains only that frame, or None.

    Raises:
        MalformedFrame: The frame is invalid.
    """
    if not native.COMPILED or len(data) >= _LARGE or not isinstance(data, bytes):
        return None
    start, end = native.loops.field(data, 0, _DATA_TAG)
    return Frame.from_wire(data[start:]) if start and end == len(data) else None


def split_lane_message(data: Received) -> tuple[frame_pb2.LaneMessage, list[Frame]]:
    """Return a message's control fields and its frames, with no reference to `data`.

    Raises:
        DecodeError: The data is not a valid `LaneMessage`.
        MalformedFrame: One of its frames is invalid.
    """
    if len(data) >= _LARGE:
        try:
            return _split(memoryview(data))
        except (DecodeError, ValueError):
            pass  # Let protobuf parse or reject it.
    message = frame_pb2.LaneMessage.FromString(bytes(data))
    frames = [Frame.from_wire(one) for one in message.data]
    message.ClearField("data")
    return message, frames


def _split(view: memoryview) -> tuple[frame_pb2.LaneMessage, list[Frame]]:
    control: list[memoryview] = []
    frames: list[Frame] = []
    for field in fields_of(view):
        if field.number == _DATA and isinstance(field.value, memoryview):
            frames.append(_frame(field.value))
        else:
            control.append(field.raw)
    return frame_pb2.LaneMessage.FromString(b"".join(control)), frames


def _frame(view: memoryview) -> Frame:
    *others, body = fields_of(view)
    head = frame_pb2.Data.FromString(b"".join([field.raw for field in others]))
    if body.number != _BODY or not isinstance(body.value, memoryview) or head.body:
        raise ValueError("the body is not the last field")
    return Frame.from_wire(head, bytes(body.value))
