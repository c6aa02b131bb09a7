"""Converts the lines that a tap prints to records and states."""

from __future__ import annotations

import logging
from codecs import BOM_UTF8
from decimal import Decimal
from typing import Any, NamedTuple

import msgspec

from conveyor_connectors.shared.change_records import TABLE, record_key
from conveyor_connectors.shared.column_types import HEADER, format_types
from conveyor_sdk import Record, Reject, Unreadable

STREAMS_MAX = 10_000
_FLOAT_DIGITS = 15
_TYPES = {"string": "text", "integer": "integer", "number": "float", "boolean": "boolean"}
_FORMATS = {"date-time": "timestamptz", "date": "date", "singer.decimal": "decimal"}


class State(NamedTuple):
    """The value of a `STATE` message, as JSON."""

    text: str


class _Message(msgspec.Struct):
    type: str
    stream: str = ""
    record: msgspec.Raw = msgspec.Raw(b"null")
    value: msgspec.Raw = msgspec.Raw(b"null")
    schema: dict[str, Any] | None = None
    key_properties: list[str] | str | None = None


_log = logging.getLogger("conveyor_connectors.singer")
_decode = msgspec.json.Decoder(_Message).decode
_fields = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


class Messages:
    """Parses the output of one run. Records keep their bytes, so numbers keep their digits."""

    def __init__(self, tap: str) -> None:
        self._tap, self._lines = tap, 0
        self._streams: dict[str, tuple[list[str], dict[str, str]]] = {}
        """The key fields and the headers of each stream."""
        self._floats: dict[str, list[str]] = {}
        """The float fields of each stream that have not caused a warning."""

    def parse(self, line: bytes) -> Record[bytes] | Unreadable | State | None:
        """Return what a line contains, or None if there is nothing to emit.

        Raises:
            Reject: Continuing would skip records.
        """
        self._lines += 1
        try:
            return None if line.isspace() else self._item(_decode(line.removeprefix(BOM_UTF8)))
        except (ValueError, ArithmeticError, RecursionError) as error:
            reason = f"line {self._lines} from {self._tap} is not a valid Singer message: {error}"
            return Unreadable(line.rstrip(b"\r\n"), reason)

    def _item(self, message: _Message) -> Record[bytes] | State | None:
        match message.type.upper():
            case "RECORD":
                names, headers = self._streams.get(message.stream) or ([], {TABLE: message.stream})
                fields = _fields(message.record)
                self._warn_of_rounding(message.stream, fields)
                values = [msgspec.json.decode(fields.get(name, b"null")) for name in names]
                key = record_key(values) if values else b""
                return Record(bytes(message.record), key=key, headers=headers)
            case "STATE":
                text = bytes(message.value).decode()
                return None if text == "null" else State(text)
            case "SCHEMA":
                self._describe(message)
            case "BATCH":
                raise Reject(
                    f"{self._tap} sent a BATCH message, which is not supported; remove "
                    "batch_config from `settings`"
                )
            case "ACTIVATE_VERSION" | "METRIC":
                pass
            case _:
                raise ValueError(f"unknown type {message.type!r:.60}")
        return None

    def _warn_of_rounding(self, stream: str, fields: dict[str, msgspec.Raw]) -> None:
        """Database taps often declare a decimal column as a plain `number`."""
        for name in tuple(self._floats.get(stream, ())):
            if len(raw := fields.get(name, b"")) <= _FLOAT_DIGITS:
                continue
            text = bytes(raw).decode()
            if text[-1].isdigit() and Decimal(repr(float(text))) != Decimal(text):
                self._floats[stream].remove(name)
                _log.warning(
                    "%s: field %r of stream %s has more digits than a float column keeps; give it "
                    "a decimal column, or cast it with connector/map",
                    self._tap,
                    name,
                    stream,
                )

    def _describe(self, message: _Message) -> None:
        properties = (message.schema or {}).get("properties", {})
        if not isinstance(properties, dict):
            raise ValueError("the schema's properties are not an object")
        types = {name: kind for name, one in properties.items() if (kind := _column_type(one))}
        self._floats[message.stream] = [name for name, kind in types.items() if kind == "float"]
        key = message.key_properties or []
        headers = {TABLE: message.stream, HEADER: format_types(types)}
        self._streams[message.stream] = [key] if isinstance(key, str) else key, headers
        if len(self._streams) > STREAMS_MAX:
            raise Reject(f"{self._tap} has more than {STREAMS_MAX} streams; set `streams`")


def _column_type(schema: object) -> str:
    """Return the portable type for a JSON Schema, or nothing if it names no type."""
    if not isinstance(schema, dict):
        return ""
    if isinstance(choices := schema.get("anyOf"), list):
        kinds = set(map(_column_type, choices)) - {""}
    else:
        named = schema.get("type", [])
        names = set(map(str, named if isinstance(named, list) else [named])) - {"null"}
        kinds = {_TYPES.get(name, "json") for name in names}
    if "float" in kinds:
        kinds.discard("integer")
    form = _FORMATS.get(str(schema.get("format")))
    if form == "decimal" or (kinds == {"float"} and "multipleOf" in schema):
        return "decimal"
    if kinds == {"text"}:
        return form or "text"
    if len(kinds) > 1:
        return "json" if "json" in kinds else "text"
    return kinds.pop() if kinds else ""
