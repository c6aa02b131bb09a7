"""Converts between records and the fields of stream entries, which alternate names and values."""

from __future__ import annotations

from datetime import datetime

import msgspec

from conveyor_connectors.shared.queues.payloads import are_json, checked_json, incoming, outgoing
from conveyor_sdk import Record, Reject, Unreadable

ID_HEADER = "conveyor-redis-id"
_encode = msgspec.json.Encoder().encode
_members = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_string = msgspec.json.Decoder(str).decode


class EntryFormat:
    """The form of a stream's entries. The arguments are the connector's settings."""

    def __init__(self, stream: str, field: str | None, kind: str) -> None:
        self._stream, self._kind = stream, kind
        self._field = (field or "").encode()

    def payloads(self, entries: list[tuple[bytes, list[bytes]]]) -> list[bytes] | None:
        """Convert a whole page. Return None if an entry has headers or is malformed."""
        try:
            if not (field := self._field):
                return [_as_object(fields) for _, fields in entries]
            found = [value for _, (name, value) in entries if name == field]
        except ValueError:
            return None
        is_valid = len(found) == len(entries) and (self._kind == "raw" or are_json(found))
        return found if is_valid else None

    def record(self, entry_id: bytes, fields: list[bytes], time: datetime | None) -> object:
        """Return what the source yields for an entry. Only with `time` does it get the ID too."""
        if time is None:
            try:  # A payload without a `Record` is much faster.
                if not self._field:
                    return _as_object(fields)
                if len(fields) == 2 and fields[0] == self._field:
                    return checked_json(fields[1]) if self._kind == "json" else fields[1]
            except ValueError:
                pass  # It becomes a dead letter below.
        place = f"entry {entry_id.decode()} of {self._stream}"
        try:
            payload, headers = self._split(fields) if self._field else (_as_object(fields), {})
        except ValueError as error:
            reason = f"{place} {error}. The dead letter lists its fields in base64"
            return Unreadable(_encode(fields), reason)
        if time is not None:
            headers[ID_HEADER] = entry_id.decode()
        return incoming(Record(payload, headers=headers, event_time=time), self._kind, place)

    def fields(self, record: Record[bytes]) -> list[bytes]:
        """Return the entry for a record.

        Raises:
            Reject: The record does not have the format.
        """
        if self._field:
            headers = [part.encode() for pair in record.headers.items() for part in pair]
            if self._field in headers[::2]:
                raise Reject(f"a header has the same name as field: {self._field.decode()}")
            return [self._field, outgoing(record.value, self._kind), *headers]
        fields = []
        try:
            for name, raw in _members(checked_json(record.value)).items():
                if (text := bytes(raw)) != b"null":
                    fields += [name.encode(), _string(text).encode() if text[:1] == b'"' else text]
        except ValueError:
            raise Reject("the record is not a JSON object; set field to write it whole") from None
        if not fields:
            raise Reject(
                "an entry needs a field that is not null; set field to write records whole"
            )
        return fields

    def _split(self, fields: list[bytes]) -> tuple[bytes, dict[str, str]]:
        named = dict(zip(fields[::2], fields[1::2], strict=True))
        if 2 * len(named) < len(fields):
            raise ValueError("repeats a field name")
        if (payload := named.pop(self._field, None)) is None:
            raise ValueError(f"has no field {self._field.decode()!r}")
        return payload, {_text(name): _text(value) for name, value in named.items()}


def _text(data: bytes) -> str:
    return data.decode(errors="backslashreplace")


def _as_object(fields: list[bytes]) -> bytes:
    strings = map(bytes.decode, fields)
    try:
        named = dict(zip(strings, strings, strict=True))
    except UnicodeDecodeError:
        raise ValueError("is not UTF-8. To read binary data, set field and format: raw") from None
    if 2 * len(named) < len(fields):
        raise ValueError("repeats a field name")
    return _encode(named)
