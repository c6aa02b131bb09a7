"""Convert a dead letter's payload to editable text and back, and validate a new payload.

JSON is only reformatted, never decoded and encoded, so numbers keep all their digits.
"""

from __future__ import annotations

import json
from importlib.util import find_spec
from types import ModuleType
from typing import Literal

import msgspec

from conveyor_operations.dead_letters.data import text_of
from conveyor_operations.errors import RejectedError
from conveyor_sdk.wire.record_pb2 import Record

Form = Literal["json", "jsonl", "txt", "hex"]
"""How a payload is edited, as a file extension. A table is `jsonl`."""

FORCE_HINT = "correct it, or use --force to store it unchecked"
_HEX_BYTES = 16


def form_of(record: Record) -> Form:
    """Return the form in which a record's payload is edited."""
    if record.HasField("table"):
        return "jsonl"
    try:
        _formatted(record.payload, -1)
    except (ValueError, RecursionError):
        return "hex" if text_of(record.payload) is None else "txt"
    return "json"


def to_text(record: Record) -> bytes:
    """Return a payload as UTF-8 text for an editor."""
    payload = record.payload
    match form_of(record):
        case "json":
            return _formatted(payload, 2) + b"\n"
        case "jsonl":
            return b"".join(line + b"\n" for line in _tables().json_lines(record))
        case "hex":
            lines = (payload[at : at + _HEX_BYTES] for at in range(0, len(payload), _HEX_BYTES))
            return "".join(f"{line.hex(' ')}\n" for line in lines).encode()
        case "txt":
            return payload


def from_text(record: Record, text: bytes) -> bytes:
    """Convert the edited result of `to_text` to a payload for `checked`.

    Raises:
        RejectedError: The text of a binary payload is not hexadecimal.
    """
    if text == to_text(record):
        return record.payload
    form = form_of(record)
    if form == "hex":
        try:
            return bytes.fromhex(text.decode())
        except ValueError as error:
            raise RejectedError(f"the edited payload is not hexadecimal: {error}") from None
    if form == "txt" and not record.payload.endswith(b"\n"):
        return text.removesuffix(b"\n")  # Editors add a final line break.
    return text


def checked(record: Record, payload: bytes, *, force: bool = False) -> bytes:
    """Validate a record's new payload, and return it as it is to be stored.

    Raises:
        RejectedError: It does not have the form of the old one. `force` allows that, except for a
            table.
    """
    if payload == record.payload:
        return payload
    form = form_of(record)
    if form == "jsonl":
        return bytes(_tables().edited_table(record, payload))
    if force:
        return payload
    if not payload:
        raise RejectedError("the edited payload is empty", FORCE_HINT)
    if form != "json":
        return payload
    try:
        json.loads(payload.decode(), object_pairs_hook=_require_unique, parse_int=str)
        payload = _formatted(payload, -1)
    except (ValueError, RecursionError) as error:
        raise RejectedError(f"the edited payload is not valid JSON: {error}", FORCE_HINT) from None
    if record.row_schema and (problem := _tables().row_problem(record.row_schema, payload)):
        raise RejectedError(f"the edited row does not fit its table: {problem}", FORCE_HINT)
    return payload


def _formatted(payload: bytes, indent: int) -> bytes:
    """Indent JSON, or with -1 remove its whitespace."""
    try:
        return msgspec.json.format(payload.decode(), indent=indent).encode()
    except msgspec.DecodeError as error:
        raise ValueError(str(error)) from None


def _require_unique(fields: list[tuple[str, object]]) -> None:
    seen = set()
    for name, _ in fields:
        if name in seen:
            raise ValueError(f"field {name!r} appears twice")
        seen.add(name)


def _tables() -> ModuleType:
    if find_spec("pyarrow") is None:
        raise RejectedError(
            "editing a table or one of its rows requires pyarrow",
            "run `conveyor dlq edit` where conveyor-sdk[tables] is installed",
        )
    from conveyor_operations.dead_letters import table_edits  # noqa: PLC0415 - pyarrow is optional

    return table_edits
