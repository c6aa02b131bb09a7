"""Source positions as people read and type them: one text for tables, JSON and ``seek``.

What for: to the cluster a position is bytes that only its source understands. Who operates a
pipeline thinks in what the source gave: a file's name, a number, an offset. So a position is shown
as that value, and what is typed becomes the bytes that the source would have written itself.

Which bytes these are is judged by the last committed position, because a source keeps to one form:

================================  =======================  ========================================
the source writes                 shown as                 bytes
================================  =======================  ========================================
offsets (``stable_offsets``)      ``200``                  the next offset, 8 bytes big-endian
JSON values, with conveyor-sdk    ``b.csv``, ``17``        ``j["b.csv"]``, ``j[17]``
a datetime, with conveyor-sdk     ``2026-01-31T12:00:00``  ``t[{"datetime":"2026-…"}]``
text, without the SDK             ``cursor-9``             its UTF-8
anything else                     ``base64:AP8=``          as they are
================================  =======================  ========================================

The identity of a log that follows an offset (`conveyor_sdk.positions.log_offsets`) is not shown,
and a seek drops it.

``base64:…``, ``0x…`` (hexadecimal) and ``j[…]`` always mean exactly these bytes. A text that could
be taken for one of them is shown as a JSON string, in quotes, or as base64; a number above the
highest offset as ``j[…]``.
"""

from __future__ import annotations

import base64
import binascii
import json
from typing import TYPE_CHECKING, Any, NamedTuple

from conveyor_grpc.wire.checkpoint_pb2 import Position
from conveyor_sdk.errors import CodecError
from conveyor_sdk.positions.log_offsets import LOG_MARKER

if TYPE_CHECKING:
    from conveyor_sdk.positions.position import OpaquePositions

START = "start"
OFFSET_MAX = 2**63 - 1

_BASE64 = "base64:"
_HEX = "0x"
_SDK_JSON = "j["
_OFFSET_BYTES = 8


class PositionError(ValueError):
    """The text is no position of this source; the message says what would be one."""


class _Offset(NamedTuple):
    """The next offset to read."""

    number: int


class _Value(NamedTuple):
    """A JSON value that a source gave to conveyor-sdk."""

    value: object


class _Typed(NamedTuple):
    """A value that conveyor-sdk stored with its types, such as a datetime."""

    value: object


class _Text(NamedTuple):
    """Text that a source without conveyor-sdk wrote."""

    text: str


class _Opaque(NamedTuple):
    """Bytes that say nothing to people, or more than one thing."""

    data: bytes


def position_text(position: Position) -> str:
    """Return a position for people and programs; empty if nothing is committed.

    Given back to ``conveyor seek --to``, it means the same position.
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
    """Refuse what is no position of any source.

    Raises:
        PositionError: It begins as hexadecimal or base64 and is not, or is too high a number.
    """
    _marked(text)
    if _is_beyond_offsets(text):
        raise PositionError(f"{text} is above the highest offset, {OFFSET_MAX}")


def sought(text: str, committed: Position | None) -> int | bytes:
    """Return the position that an operator means: an offset, or the source's own bytes.

    Args:
        text: As typed, or as `position_text` gave it; `check` has accepted it.
        committed: The last committed position of the source; None: nothing is committed.

    Raises:
        PositionError: The source could not read from there, or nobody can tell what is meant.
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
                f"nothing is committed yet that would tell how the source writes {text!r}; give"
                f" {_SDK_JSON}{_json(text)}] if it uses conveyor-sdk, else the position's bytes as"
                f" {_BASE64}…, or {START}"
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


def _reading(position: Position) -> _Offset | _Value | _Typed | _Text | _Opaque:
    """What committed bytes say. The ordinal of stable offsets is the offset itself."""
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
    # "b…" may be text of a foreign source, or bytes of one that uses the SDK.
    return _Text(text) if value is None and _is_plain(text) else _Opaque(data)


def _sdk_positions() -> OpaquePositions:
    """How conveyor-sdk writes values; most commands show no position, and do without its import."""
    from conveyor_sdk.positions.position import OpaquePositions  # noqa: PLC0415

    return OpaquePositions()


def _sdk_value(data: bytes) -> _Value | _Typed | _Opaque | None:
    """What conveyor-sdk would read from the bytes; None: it did not write them."""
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
    """The value that is typed, with the types of the committed one."""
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
            raise ValueError("other keys")
        return {key: _converted(committed[key], value[text]) for text, key in by_key.items()}
    convert = conversion_for(type(committed))
    if convert is None:
        raise ValueError("another shape")
    made = convert(value)
    zone = getattr(committed, "tzinfo", None)
    if (zone is None) != (getattr(made, "tzinfo", None) is None):
        raise ValueError("the source could not compare times with and without a zone")
    return made.astimezone(zone) if hasattr(zone, "key") else made


def _marked(text: str) -> bytes | None:
    """The bytes of a text that says by its beginning what it is; None: it does not.

    Raises:
        PositionError: It begins so and does not go on so.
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
    unmarked = _from_base64(text)  # of a position that conveyor-sdk wrote: no accident
    return unmarked if unmarked and isinstance(_sdk_value(unmarked), _Value) else None


def _from_base64(text: str) -> bytes | None:
    try:
        return base64.b64decode(text, validate=True)
    except (binascii.Error, ValueError):
        return None


def _is_plain(text: str) -> bool:
    """Whether a text can stand for itself, on a terminal and when it is given back."""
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
    """The value that is typed, of the kind that the source has given before."""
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
        f"{text!r} is no position that the source could read from; the last committed one is"
        f" {example}"
    )
