"""Encodes values as payloads, and decodes payloads according to type hints.

The handler's type hint selects the decoding: `bytes` is the raw payload, `str` its UTF-8 text, a
dataclass or `dict` a JSON object, and any other JSON type or a missing hint the JSON value.
`typed_values.py` handles all other hints.

The value's type selects the encoding: `bytes` and `str` are sent unchanged, and everything else as
compact JSON. `json_forms.py` defines the JSON forms of dates, decimals and other types. NaN and
infinities are rejected, because JSON cannot represent them.
"""

from __future__ import annotations

import dataclasses
import inspect
import types
import typing
from collections.abc import Callable, Sequence
from itertools import chain
from typing import Any

from conveyor_sdk.errors import CodecError, text_of
from conveyor_sdk.values import json_text
from conveyor_sdk.values.json_forms import depicted, fault_in, kind_name, with_article
from conveyor_sdk.values.type_hints import members_of, name_of, unwrapped
from conveyor_sdk.values.typed_values import DigitsNeededError, Numbers, is_supported, maker_reading

Codec = Callable[[bytes], object]
"""Decodes one payload, or raises `CodecError`."""

_JSON_TYPES = (dict, list, int, float, bool, str)
_BYTES_TYPES = (bytes, bytearray, memoryview)


def encode(value: object) -> bytes:
    """Encode `value` as a payload.

    Raises:
        CodecError: The value cannot be encoded.
    """
    if type(value) is bytes:
        return value
    try:
        if type(value) is dict:
            return json_text.dumps(value)
        if isinstance(value, str):
            return value.encode()
        if isinstance(value, _BYTES_TYPES):
            return bytes(value)
        if (payload := json_text.dumps(value)) != b"null":
            return payload
    except Exception as error:  # Encoding can run user code, which may raise anything.
        why = fault_in(value) or f"cannot encode {type(value).__name__} as JSON: {text_of(error)}"
        raise CodecError(why) from error
    raise CodecError(f"{depicted(value)} cannot be a record's value")


def with_payload(value: object) -> object:
    """Encode a dictionary as a payload, and return any other value unchanged.

    A dictionary that cannot be encoded is also returned unchanged, so that `encode` reports the
    error later.
    """
    if type(value) is dict:
        try:
            return json_text.dumps(value)
        except Exception:  # Encoding can run user code, which may raise anything.
            return value
    return value


def decode_json(payload: bytes) -> object:
    """Parse `payload` as JSON.

    Raises:
        CodecError: The payload is not JSON.
    """
    try:
        return json_text.loads(payload)
    except (ValueError, RecursionError) as error:
        raise CodecError(f"the payload is not JSON: {error}") from error


def decode_bytes(payload: bytes) -> bytes:
    """Return `payload`."""
    return payload


def decode_text(payload: bytes) -> str:
    """Decode `payload` as UTF-8.

    Raises:
        CodecError: The payload is not UTF-8.
    """
    try:
        return payload.decode()
    except UnicodeDecodeError as error:
        raise CodecError(f"the payload is not UTF-8 text: {error}") from error


def decode_all(codec: Codec, payloads: Sequence[bytes]) -> list[object] | None:
    """Decode all payloads at once, if `codec` has a fast path for that.

    Returns None if the caller must decode them one by one, because a payload is invalid or the
    codec runs user code.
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
            if codec.accepted.issuperset(map(type, values)):
                return values
            return list(map(codec, payloads))
        if isinstance(codec, _DictOf):
            return codec.unconverted(json_text.loads_all(payloads))
    except (ValueError, RecursionError):
        pass
    return None


def codec_for(hint: object) -> Codec | None:
    """Return the codec for a type hint, or None if there is none."""
    hint = unwrapped(hint)
    if hint in (inspect.Parameter.empty, typing.Any, object):
        return decode_json
    if hint is bytes:
        return decode_bytes
    if hint is str:
        return decode_text
    base = typing.get_origin(hint) or hint
    if base is dict and typing.get_args(hint) in ((), (str, typing.Any), (str, object)):
        return _JsonOf(dict)
    if base is dict and typing.get_args(hint) in ((str, int), (str, float), (str, str)):
        return _DictOf(hint)
    if hint in (list, int, float, bool):
        return _JsonOf(base, _Typed(hint).decode)
    return _Typed(hint).decode if is_supported(hint) else None


class _JsonOf:
    """The codec for one JSON type. `convert` decodes payloads of any other type."""

    def __init__(self, kind: Any, convert: Codec | None = None) -> None:
        self.accepted = frozenset({kind})
        self._convert = convert
        self._name = kind.__name__

    def __call__(self, payload: bytes) -> object:
        value = decode_json(payload)
        if type(value) in self.accepted:
            return value
        if self._convert is None:
            raise _other_kind(self._name, value)
        return self._convert(payload)


class _DictOf:
    """The codec for a dictionary of one scalar type, which a batch can be checked for at once."""

    def __init__(self, hint: object) -> None:
        self._item_types = frozenset(typing.get_args(hint)[1:])
        self._decode = _Typed(hint).decode

    def __call__(self, payload: bytes) -> object:
        return self._decode(payload)

    def unconverted(self, values: list[Any]) -> list[object] | None:
        """Return parsed values if all of them already fit the hint."""
        if not {dict}.issuperset(map(type, values)):
            return None
        items = chain.from_iterable(map(dict.values, values))
        return values if self._item_types.issuperset(map(type, items)) else None


class _Typed:
    """The codec for a hint that requires converting JSON values.

    It uses the fastest parser until a payload has a number whose digits matter, such as a price for
    a `Decimal` field. From then on it parses with exact digits.
    """

    def __init__(self, hint: object) -> None:
        self._hint = hint
        self._base = base = typing.get_origin(hint) or hint
        is_class = isinstance(base, type) and base is not types.UnionType
        self._name = name_of(base if is_class else hint)
        self._rejects_null = base in _JSON_TYPES or dataclasses.is_dataclass(base)
        self._may_be_text = any(map(_is_text, members_of(hint)))
        self._is_text = all(_is_text(one) or one is types.NoneType for one in members_of(hint))
        self._steps = json_text.loads, maker_reading(hint, Numbers.ROUNDED)

    def decode(self, payload: bytes) -> object:
        """Decode one payload, or raise `CodecError`."""
        loads, make = self._steps
        try:
            value = loads(payload)
        except (ValueError, RecursionError) as error:
            if self._may_be_text:
                return self._of_text(payload)
            raise CodecError(f"the payload is not JSON: {error}") from error
        if value is None and self._rejects_null:
            raise _other_kind(self._name, value)
        if self._is_text and not isinstance(value, str | None):
            return self._of_text(payload)
        try:
            return make(value)
        except DigitsNeededError:
            self._steps = json_text.loads_exact, maker_reading(self._hint, Numbers.EXACT)
            return self.decode(payload)
        except RecursionError as error:
            raise CodecError("the payload is nested too deeply") from error
        except (TypeError, ValueError) as error:
            if self._may_be_text and type(value) not in (str, dict, list):
                return self._of_text(payload)
            raise self._rejection(json_text.with_floats(value), error) from error

    def _of_text(self, payload: bytes) -> object:
        """Decode a string that was sent as a whole value, and therefore without JSON's quotes."""
        text = decode_text(payload)
        try:
            return self._steps[1](text)
        except (TypeError, ValueError) as error:
            raise self._rejection(text, error) from error

    def _rejection(self, value: object, error: Exception) -> CodecError:
        wanted = dict if dataclasses.is_dataclass(self._base) else self._base
        if wanted in _JSON_TYPES and type(value) not in (wanted, str):
            return _other_kind(self._name, value)
        return CodecError(f"the payload is not {with_article(self._name)}: {error}")


def _is_text(hint: object) -> bool:
    if typing.get_origin(hint) is typing.Literal:
        return any(isinstance(choice, str) for choice in typing.get_args(hint))
    return isinstance(hint, type) and issubclass(hint, str)


def _other_kind(name: str, value: object) -> CodecError:
    return CodecError(f"the handler expects {name}, but the payload is {kind_name(value)}")
