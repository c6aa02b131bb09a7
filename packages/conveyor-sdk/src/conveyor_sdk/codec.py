"""Values to payloads and back.

A handler's type hint says what it wants: `bytes` is the payload untouched, `str` its UTF-8 text, a
dataclass or `dict` a JSON object, other JSON types and no hint at all the JSON value; what else a
hint may name is in `typed_values.py`.

The way back goes by the value: `bytes` and `str` as they are, everything else as compact JSON. What
stands in it for dates, decimals and others is in `json_forms.py`. NaN and infinities, which are not
JSON, are refused.
"""

from __future__ import annotations

import dataclasses
import inspect
import types
import typing
from collections.abc import Callable, Sequence

from conveyor_sdk import json_text
from conveyor_sdk.errors import CodecError, text_of
from conveyor_sdk.json_forms import fault_in, kind_name, with_article
from conveyor_sdk.typed_values import Maker, maker_for

Codec = Callable[[bytes], object]
"""Makes a value of a payload; raises `CodecError`."""

_JSON_TYPES = (dict, list, int, float, bool, str)
_BYTES_TYPES = (bytes, bytearray, memoryview)


def encode(value: object) -> bytes:
    """Return the payload of `value`.

    Raises:
        CodecError: It has none.
    """
    if type(value) is bytes:
        return value
    try:
        if isinstance(value, str):
            return value.encode()
        if isinstance(value, _BYTES_TYPES):
            return bytes(value)
        if value is not None:
            return json_text.dumps(value)
    except Exception as error:  # a value's own code may have a part in it
        why = fault_in(value) or f"{type(value).__name__} cannot become JSON: {text_of(error)}"
        raise CodecError(why) from error
    raise CodecError("None cannot be a record's value")


def with_payload(value: object) -> object:
    """Return the payload of a dictionary, and any other value as it is.

    So it returns a dictionary that has none; `encode` says why.
    """
    if type(value) is dict:
        try:
            return json_text.dumps(value)
        except Exception:  # a value's own code may have a part in it
            return value
    return value


def decode_json(payload: bytes) -> object:
    """Return the JSON value of `payload`.

    Raises:
        CodecError: It is not JSON.
    """
    try:
        return json_text.loads(payload)
    except (ValueError, RecursionError) as error:
        raise CodecError(f"the payload is not JSON: {error}") from error


def decode_bytes(payload: bytes) -> bytes:
    """Return `payload`."""
    return payload


def decode_text(payload: bytes) -> str:
    """Return the text of `payload`.

    Raises:
        CodecError: It is not UTF-8.
    """
    try:
        return payload.decode()
    except UnicodeDecodeError as error:
        raise CodecError(f"the payload is not UTF-8 text: {error}") from error


def decode_all(codec: Codec, payloads: Sequence[bytes]) -> list[object] | None:
    """Return what a codec makes of each payload, if it can be had for all at once.

    None: ask the codec for each. Some payload is refused, or code of the user has a part in it.
    """
    try:
        if codec is decode_bytes:
            return list(payloads)
        if codec is decode_text:
            return list(map(bytes.decode, payloads))
        if codec is decode_json:
            return json_text.loads_all(payloads)
        if isinstance(codec, _JsonOf):
            values = json_text.loads_all(payloads)
            return values if codec.accepted.issuperset(map(type, values)) else None
    except (ValueError, RecursionError):
        pass
    return None


def codec_for(hint: object) -> Codec | None:
    """Return the codec for a type hint, or None if there is none."""
    if hint in (inspect.Parameter.empty, typing.Any, object):
        return decode_json
    if hint is bytes:
        return decode_bytes
    if hint is str:
        return decode_text
    base = typing.get_origin(hint) or hint
    make = maker_for(hint)
    if base in (typing.Union, types.UnionType) or typing.is_typeddict(base):
        return decode_json if make is None else _made_by(make, decode_json, "what the hint says")
    if isinstance(base, type):
        codec: Codec
        if base in _JSON_TYPES:
            codec = _JsonOf(base)
        elif dataclasses.is_dataclass(base):
            codec = _JsonOf(dict, base.__name__)
        elif base.__module__ == "collections.abc" and issubclass(dict, base):
            codec = _JsonOf(dict)
        elif make is None:
            return None
        else:
            codec = decode_json
        return codec if make is None else _made_by(make, codec, with_article(base.__name__))
    return None


class _JsonOf:
    """The codec of one type of JSON; `name` is how errors call it."""

    def __init__(self, kind: type, name: str = "") -> None:
        self.accepted = frozenset((int, float) if kind is float else (kind,))
        self._name = name or kind.__name__

    def __call__(self, payload: bytes) -> object:
        value = decode_json(payload)
        if type(value) not in self.accepted:
            raise CodecError(
                f"the handler asks for {self._name}, the payload is {kind_name(value)}"
            )
        return value


def _made_by(make: Maker, codec: Codec, name: str) -> Codec:
    def decode(payload: bytes) -> object:
        value = codec(payload)
        try:
            return make(value)
        except (TypeError, ValueError) as error:
            raise CodecError(f"the payload is not {name}: {error}") from error

    return decode
