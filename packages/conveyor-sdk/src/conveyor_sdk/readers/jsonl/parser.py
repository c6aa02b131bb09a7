"""Parses a block of JSON lines into a table, mostly without holding the GIL.

Whether a line is bad depends only on that line and the schema, never on its block. A replay
therefore finds the same rows, wherever it resumes.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.json

from conveyor_sdk.carrier import native
from conveyor_sdk.readers.columns import UnreadableError, bisected, converted
from conveyor_sdk.readers.jsonl.blocks import Block
from conveyor_sdk.readers.jsonl.flat_lines import flat_table
from conveyor_sdk.readers.jsonl.inference import is_rounded, loads_exactly
from conveyor_sdk.readers.line_arrays import joined, line_array, line_bounds
from conveyor_sdk.readers.row_offsets import (
    TEXT_CHARACTERS_MAX,
    BadRow,
    Offsets,
    RowOffsets,
    without,
)

_LONG_NUMBER = r"[:,\[]\s*-?(\d{16}|[1-9][\d.]{18}|0\.0*[1-9]\d{17})"
_DEPTH_MAX = 500
_EIGHT_TRUE = 0x0101010101010101
_PARSED_NATIVELY = (
    pa.types.is_null,
    pa.types.is_boolean,
    pa.types.is_integer,
    pa.types.is_decimal,
)


class BlockParser:
    """Parses blocks with one schema. Several threads may use it at once.

    Args:
        schema: The schema of the tables.
        declared: The columns whose types the user has chosen.
        skips_others: Whether to ignore other columns. Otherwise a line that has one is bad.
        terminator: What ends a line.
    """

    def __init__(
        self, schema: pa.Schema, declared: Collection[str], *, skips_others: bool, terminator: bytes
    ) -> None:
        self._schema = schema
        self._parsed = pa.schema((field.name, _parsed_type(field.type)) for field in schema)
        self._terminator = terminator
        guessed = [field for field in schema if field.name not in declared]
        self._floats = [field for field in guessed if _contains(field.type, pa.types.is_floating)]
        # Arrow's "ignore" would also drop new keys of nested objects, so those are compared.
        self._structs = [f.name for f in guessed if _contains(f.type, pa.types.is_struct)]
        self._skips_others = skips_others

    def parse(self, block: Block) -> tuple[pa.Table, RowOffsets]:
        """Return the good lines as a table, and the offsets of all lines."""
        bounds = line_bounds(block.data, self._terminator)
        every = line_array(block.data, bounds)
        flat = self._flat(block.data, len(every))
        reasons = {} if flat else self._unfit(block.data, bounds, every)
        reasons |= self._rounded(block.data, bounds, every, reasons)
        numbers = np.flatnonzero(without(len(every), reasons))
        lines = every.take(numbers) if reasons else every

        failed: dict[int, str] = {}
        parts = [] if reasons else flat
        if len(lines) and not parts:
            parts = list(bisected(lambda a, b: self._table(lines[a:b]), 0, len(lines), failed))
        reasons |= {int(numbers[n]): self._why(lines[n : n + 1], why) for n, why in failed.items()}
        numbers = numbers[without(len(numbers), failed)]

        table = pa.concat_tables(parts).combine_chunks() if parts else self._parsed.empty_table()
        table, faults = converted(table, self._schema)
        reasons |= {int(numbers[row]): why for row, why in faults.items()}
        numbers = numbers[without(len(numbers), faults)]

        offsets = block.offsets(bounds[1:])
        bad_rows = [
            BadRow(
                int(offsets[number]),
                f"the line at byte {block.place + bounds[number]}: {reason}",
                every[number].as_py()[:TEXT_CHARACTERS_MAX].decode(errors="replace").strip(),
                every[number].as_py().strip(b"\r\n"),
            )
            for number, reason in sorted(reasons.items())
            if reason
        ]
        return table, RowOffsets(offsets[numbers], bad_rows)

    def _flat(self, data: bytes, lines: int) -> list[pa.Table]:
        """Return the whole block as one table, if the fast path can parse it."""
        if not native.COMPILED or self._terminator != b"\n":
            return []
        table = flat_table(data, lines, self._parsed, skips_others=self._skips_others)
        return [] if table is None else [table]

    def _unfit(self, data: bytes, bounds: Offsets, lines: pa.Array) -> dict[int, str]:
        """Find the lines that Arrow would misread. A blank line has an empty reason.

        Arrow ignores line breaks. But an object cannot span two lines that both have braces at
        their ends, so it then suffices to compare the numbers of lines and rows.
        """
        octets = np.frombuffer(data, np.uint8)
        last = np.maximum(bounds[1:] - 2, bounds[:-1])
        last = np.maximum(last - (octets[last] == ord("\r")), bounds[:-1])
        braced = (octets[bounds[:-1]] == ord("{")) & (octets[last] == ord("}"))
        braced[-1] &= data.endswith(self._terminator)
        reasons = {}
        for number in np.flatnonzero(~braced).tolist():
            line = lines[number].as_py().strip(b" \t\r\n")
            if not (line.startswith(b"{") and line.endswith(b"}")):
                reasons[number] = (_syntax_error(line) or "not a JSON object") if line else ""
        return reasons

    def _rounded(
        self, data: bytes, bounds: Offsets, lines: pa.Array, unfit: Collection[int]
    ) -> dict[int, str]:
        """Find the other lines with a number that its inferred type would round."""
        octets, reasons = np.frombuffer(data, np.uint8), {}
        for number in _with_long_numbers(octets, bounds, lines) if self._floats else ():
            if number not in unfit and (reason := self._rounding(lines[number].as_py())):
                reasons[number] = reason
        return reasons

    def _rounding(self, line: bytes) -> str:
        if _syntax_error(line):
            return ""
        row = loads_exactly(line.decode())
        for field in self._floats:
            if _is_rounded_in(row.get(field.name), field.type):
                return (
                    f"column {field.name!r} is inferred as {field.type}, which would round this "
                    "number. Declare its type with schema="
                )
        return ""

    def _table(self, lines: pa.Array) -> pa.Table:
        others = "error" if not self._skips_others else "infer" if self._structs else "ignore"
        try:
            if others == "infer" and _may_be_deep(lines):
                raise pa.ArrowInvalid("Arrow's type inference could overflow the stack")
            table = _read(lines, self._parsed, others)
        except pa.ArrowInvalid:
            if others != "infer" or len(lines) > 1:
                raise
            # The fault may be in a column that is not selected.
            row = _as_object(lines[0].as_py())
            if any(_new_key(row.get(n), self._parsed.field(n).type) for n in self._structs):
                raise
            table = _read(lines, self._parsed, "ignore")
        table = table.select(self._parsed.names)
        if table.schema != self._parsed:
            if len(lines) > 1 or self._with_new_key(_as_object(lines[0].as_py())):
                raise pa.ArrowInvalid("a nested object has a new key")
            table = _read(lines, self._parsed, "ignore")
        table.validate(full=True)
        return table

    def _with_new_key(self, row: dict[str, Any]) -> str:
        """Return the path of a key that the schema lacks and that may not be ignored."""
        for name in self._structs if self._skips_others else row:
            if name not in self._parsed.names:
                return name
            if path := _new_key(row.get(name), self._parsed.field(name).type):
                return name + path
        return ""

    def _why(self, line: pa.Array, message: str) -> str:
        text = line[0].as_py()
        if error := _syntax_error(text):
            return error
        if path := self._with_new_key(_as_object(text)):
            return (
                f"column {path!r} is neither declared nor in the first lines of the file. Declare "
                "it with schema=, or select other columns with columns="
            )
        for field in self._parsed:
            try:
                _read(line, pa.schema([field]), "ignore").validate(full=True)
            except pa.ArrowInvalid as error:
                why = re.sub(r"^JSON parse error: |\.? in row 0$", "", str(error))
                return (
                    f"column {field.name!r} is not a valid {self._schema.field(field.name).type}: "
                    f"{why:.200}. Correct the line, or declare another type with schema="
                )
        return f"not valid JSON: {message:.200}"


def _read(lines: pa.Array, schema: pa.Schema, others: str) -> pa.Table:
    data = joined(lines)
    table = pyarrow.json.read_json(
        pa.BufferReader(data),
        pyarrow.json.ReadOptions(use_threads=False, block_size=len(data) + 1),
        pyarrow.json.ParseOptions(explicit_schema=schema, unexpected_field_behavior=others),
    )
    if len(table) != len(lines):
        raise pa.ArrowInvalid("a line has several objects")
    return table


def _may_be_deep(lines: pa.Array) -> bool:
    long = lines.filter(pc.greater(pc.binary_length(lines), _DEPTH_MAX))
    opened = pc.add(pc.count_substring(long, "["), pc.count_substring(long, "{"))
    return bool(pc.any(pc.greater(opened, _DEPTH_MAX)).as_py())


def _with_long_numbers(octets: Any, bounds: Offsets, lines: pa.Array) -> list[int]:
    """Return the indexes of the lines that may have a number with more digits than a float."""
    # Sixteen digits in a row include an aligned group of eight, which is much cheaper to find.
    numeric = (octets[: len(octets) // 8 * 8] - np.uint8(ord("."))) <= ord("9") - ord(".")
    places = np.flatnonzero(numeric.view(np.uint64) == _EIGHT_TRUE) * 8
    numbers = np.unique(np.searchsorted(bounds, places, side="right") - 1)
    matches = pc.match_substring_regex(lines.take(numbers), _LONG_NUMBER)
    return list(numbers[matches.to_numpy(zero_copy_only=False)].tolist())


def _syntax_error(line: bytes) -> str:
    try:
        loads_exactly(line.decode())
    except UnicodeDecodeError:
        return "not UTF-8 text"
    except (ValueError, ArithmeticError, RecursionError) as error:
        return f"not valid JSON: {getattr(error, 'msg', error)}"
    return ""


def _as_object(line: bytes) -> dict[str, Any]:
    return {} if _syntax_error(line) else dict(loads_exactly(line.decode()))


def _is_list(kind: pa.DataType) -> bool:
    return isinstance(kind, pa.ListType | pa.LargeListType | pa.FixedSizeListType)


def _parsed_type(kind: pa.DataType) -> pa.DataType:
    """Return the type to parse as. Arrow's JSON parser would take a naive time for UTC."""
    if pa.types.is_map(kind) or pa.types.is_union(kind):
        raise UnreadableError(f"cannot be read as {kind}. Declare a struct in schema= instead")
    if pa.types.is_struct(kind):
        return pa.struct((field.name, _parsed_type(field.type)) for field in kind)
    if _is_list(kind):
        return pa.list_(_parsed_type(kind.value_type))
    if pa.types.is_floating(kind):  # The parser would overflow a narrower type silently.
        return pa.float64()
    return kind if any(test(kind) for test in _PARSED_NATIVELY) else pa.string()


def _contains(kind: pa.DataType, test: Any) -> bool:
    children = (kind.field(index).type for index in range(kind.num_fields))
    return bool(test(kind)) or any(_contains(child, test) for child in children)


def _is_rounded_in(value: object, kind: pa.DataType) -> bool:
    if isinstance(value, dict) and pa.types.is_struct(kind):
        return any(_is_rounded_in(value.get(field.name), field.type) for field in kind)
    if isinstance(value, list) and _is_list(kind):
        return any(_is_rounded_in(item, kind.value_type) for item in value)
    return bool(pa.types.is_floating(kind)) and is_rounded(value)


def _new_key(value: object, kind: pa.DataType) -> str:
    """Return the path, such as `.a.b`, of a key in `value` that its type lacks."""
    if isinstance(value, list) and _is_list(kind):
        return next(filter(None, (_new_key(item, kind.value_type) for item in value)), "")
    if isinstance(value, dict) and pa.types.is_struct(kind):
        for key, item in value.items():
            if kind.get_field_index(key) < 0:
                return f".{key}"
            if path := _new_key(item, kind.field(key).type):
                return f".{key}{path}"
    return ""
