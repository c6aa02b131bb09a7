"""What stands beside a record's value, checked where it is given.

Text is natural for keys and headers, so a key may be text, which is sent as UTF-8. Whatever cannot
be sent is refused with its name, what it is, and what to give instead. None is as good as nothing.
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
    """Return the metadata of a record as it is sent.

    Raises:
        CodecError: A part of it cannot be.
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
    """Return headers as they are sent.

    Raises:
        CodecError: They are no mapping, or a name or a value is no text.
    """
    if type(headers) is not dict and not isinstance(headers, Mapping):
        raise _refused("headers", headers, "a mapping of text to text")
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
    raise _refused("key", key, "text or bytes, for instance str(...)")


def _text(name: str, value: object) -> str:
    try:
        if isinstance(value, str):
            if not value.isascii():
                value.encode()
            return value
        if isinstance(value, bytes):
            return value.decode()
    except UnicodeError as error:
        raise CodecError(f"{name}: {depicted(value)} is no Unicode text") from error
    raise _refused(name, value, "text, for instance str(...)")


def _check_event_time(moment: object) -> None:
    if not isinstance(moment, datetime):
        raise _refused("event_time", moment, "a datetime with a time zone")
    if moment.utcoffset() is None:
        raise CodecError(
            f"event_time: {moment} has no time zone; give it one, as in datetime.now(UTC) or "
            "moment.replace(tzinfo=UTC)"
        )


def _refused(name: str, value: object, instead: str) -> CodecError:
    return CodecError(f"{name}: {depicted(value)} is {kind_name(value)}; give {instead}")
