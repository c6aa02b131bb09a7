"""Splits a JSON body into records. Values stay serialized, so that no number is rounded."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import msgspec

from conveyor_sdk import CodecError, Record

_object = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_array = msgspec.json.Decoder(list[msgspec.Raw]).decode


def compact(body: bytes) -> bytes:
    """Return JSON without whitespace.

    Raises:
        CodecError: The body is not JSON.
    """
    try:
        return msgspec.json.format(body.decode("utf-8-sig").encode(), indent=-1)
    except (ValueError, RecursionError) as error:
        raise CodecError(f"the body is not valid JSON: {error}") from None


def member(document: bytes, path: str) -> bytes | None:
    """Return the JSON at a path such as `data.items`, or None if there is no such member."""
    for name in path.split(".") if path else ():
        found = _object(document).get(name) if document.startswith(b"{") else None
        if found is None:
            return None
        document = bytes(found)
    return document


def scalar(document: bytes, path: str) -> str | None:
    """Return the string, number or boolean at a path as text, or None if there is none."""
    found = member(document, path)
    if found is None or found == b"null" or found.startswith((b"{", b"[")):
        return None
    return msgspec.json.decode(found, type=str) if found.startswith(b'"') else found.decode()


def items(document: bytes, path: str) -> list[bytes]:
    """Return the elements of the array at a path, or the one other value there.

    Raises:
        CodecError: The path does not exist.
    """
    found = member(document, path)
    if found is None:
        keys = ", ".join(list(_object(document))[:20]) if document.startswith(b"{") else ""
        raise CodecError(f"the body has no {path!r} for `records`; its keys are: {keys or 'none'}")
    if found == b"null":
        return []
    return [bytes(one) for one in _array(found)] if found.startswith(b"[") else [found]


def record_of(
    item: bytes, key: str | None, event_time: str | None, headers: dict[str, str] | None = None
) -> Record[Any]:
    """Return a record whose key and event time are fields of its JSON.

    Raises:
        CodecError: The key is missing, or the event time is missing or invalid.
    """
    key_text = "" if key is None else scalar(item, key)
    if key_text is None:
        raise CodecError(f"the record has no {key!r} to use as its key")
    time = None if event_time is None else _time(scalar(item, event_time), event_time)
    return Record(item, key=key_text, event_time=time, headers=headers)


def _time(text: str | None, field: str) -> datetime:
    try:
        if text is not None and text.replace(".", "", 1).isdecimal():
            return datetime.fromtimestamp(float(text), UTC)
        time = datetime.fromisoformat(text or "")
    except (ValueError, OverflowError, OSError):
        time = None
    if time is None or time.tzinfo is None:
        raise CodecError(
            f"the event time {field!r} is {text!r:.80}; expected ISO 8601 with an offset, or Unix "
            "seconds"
        )
    return time
