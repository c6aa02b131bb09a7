"""Runs the steps on single records, with one parse and one encoding."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Any

import msgspec

from conveyor_connectors.map.change_headers import ChangeHeaders
from conveyor_connectors.map.parsers import decode_json, encode_json
from conveyor_connectors.map.steps import Step
from conveyor_connectors.shared.casts import Cast, text_of
from conveyor_connectors.shared.change_records import OMITTED, OPERATION, SOURCE
from conveyor_connectors.shared.column_types import HEADER, format_types, parse_types
from conveyor_sdk import Record, Reject

_ABSENT: Any = object()
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_TIME = Cast(type="time")


@dataclass(slots=True)
class _Row:
    value: Any
    key: bytes
    type: str
    headers: dict[str, str]
    event_time: datetime | None

    def metadata(self) -> dict[str, object]:
        """Return the variables that expressions on edges have too."""
        milliseconds = ((self.event_time or _EPOCH) - _EPOCH) // timedelta(milliseconds=1)
        return {
            "record.key": self.key.decode(errors="replace"),
            "record.type": self.type,
            "record.headers": self.headers,
            "record.event_time": milliseconds,
        }


class RecordMapper:
    """Applies steps to records."""

    def __init__(self, steps: Sequence[Step]) -> None:
        self._steps = steps
        self._takes_text = steps[0].parse is not None and steps[0].parse.field is None
        self._types_header = lru_cache(maxsize=256)(self._types_after)
        self._change_headers = ChangeHeaders(steps)

    def apply(self, record: Record[bytes]) -> Iterator[Record[bytes]]:
        """Yield the outputs of a record.

        Raises:
            Reject: The record is not JSON, or a step fails.
        """
        try:
            value = record.value.decode() if self._takes_text else decode_json(record.value)
        except (ValueError, RecursionError) as error:
            advice = "" if self._takes_text else "; for other text, make parse the first step"
            raise Reject(f"cannot read the record: {error}{advice}") from None
        headers = self.headers_after(record.headers)
        operation = headers.get(OPERATION)
        is_partial = operation == "delete" or OMITTED in headers
        rows = [_Row(value, record.key, record.type, headers, record.event_time)]
        for number, step in enumerate(self._steps, 1):
            if operation in ("schema", "truncate") or (
                operation == "delete" and not _applies_to_key(step, rows)
            ):
                continue
            try:
                rows = [output for row in rows for output in _apply(step, row, is_partial)]
            except ValueError as error:
                raise Reject(f"step {number} ({step.operation}): {error}") from None
        for row in rows:
            yield Record(encode_json(row.value), row.key, row.type, row.headers, row.event_time)

    def headers_after(self, given: Mapping[str, str]) -> dict[str, str]:
        """Return an input's headers as they describe the outputs, or raise `Reject`."""
        headers = dict(given)
        if types := self._types_header(headers.pop(HEADER, "")):
            headers[HEADER] = types
        if SOURCE in headers and OPERATION in headers:
            try:
                self._change_headers.update(headers)
            except ValueError as error:
                raise Reject(f"cannot read the change record: {error}") from None
        return headers

    def _types_after(self, header: str) -> str:
        """Return the `conveyor-columns` header of the outputs, given that of the input."""
        types = parse_types(header)
        for step in self._steps:
            changed = {*(step.drop or ()), *(step.assign or ()), *step.conversions, step.unnest}
            types = {
                (step.rename or {}).get(name, name): kind
                for name, kind in types.items()
                if name not in changed and (step.select is None or name in step.select)
            }
            types |= {name: cast.column_type for name, cast in (step.cast or {}).items()}
        return format_types(types) if types else ""


def _applies_to_key(step: Step, rows: Sequence[_Row]) -> bool:
    """Return whether a step can run on a delete, which may have only its key's fields."""
    used = [name for one in step.expressions.values() for name in one.fields or ()]
    is_complete = all(_get(row.value, name) is not _ABSENT for row in rows for name in used)
    return is_complete and step.json_schema is None and step.unnest is None


def _apply(step: Step, row: _Row, is_partial: bool) -> Sequence[_Row]:
    found = {field: _get(row.value, field) for field in step.inputs}
    for field in [field for field, value in found.items() if value is _ABSENT]:
        if step.missing == "reject" and not is_partial:
            raise step.lacks(field, list(row.value) if isinstance(row.value, dict) else [])
        parent = _parent(row.value, field)[0] if step.mask or step.drop else None
        if parent and isinstance(parent, list):  # Ignoring it would let the values through.
            raise ValueError(f"the path {field!r} leads into an array; unnest that first")
        del found[field]
    if step.expressions:
        return _compute(step, row)
    if step.unnest is not None:
        return _unnest(row, step.unnest, found.get(step.unnest))
    if step.json_schema is not None:
        _validate(step, row.value)
    elif step.parse is not None and step.parse.field is None:
        row.value = step.parse.convert(row.value)
    elif step.select is not None:
        whole, row.value = row.value, {}
        for field, value in found.items():
            _put(row.value, field, value, is_flat=field in whole)
    else:
        _change(step, row, found)
    return (row,)


def _change(step: Step, row: _Row, found: dict[str, Any]) -> None:
    if step.rename is not None:
        _rename(row, step.rename, found)
        return
    for field, value in found.items():
        try:
            if step.drop is not None:
                _remove(row.value, field)
            elif step.key is not None:
                row.key = b"" if value is None else text_of(value).encode()
            elif step.event_time is not None:
                row.event_time = _TIME.convert(value) or row.event_time
            else:
                _put(row.value, field, step.conversions[field].convert(value))
        except ValueError as error:
            raise ValueError(f"field {field!r}: {error}") from None


def _compute(step: Step, row: _Row) -> Sequence[_Row]:
    uses_metadata = any(one.uses_metadata for one in step.expressions.values())
    metadata = row.metadata() if uses_metadata else None
    if step.filter is not None:
        return (row,) if step.expressions[""].holds(row.value, metadata) else ()
    results = {name: one.evaluate(row.value, metadata) for name, one in step.expressions.items()}
    for name, result in results.items():
        if step.assign is not None:
            _put(row.value, name, result)
        elif result is not None:
            row.headers[name] = text_of(result)
    return (row,)


def _rename(row: _Row, names: dict[str, str], found: dict[str, Any]) -> None:
    order = [names.get(name, name) for name in row.value] if found else []
    for field in found:
        _remove(row.value, field)
    for field, value in found.items():
        if _get(row.value, names[field]) is not _ABSENT:
            raise ValueError(f"the field {names[field]!r} already exists; drop it first")
        _put(row.value, names[field], value)
    if found:
        row.value = dict.fromkeys(name for name in order if name in row.value) | row.value


def _unnest(row: _Row, field: str, elements: Any) -> list[_Row]:
    if elements is None:
        return []
    if not isinstance(elements, list):
        raise ValueError(f"the field {field!r} is not an array")
    _put(row.value, field, None)
    rows = [replace(row, value=_copy(row.value), headers=dict(row.headers)) for _ in elements]
    for output, element in zip(rows, elements, strict=True):
        _put(output.value, field, element)
    return rows


def _copy(value: Any) -> Any:
    """Copy the objects in a value. No step changes an array in place."""
    return {name: _copy(one) for name, one in value.items()} if isinstance(value, dict) else value


def _validate(step: Step, value: Any) -> None:
    plain = msgspec.json.decode(encode_json(value))
    if (error := next(step.validator.iter_errors(plain), None)) is not None:
        path = ".".join(map(str, error.instance_path))
        raise ValueError(f"{f'field {path!r}: ' if path else ''}{error.message:.300}")


def _parent(value: Any, field: str) -> tuple[Any, str]:
    """Return the object that holds a field, and the field's name in it.

    A name may contain dots, so at each level an exact match takes precedence over a path.
    """
    while isinstance(value, dict) and field not in value and "." in field:
        name, _, field = field.partition(".")
        value = value.get(name)
    return value, field


def _get(value: Any, field: str) -> Any:
    parent, name = _parent(value, field)
    return parent.get(name, _ABSENT) if isinstance(parent, dict) else _ABSENT


def _remove(value: Any, field: str) -> None:
    parent, name = _parent(value, field)
    if isinstance(parent, dict):
        parent.pop(name, None)


def _put(value: Any, field: str, new: Any, *, is_flat: bool = False) -> None:
    rest = field
    while isinstance(value, dict) and rest not in value and "." in rest and not is_flat:
        name, _, rest = rest.partition(".")
        value = value.setdefault(name, {})
    if not isinstance(value, dict):
        raise ValueError(f"cannot set {field!r}, because its parent is not an object")
    value[rest] = new
