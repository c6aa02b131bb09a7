"""Convert source positions to and from the notation used in tables, JSON and `seek`.

To the cluster, a position is bytes that only its source understands. An operator thinks in terms of
the value that the source yielded, such as a file name or an offset. A position is therefore shown
as that value, and typed input is converted to the bytes that the source would have written.

A source keeps to one encoding, so the last committed position determines the conversion:

- Stable offsets are shown as `200`, and stored as the next offset in 8 big-endian bytes.
- JSON values from conveyor-sdk are shown as `b.csv` or `17`, and stored as `j["b.csv"]` or `j[17]`.
- A datetime from conveyor-sdk is shown as `2026-01-31T12:00:00`, and stored as
  `t[{"datetime":"2026-…"}]`.
- Text from a source without the SDK is shown as `cursor-9`, and stored as UTF-8.
- Anything else is shown as `base64:AP8=`.

The log identity that may follow an offset (see `conveyor_sdk.positions.log_offsets`) is not shown,
and a seek drops it.

`base64:…`, `0x…` (hexadecimal) and `j[…]` always denote exact bytes. A string that could be
mistaken for one of these is shown as a quoted JSON string or as base64. A number above the highest
offset is shown as `j[…]`.
"""

from __future__ import annotations

import base64
import binascii
import json
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, NamedTuple

from conveyor_grpc.wire.checkpoint_pb2 import Position
from conveyor_sdk.errors import CodecError
from conveyor_sdk.positions.log_offsets import LOG_MARKER, time_position

if TYPE_CHECKING:
    from conveyor_sdk.positions.position import OpaquePositions

START = "start"
OFFSET_MAX = 2**63 - 1

_BASE64 = "base64:"
_HEX = "0x"
_SDK_JSON = "j["
_OFFSET_BYTES = 8


class PositionError(ValueError):
    """The text is not a valid position for this source."""


class _Offset(NamedTuple):
    """The next offset to read."""

    number: int


class _Value(NamedTuple):
    """A JSON value that a source yielded to conveyor-sdk."""

    value: object


class _Typed(NamedTuple):
    """A value that conveyor-sdk stored with its types, such as a datetime."""

    value: object


class _Text(NamedTuple):
    """Text from a source that does not use conveyor-sdk."""

    text: str


class _Opaque(NamedTuple):
    """Bytes that are unreadable or ambiguous as text."""

    data: bytes


def position_text(position: Position) -> str:
    """Format a position, or return an empty string if nothing is committed.

    Passing the result to `conveyor seek --to` selects the same position.
    """
    if not position.HasField("position"):
        return ""
    match _reading(position):
        case _Offset(number):
            return str(number)
        case _Value(str(text)):
            return text if _is_plain(text) else _json(text)
        case _Value(value):
            text = _json(value)
            return f"{_SDK_JSON}{text}]" if _is_beyond_offsets(text) else text
        case _Typed(value):
            return _typed_text(value)
        case _Text(text):
            return text
        case _Opaque(data):
            return _BASE64 + base64.b64encode(data).decode()


def check(text: str) -> None:
    """Reject text that cannot be a position of any source.

    Raises:
        PositionError: The text is malformed hexadecimal or base64, or too large a number.
    """
    _marked(text)
    if _is_beyond_offsets(text):
        raise PositionError(f"{text} is above the highest offset, {OFFSET_MAX}")


def sought(text: str, committed: Position | None) -> int | bytes:
    """Convert typed text into an offset, or into the bytes that the source would have written.

    Args:
        text: User input or the result of `position_text`. It must have passed `check`.
        committed: The source's last committed position, or None if there is none.

    Raises:
        PositionError: The source could not read this position, or the text is ambiguous.
    """
    known = None if committed is None else _reading(committed)
    example = "" if committed is None else position_text(committed)
    data = _marked(text)
    if data is not None:
        if isinstance(known, _Offset) and len(data) == _OFFSET_BYTES:
            return int.from_bytes(data, "big")
        if isinstance(known, _Offset) or (
            isinstance(known, _Value | _Typed) and _sdk_value(data) is None
        ):
            raise PositionError(_unlike(text, example))
        return data
    match known:
        case None if text.isdecimal():
            return int(text)
        case None:
            raise PositionError(
                f"cannot tell how the source encodes {text!r}, because nothing is committed yet; "
                f"give {_SDK_JSON}{_json(text)}] if it uses conveyor-sdk, otherwise the "
                f"position's bytes as {_BASE64}…, or {START}"
            )
        case _Offset() if text.isdecimal():
            return int(text)
        case _Value(value):
            return _sdk_positions().encode(_like(value, text, example))
        case _Typed(value):
            return _sdk_positions().encode(_typed_like(value, text, example))
        case _Text():
            return text.encode()
        case _:
            raise PositionError(_unlike(text, example))


def seeks_by_time(position: Position) -> bool:
    """Return whether a committed position shows that its source can find the offset of a time."""
    markers = tuple(LOG_MARKER + name for name in (b"kafka:", b"nats:", b"redis:", b"time:"))
    return position.position.startswith(markers, _OFFSET_BYTES)


def sought_by_time(text: str) -> bytes | None:
    """Return the position for an ISO 8601 time, or None if the text is not one.

    Raises:
        PositionError: The time has no UTC offset, or is in the future.
    """
    try:
        moment = None if text.isdecimal() else datetime.fromisoformat(text)
    except ValueError:
        return None
    if moment is None:
        return None
    if moment.tzinfo is None:
        raise PositionError(f"{text} has no time zone; write it like 2026-01-31T12:00:00Z")
    if moment > datetime.now(UTC):
        raise PositionError(f"{text} is in the future")
    return time_position((moment - datetime.fromtimestamp(0, UTC)) // timedelta(milliseconds=1))


def _reading(position: Position) -> _Offset | _Value | _Typed | _Text | _Opaque:
    """Decode committed bytes. With stable offsets, the ordinal equals the offset."""
    data = position.position
    is_offset = len(data) == _OFFSET_BYTES or data.startswith(LOG_MARKER, _OFFSET_BYTES)
    if is_offset and int.from_bytes(data[:_OFFSET_BYTES], "big") == position.ordinal:
        return _Offset(position.ordinal)
    value = _sdk_value(data)
    if isinstance(value, _Value | _Typed):
        return value
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return _Opaque(data)
    # Text that starts with "b" may come from a source without the SDK, or be the SDK's encoding of
    # bytes.
    return _Text(text) if value is None and _is_plain(text) else _Opaque(data)


def _sdk_positions() -> OpaquePositions:
    """Return the SDK's position codec. It is imported late, because most commands never need it."""
    from conveyor_sdk.positions.position import OpaquePositions  # noqa: PLC0415

    return OpaquePositions()


def _sdk_value(data: bytes) -> _Value | _Typed | _Opaque | None:
    """Decode bytes as conveyor-sdk would, or return None if the SDK did not write them."""
    try:
        value = _sdk_positions().decode(data)
    except CodecError:
        return None
    if isinstance(value, bytes):
        return _Opaque(data)
    return _Value(value) if data.startswith(_SDK_JSON.encode()) else _Typed(value)


def _typed_text(value: object) -> str:
    from conveyor_sdk.values import json_text  # noqa: PLC0415 - see `_sdk_positions`

    form = json_text.loads(json_text.dumps(value))
    return form if isinstance(form, str) and _is_plain(form) else _json(form)


def _typed_like(committed: object, text: str, example: str) -> object:
    """Parse typed text into a value with the same types as the committed one."""
    try:
        is_json = text.startswith(("[", "{", '"'))
        return _converted(
            committed, json.loads(text, parse_constant=_refuse_constant) if is_json else text
        )
    except (ValueError, TypeError, ArithmeticError, RecursionError):
        raise PositionError(_unlike(text, example)) from None


def _converted(committed: Any, value: Any) -> Any:
    from conveyor_sdk.values.typed_scalars import conversion_for  # noqa: PLC0415 - see `_sdk_positions`

    if committed is None or value is None:
        return value
    if isinstance(committed, list | tuple) and isinstance(value, list):
        return type(committed)(_converted(*pair) for pair in zip(committed, value, strict=True))
    if isinstance(committed, dict) and isinstance(value, dict):
        by_key = dict(zip(json.loads(_typed_text(committed)), committed, strict=True))
        if by_key.keys() != value.keys():
            raise ValueError("the keys differ")
        return {key: _converted(committed[key], value[text]) for text, key in by_key.items()}
    convert = conversion_for(type(committed))
    if convert is None:
        raise ValueError("the structure differs")
    made = convert(value)
    zone = getattr(committed, "tzinfo", None)
    if (zone is None) != (getattr(made, "tzinfo", None) is None):
        raise ValueError("the source cannot compare times with and without a time zone")
    return made.astimezone(zone) if hasattr(zone, "key") else made


def _marked(text: str) -> bytes | None:
    """Return the bytes of text that has an encoding prefix, or None if it has none.

    Raises:
        PositionError: The text after the prefix is malformed.
    """
    if text.startswith(_HEX):
        try:
            return bytes.fromhex(text.removeprefix(_HEX))
        except ValueError:
            raise PositionError(f"{text!r} is not hexadecimal") from None
    if text.startswith(_BASE64):
        data = _from_base64(text.removeprefix(_BASE64))
        if data is None:
            raise PositionError(f"{text!r} is not base64")
        return data
    if text.startswith(_SDK_JSON) and isinstance(_sdk_value(text.encode()), _Value):
        return text.encode()
    # Bare base64 is accepted if it decodes to an SDK position, which is no coincidence.
    unmarked = _from_base64(text)
    return unmarked if unmarked and isinstance(_sdk_value(unmarked), _Value) else None


def _from_base64(text: str) -> bytes | None:
    try:
        return base64.b64decode(text, validate=True)
    except (binascii.Error, ValueError):
        return None


def _is_plain(text: str) -> bool:
    """Return whether a string can be shown unquoted and still be parsed back unchanged."""
    if not text or text == START or text != text.strip() or not text.isprintable():
        return False
    if text.startswith((_HEX, _BASE64, '"')) or _is_beyond_offsets(text):
        return False
    return _marked(text) is None


def _is_beyond_offsets(text: str) -> bool:
    return text.isdecimal() and int(text) > OFFSET_MAX


def _json(value: object) -> str:
    text = json.dumps(value, ensure_ascii=False, separators=(",", ":"))
    return text if text.isprintable() else json.dumps(value, separators=(",", ":"))


def _like(committed: object, text: str, example: str) -> object:
    """Parse typed text into a JSON value of the same type as the committed one."""
    try:
        value = json.loads(text, parse_constant=_refuse_constant)
    except (ValueError, RecursionError):
        value = None
    if isinstance(committed, str):
        return value if isinstance(value, str) else text
    number = isinstance(committed, float) and type(value) is int
    if type(value) is type(committed) or number:
        return value
    raise PositionError(_unlike(text, example))


def _refuse_constant(name: str) -> object:
    raise ValueError(f"{name} is not JSON")


def _unlike(text: str, example: str) -> str:
    return (
        f"{text!r} is not a position that the source can read; the last committed one is {example}"
    )
