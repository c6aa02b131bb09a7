"""Converts change records to the messages that Debezium writes with the JSON converter."""

from __future__ import annotations

import re
import time
from collections.abc import Collection, Mapping
from functools import lru_cache

import msgspec

from conveyor_connectors.kafka.debezium_types import (
    Schema,
    form_of,
    placeholder,
    required,
    schema_of,
    struct_of,
)
from conveyor_connectors.kafka.settings import DebeziumSettings
from conveyor_connectors.shared import change_records as changes
from conveyor_connectors.shared.column_types import HEADER, parse_types

_OPERATIONS = {"snapshot": "r", "insert": "c", "update": "u", "delete": "d", "truncate": "t"}
_JSON_TYPES = {bool: "boolean", int: "integer", float: "float", dict: "json", list: "json"}
_DATED = ("date", "timestamp", "timestamptz")
_ZERO_DATE = re.compile(r'"(0000|\d{4}-00|\d{4}-\d\d-00)')
"""MySQL allows a zero year, month or day."""
_TEXT, _LONG = schema_of("string"), schema_of("int64")
_SOURCE = dict.fromkeys(("version", "connector", "name", "snapshot", "db", "table"), _TEXT)
_POSITIONS = {
    "postgresql": {"schema": _TEXT, "txId": _LONG, "lsn": _LONG},
    "mysql": {"gtid": _TEXT},
}
_TIMES = dict.fromkeys(("ts_ms", "ts_us", "ts_ns"), _LONG)
_TRANSACTION = {"id": _TEXT, "total_order": _LONG, "data_collection_order": _LONG}

_fields = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_encode = msgspec.json.Encoder().encode
_types = lru_cache(maxsize=256)(parse_types)


class Envelopes:
    """Builds the messages of one stage. `prefix` is Debezium's `topic.prefix`."""

    def __init__(self, prefix: str, settings: DebeziumSettings) -> None:
        self._prefix, self._settings = prefix, settings
        self._table = lru_cache(maxsize=1024)(_Table)

    def messages(
        self, payload: bytes, headers: Mapping[str, str], time_us: int | None
    ) -> list[tuple[str, bytes, bytes | None]]:
        """Return the topic, key and value of each message for a record, or raise `ValueError`."""
        if headers.get(changes.OPERATION) == "schema":
            return []
        if (op := _OPERATIONS.get(headers.get(changes.OPERATION, ""))) is None:
            raise ValueError(
                f"the record has no valid {changes.OPERATION} header; envelope: debezium needs "
                "change records, and transforms must keep their headers"
            )
        try:
            fields, old = _fields(payload), _fields(headers.get(changes.BEFORE, "{}"))
        except (ValueError, RecursionError) as error:
            raise ValueError(f"the row is not a JSON object: {error}") from None
        omitted = changes.parse_names(headers.get(changes.OMITTED, "[]"))
        declared = _types(headers.get(HEADER, ""))
        is_partial = op in ("d", "t")
        types = [(k, v) for k, v in declared.items() if is_partial or k in fields or k in omitted]
        types += [(name, _guessed(raw)) for name, raw in fields.items() if name not in declared]
        source = headers.get(changes.SOURCE, "")
        table = self._table(self._prefix, source, tuple(types), self._settings.decimals)
        row = table.row(fields, omitted, changes.parse_names(headers.get(changes.JSON_NULLS, "[]")))
        now_us = time.time_ns() // 1000
        envelope = {
            "before": row if op == "d" else table.row(old) if old else None,
            "after": None if is_partial else row,
            "source": table.source_block(headers) | _times(time_us or now_us),
            "transaction": None,
            "op": op,
            **_times(now_us),
        }
        key = b""
        if op != "t" and table.source.key:
            key = self._encoded(table.key_schema, table.key(row))
        topic = table.topic if self._settings.topic_per_table else self._prefix
        message = topic, key, self._encoded(table.value_schema, envelope)
        has_tombstone = op == "d" and key and self._settings.tombstones
        return [message, (topic, key, None)] if has_tombstone else [message]

    def _encoded(self, schema: msgspec.Raw, value: object) -> bytes:
        return _encode({"schema": schema, "payload": value} if self._settings.schemas else value)


class _Table:
    """The topic, schemas and conversions for one set of columns of a source table."""

    def __init__(
        self, prefix: str, header: str, types: tuple[tuple[str, str], ...], decimals: str
    ) -> None:
        self.source = source = changes.parse_source(header)
        self.topic = re.sub(r"[^A-Za-z0-9._-]", "_", f"{prefix}.{source.schema}.{source.name}")
        self._prefix, self._types = prefix, dict(types)
        self._connector = "mysql" if source.dialect == "mysql" else "postgresql"
        self._forms = {
            name: form_of(kind, source.native.get(name, ""), source.dialect, decimals)
            for name, kind in types
        }
        columns = {name: form.schema for name, form in self._forms.items()}
        key = {name: required(columns[name]) for name in source.key if name in columns}
        row = struct_of(f"{self.topic}.Value", columns | key, optional=True)
        origin = _SOURCE | _POSITIONS[self._connector] | _TIMES
        envelope: dict[str, Schema] = {
            "before": row,
            "after": row,
            "source": struct_of(f"io.debezium.connector.{self._connector}.Source", origin),
            "transaction": struct_of("event.block", _TRANSACTION, optional=True),
            "op": required(_TEXT),
            **_TIMES,
        }
        self.key_schema = msgspec.Raw(_encode(struct_of(f"{self.topic}.Key", key)))
        self.value_schema = msgspec.Raw(_encode(struct_of(f"{self.topic}.Envelope", envelope)))

    def row(
        self,
        fields: Mapping[str, msgspec.Raw],
        omitted: Collection[str] = (),
        json_nulls: Collection[str] = (),
    ) -> dict[str, object]:
        row: dict[str, object] = {}
        for name, (schema, convert) in self._forms.items():
            kind, text = self._types[name], bytes(fields.get(name, b"null")).decode()
            if name in omitted and name not in fields:
                row[name] = placeholder(schema)
                if row[name] is None:
                    raise ValueError(f"column {name!r} is omitted; set REPLICA IDENTITY FULL")
            elif text == "null":
                row[name] = text if name in json_nulls else None
            elif kind in _DATED and _ZERO_DATE.match(text):
                row[name] = None
            elif convert is None:
                row[name] = fields[name]
            else:
                is_quoted = text.startswith('"') and kind != "json"
                try:
                    row[name] = convert(msgspec.json.decode(text) if is_quoted else text)
                except (ValueError, ArithmeticError):
                    raise ValueError(
                        f"column {name!r} has {text:.60}, which Debezium's form of {kind} cannot "
                        "hold; cast the column to text in a transform"
                    ) from None
        return row

    def key(self, row: Mapping[str, object]) -> dict[str, object]:
        for name in self.source.key:
            if row.get(name) is None:
                raise ValueError(f"the key column {name!r} is missing or null")
        return {name: row[name] for name in self.source.key}

    def source_block(self, headers: Mapping[str, str]) -> dict[str, object]:
        block: dict[str, object] = {
            "version": "conveyor",
            "connector": self._connector,
            "name": self._prefix,
            "snapshot": "true" if headers[changes.OPERATION] == "snapshot" else "false",
            "db": self.source.database,
            "table": self.source.name,
        }
        transaction = headers.get(changes.TRANSACTION, "")
        if self._connector == "mysql":
            return block | {"gtid": transaction or None}
        return block | {
            "schema": self.source.schema,
            "txId": int(transaction) if transaction.isdecimal() else None,
            "lsn": changes.version_parts(headers.get(changes.VERSION, "0-0-0"))[1],
        }


def _guessed(raw: msgspec.Raw) -> str:
    """Return the type of a field that a transform has added."""
    return _JSON_TYPES.get(type(msgspec.json.decode(raw)), "text")


def _times(time_us: int) -> dict[str, object]:
    return {"ts_ms": time_us // 1000, "ts_us": time_us, "ts_ns": time_us * 1000}
