"""Converts between Avro's binary encoding and plain JSON, which has no union wrappers."""

from __future__ import annotations

import json
from collections.abc import Mapping
from decimal import Decimal
from io import BytesIO
from typing import Any

import fastavro
import msgspec

from conveyor_connectors.kafka.avro_values import AvroValues
from conveyor_connectors.shared.column_types import format_types

_WRAPPER = "ConveyorMessage"
_parse = msgspec.json.Decoder(float_hook=Decimal).decode
_COLUMNS = {
    **dict.fromkeys(("string", "enum"), "text"),
    **dict.fromkeys(("int", "long"), "integer"),
    **dict.fromkeys(("float", "double"), "float"),
    **dict.fromkeys(("bytes", "fixed"), "binary"),
    **dict.fromkeys(("record", "array", "map"), "json"),
    "boolean": "boolean",
}
_LOGICAL_COLUMNS = {
    ("string", "uuid"): "uuid",
    ("int", "date"): "date",
    ("int", "time-millis"): "time",
    ("long", "time-micros"): "time",
    **{("long", f"timestamp-{unit}"): "timestamptz" for unit in ("millis", "micros")},
    **{("long", f"local-timestamp-{unit}"): "timestamp" for unit in ("millis", "micros")},
}


class AvroCodec:
    """The messages of one Avro schema.

    Args:
        schema: The schema's text.
        references: The schemas that it refers to, each after those that it refers to.

    Raises:
        ValueError: The schema is invalid.
    """

    def __init__(self, schema: str, references: Mapping[str, str]) -> None:
        self._named: dict[str, Any] = {}
        try:
            for other in references.values():
                fastavro.parse_schema(json.loads(other), self._named)
            # A record with one field is encoded like that field. fastavro keeps the named types
            # only of a record, and a schema may also be a union of references.
            field = {"name": "value", "type": json.loads(schema)}
            wrapper = {"type": "record", "name": _WRAPPER, "fields": [field]}
            parsed: Any = fastavro.parse_schema(wrapper, self._named)
        except Exception as error:  # fastavro's errors have no common base class.
            raise ValueError(f"{type(error).__name__}: {error}") from error
        self._wrapper, self._schema = parsed, parsed["fields"][0]["type"]
        self._values = AvroValues(self._named)
        top = self._without_null(self._schema)
        fields = top.get("fields", ()) if top else ()
        self._columns = {one["name"]: kind for one in fields if (kind := self._column(one["type"]))}
        self._header = format_types(self._columns) if self._columns else ""

    def decode(self, data: bytes) -> tuple[object, str]:
        """Return a message's value, and the header that names its column types.

        Raises:
            ValueError: The data does not fit the schema.
        """
        stream = BytesIO(data)
        try:
            wrapped: Any = fastavro.schemaless_reader(stream, self._wrapper, None)
        except Exception as error:  # Corrupt data can cause almost any exception.
            raise ValueError(str(error) or "the data ends too early") from error
        if extra := len(data) - stream.tell():
            raise ValueError(f"{extra} bytes follow the value")
        return wrapped["value"], self._header

    def encode(self, payload: bytes) -> bytes:
        """Encode a JSON value.

        Raises:
            ValueError: The payload is not JSON, or does not fit the schema.
        """
        value, stream = self._values.converted(_parse(payload), self._schema, ""), BytesIO()
        try:
            fastavro.schemaless_writer(stream, self._wrapper, {"value": value})
        except (TypeError, ArithmeticError) as error:
            raise ValueError(str(error)) from error
        return stream.getvalue()

    def _without_null(self, schema: Any) -> dict[str, Any] | None:
        """Return the definition of a type, or None for a union of several besides null."""
        if isinstance(schema, list):
            others = [one for one in schema if one != "null"]
            return self._without_null(others[0]) if len(others) == 1 else None
        return self._values.definition(schema)

    def _column(self, schema: Any) -> str | None:
        if (found := self._without_null(schema)) is None:
            return "json"
        kind, logical = found["type"], found.get("logicalType", "")
        if logical == "decimal" and kind in ("bytes", "fixed"):
            return f"decimal({found['precision']},{found.get('scale', 0)})"
        return _LOGICAL_COLUMNS.get((kind, logical)) or _COLUMNS.get(kind)
