"""The compiled loop for flat JSON lines, against its Python source and against Arrow's parser."""

from __future__ import annotations

from unittest.mock import patch

import pyarrow as pa
import pyarrow.json

from conveyor_sdk.carrier import json_spans, native
from conveyor_sdk.readers.jsonl.flat_lines import flat_table

COMPILED = {json_spans: native.json_spans}
SEEDS = [b'{"i": -10, "f": 1.5e3, "s": "a", "on": true}\n{"s":"","x":0,"f":null,"on":false}\r\n']
_SCHEMA = pa.schema({"i": pa.int64(), "f": pa.float64(), "s": pa.string(), "on": pa.bool_()})
_OPTIONS = pyarrow.json.ParseOptions(_SCHEMA, unexpected_field_behavior="ignore")


def check(data: bytes) -> None:
    """Lines that the loop accepts must give the table that Arrow gives."""
    lines = data.count(b"\n") or 1
    table = flat_table(data, lines, _SCHEMA, skips_others=True)
    with patch.object(native, "json_spans", json_spans):
        assert flat_table(data, lines, _SCHEMA, skips_others=True) == table
    if table is not None:
        assert table == pyarrow.json.read_json(pa.BufferReader(data), parse_options=_OPTIONS)
