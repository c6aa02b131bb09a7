"""Infers the column types of JSON lines from the start of the file, wherever reading resumes.

A type holds the sampled values exactly: strings stay strings, and numbers that a float would round
become decimals. If a column has values of several kinds, the most frequent kind wins.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from decimal import Decimal
from typing import Any

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from conveyor_sdk.readers.columns import UnreadableError
from conveyor_sdk.readers.jsonl.blocks import LineFile
from conveyor_sdk.readers.line_arrays import line_array, line_bounds

SAMPLE_BYTES = 1024 * 1024
SEARCH_BYTES = 128 * 1024 * 1024
"""How far to search for the first values of a column that has none in the sample."""
_LINES_PER_SEARCH = 100
_DEPTH_MAX = 32
_DECIMAL_DIGITS = 38
_FLOAT_DIGITS = 17
_KINDS = {int: Decimal, float: Decimal}
_HAS_VALUE = r'"\s*:\s*([^n\s\[{]|\[\s*[^\]\s]|\{\s*")'

loads_exactly = json.JSONDecoder(parse_float=Decimal).decode
"""Parses JSON without rounding. Only NaN and the infinities are floats."""
_loads_strictly = msgspec.json.Decoder(float_hook=Decimal).decode


def is_rounded(number: object) -> bool:
    """Return whether a float would lose digits of a number that was not written from a float."""
    if type(number) is int:
        return number.bit_length() > 1023 or float(number) != number
    if not isinstance(number, Decimal):
        return False
    digits = "".join(map(str, number.as_tuple().digits)).rstrip("0")
    return len(digits) > _FLOAT_DIGITS and Decimal(float(number)) != number


def inferred(file: LineFile, columns: Sequence[str] | None, declared: Collection[str]) -> pa.Schema:
    """Return the file's columns. Only those that are selected and not declared have a type."""
    blocks = file.blocks(0, SAMPLE_BYTES)
    head = next(blocks, None)
    lines = [line for line in head.data.split(file.terminator) if line.strip()] if head else []
    if head is not None and len(head.data) < SAMPLE_BYTES and (last := next(blocks, None)):
        lines += [line for line in last.data.split(file.terminator) if line.strip()]
    rows = list(_objects(lines))
    if lines and (not rows or lines[0].strip() in (b"[", b"{") or lines[0].startswith(b"[{")):
        raise UnreadableError(
            f"is not JSON lines: it starts with {lines[0][:40].decode(errors='replace')!r}. Write "
            "one JSON object per line; `jq -c '.[]'` converts an array"
        )
    schema = _schema(rows, columns, declared)
    while (unknown := _untyped(schema, columns, declared)) and (block := next(blocks, None)):
        if block.place > SEARCH_BYTES:
            break
        candidates = line_array(block.data, line_bounds(block.data, file.terminator))
        while unknown and (found := _with_values(candidates, unknown)):
            more = _schema(rows + found, columns, declared)
            if (still := _untyped(more, columns, declared)) == unknown:
                break
            rows, schema, unknown = rows + found, more, still
    return schema


def _objects(lines: Iterable[bytes]) -> Iterator[dict[str, Any]]:
    for line in lines:
        try:
            value = _loads(line)
        except (ValueError, ArithmeticError, RecursionError):
            continue
        if isinstance(value, dict):
            yield value


def _loads(line: bytes) -> Any:
    try:
        return _loads_strictly(line)
    except (msgspec.DecodeError, ValueError):  # The slower parser also accepts NaN.
        return loads_exactly(line.decode())


def _with_values(lines: pa.Array, names: Collection[str]) -> list[dict[str, Any]]:
    keys = {json.dumps(name, ensure_ascii=only)[1:-1] for name in names for only in (True, False)}
    choices = "|".join(re.sub(r"([!-/:-@\[-^`{-~])", r"\\\1", key) for key in sorted(keys))
    found = lines.filter(pc.match_substring_regex(lines, f'"({choices}){_HAS_VALUE}'))
    return list(_objects(found[:_LINES_PER_SEARCH].to_pylist()))


def _untyped(
    schema: pa.Schema, columns: Sequence[str] | None, declared: Collection[str]
) -> set[str]:
    """Return the keys, at any depth, for which no value was seen."""
    names = {name for name in columns or () if name not in schema.names and name not in declared}
    fields = [
        (field.name, field.type)
        for field in schema
        if field.name not in declared and (columns is None or field.name in columns)
    ]
    while fields:
        name, kind = fields.pop()
        if pa.types.is_list(kind):
            fields.append((name, kind.value_type))
        elif kind.num_fields:
            fields += [(field.name, field.type) for field in kind]
        elif pa.types.is_null(kind) or pa.types.is_struct(kind):
            names.add(name)
    return names


def _schema(
    rows: Sequence[dict[str, Any]], columns: Sequence[str] | None, declared: Collection[str]
) -> pa.Schema:
    return pa.schema(
        (name, _type(values, 0))
        if name not in declared and (columns is None or name in columns)
        else (name, pa.null())
        for name, values in _by_key(rows).items()
    )


def _by_key(objects: Iterable[dict[str, Any]]) -> dict[str, list[Any]]:
    values: dict[str, list[Any]] = {}
    for one in objects:
        for key, value in one.items():
            values.setdefault(key, []).append(value)
    return {key: listed for key, listed in values.items() if _is_text(key)}


def _is_text(key: str) -> bool:
    return key.encode(errors="replace").decode() == key


def _type(values: Sequence[Any], depth: int) -> pa.DataType:
    kinds = Counter(_KINDS.get(type(one), type(one)) for one in values if one is not None)
    if not kinds or depth > _DEPTH_MAX:
        return pa.null()
    kind = kinds.most_common(1)[0][0]
    values = [one for one in values if _KINDS.get(type(one), type(one)) is kind]
    if kind is dict:
        return pa.struct((key, _type(one, depth + 1)) for key, one in _by_key(values).items())
    if kind is list:
        return pa.list_(_type([item for one in values for item in one], depth + 1))
    if kind is Decimal:
        return _number_type(values)
    return pa.string() if kind is str else pa.bool_()


def _number_type(numbers: Sequence[int | float | Decimal]) -> pa.DataType:
    if all(type(one) is int for one in numbers):
        fits = min(numbers) >= -(2**63) and max(numbers) < 2**63
        return pa.int64() if fits else pa.decimal128(_DECIMAL_DIGITS, 0)
    if not any(map(is_rounded, numbers)):
        return pa.float64()
    decimals = [Decimal(one) for one in numbers if type(one) is not float]
    scale = max(0, *(-int(one.as_tuple().exponent) for one in decimals))
    whole = max(1, *(one.adjusted() + 1 for one in decimals))
    # Later values may be longer on either side of the point, so the spare digits are shared.
    spare = max(0, _DECIMAL_DIGITS - whole - scale)
    return pa.decimal128(_DECIMAL_DIGITS, min(scale + spare // 2, _DECIMAL_DIGITS - 1))
