"""Checks the payloads of messages against a connector's `format`."""

from __future__ import annotations

import msgspec

from conveyor_sdk import Record, Reject, Unreadable

_validate = msgspec.json.Decoder(msgspec.Raw).decode


def checked_json(data: bytes) -> bytes:
    """Return the data if it is JSON.

    Raises:
        ValueError: It is not.
    """
    try:
        _validate(data)
        if not data.isascii():  # msgspec does not look into the strings that it skips.
            data.decode()
    except (ValueError, RecursionError) as error:
        raise ValueError(f"is not JSON: {error}") from None
    return data


def incoming(record: Record[bytes], kind: str, place: str) -> Record[bytes] | Unreadable:
    """Return what a source yields for a message. `place` is like `message 7 of stream ORDERS`."""
    if kind == "json":
        try:
            checked_json(record.value)
        except ValueError as error:
            return Unreadable(record, f"{place} {error}. To read it unchanged, set format: raw")
    return record


def outgoing(payload: bytes, kind: str) -> bytes:
    """Return the payload that a sink writes.

    Raises:
        Reject: It does not have the format.
    """
    try:
        return checked_json(payload) if kind == "json" else payload
    except ValueError as error:
        raise Reject(f"the record {error}. To write it unchanged, set format: raw") from None
