"""Validation of record metadata, at the point where user code supplies it.

A string key is encoded as UTF-8, and None counts as absent. Errors name the field, the value and
the expected type.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from conveyor_sdk.errors import CodecError
from conveyor_sdk.values.json_forms import depicted, kind_name

Metadata = tuple[Any, Any, Any, Any, Any]
"""Key, type, headers, event time and route."""


def checked_metadata(
    key: object, kind: object, headers: object, event_time: object, route: object
) -> Metadata:
    """Validate a record's metadata and return it in its wire form.

    Raises:
        CodecError: A field is invalid.
    """
    if event_time is not None:
        _check_event_time(event_time)
    return (
        key if type(key) is bytes else _key(key),
        _text("type", kind) if kind else "",
        checked_headers(headers) if headers else {},
        event_time,
        _text("route", route) if route else "",
    )


def checked_headers(headers: object) -> Mapping[str, str]:
    """Validate headers and return them in their wire form.

    Raises:
        CodecError: The headers are not a mapping, or a name or value is not a string.
    """
    if type(headers) is not dict and not isinstance(headers, Mapping):
        raise _refused("headers", headers, "a mapping of strings to strings")
    for name, value in headers.items():
        if type(name) is str and type(value) is str and name.isascii() and value.isascii():
            continue
        return {
            _text("the name of a header", name): _text(f"headers[{depicted(name)}]", value)
            for name, value in headers.items()
        }
    return headers


def _key(key: object) -> bytes:
    if isinstance(key, str):
        return _text("key", key).encode()
    if isinstance(key, bytes | bytearray | memoryview):
        return bytes(key)
    if key is None:
        return b""
    raise _refused("key", key, "a string or bytes, for example str(...)")


def _text(name: str, value: object) -> str:
    try:
        if isinstance(value, str):
            if not value.isascii():
                value.encode()
            return value
        if isinstance(value, bytes):
            return value.decode()
    except UnicodeError as error:
        raise CodecError(f"{name}: {depicted(value)} is not valid Unicode") from error
    raise _refused(name, value, "a string, for example str(...)")


def _check_event_time(moment: object) -> None:
    if not isinstance(moment, datetime):
        raise _refused("event_time", moment, "a datetime with a time zone")
    if moment.utcoffset() is None:
        raise CodecError(
            f"event_time: {moment} has no time zone; add one, as in datetime.now(UTC) or "
            "moment.replace(tzinfo=UTC)"
        )


def _refused(name: str, value: object, instead: str) -> CodecError:
    return CodecError(f"{name}: {depicted(value)} is {kind_name(value)}; expected {instead}")
