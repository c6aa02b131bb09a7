"""Checks the payloads of messages against a connector's `format`."""

from __future__ import annotations

from codecs import BOM_UTF8
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import filterfalse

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


def are_json(payloads: Sequence[bytes]) -> bool:
    """Return whether `checked_json` accepts every payload, at less cost for each."""
    try:
        list(map(_validate, payloads))
        list(map(bytes.decode, filterfalse(bytes.isascii, payloads)))
    except (ValueError, RecursionError):
        return False
    return True


def incoming(record: Record[bytes], kind: str, place: str) -> Record[bytes] | Unreadable:
    """Return what a source yields for a message. `place` is like `message 7 of stream ORDERS`."""
    if kind == "json":
        try:
            checked_json(record.value)
        except ValueError as error:
            if record.value.startswith(BOM_UTF8):  # .NET publishers often write one.
                with suppress(ValueError):
                    return replace(record, value=checked_json(record.value[len(BOM_UTF8) :]))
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
