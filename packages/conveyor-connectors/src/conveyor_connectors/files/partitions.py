"""Writes a batch to the objects of its partitions, in directories such as `country=DE/`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import quote

import msgspec
import numpy as np
import pyarrow as pa

from conveyor_connectors.shared.batch_sinks import json_records
from conveyor_connectors.shared.casts import text_of
from conveyor_connectors.shared.json_rows import text_row, typed_row
from conveyor_sdk.destinations import Objects
from conveyor_sdk.handlers.tabular.batches import Batch

NULL = "__HIVE_DEFAULT_PARTITION__"


def write_batch(batch: Batch, objects: Objects, name: str, partition_by: Sequence[str]) -> None:
    """Write each row to the object `name` in its partition's directory.

    Raises:
        ValueError: A row does not fit the format, or has no usable partition value.
    """
    if (records := json_records(batch)) is None:
        _write_table(batch.received, objects, name, partition_by)
        return
    for payload, record in zip(*records, strict=True):
        row = typed_row(payload, record) if name.endswith(".parquet") else text_row(payload)
        line = msgspec.json.format(payload, indent=-1) if name.endswith(".jsonl") else row
        objects.write(line, _directory(row, partition_by) + name)


def _write_table(table: pa.Table, objects: Objects, name: str, partition_by: Sequence[str]) -> None:
    if not partition_by:
        objects.write(table, name)
        return
    _check_columns(table.column_names, partition_by)
    keys = table.select(list(partition_by)).rename_columns(
        [f"{n}" for n in range(len(partition_by))]
    )
    try:
        numbered = keys.append_column("row", pa.array(np.arange(len(table))))
        groups = numbered.group_by(keys.column_names, use_threads=False).aggregate(
            [("row", "list")]
        )
    except pa.ArrowNotImplementedError:
        raise ValueError("a partition column cannot be nested; correct partitionBy") from None
    for rows in groups["row_list"]:
        part = table if len(groups) == 1 else table.take(rows.values)
        (first,) = part.select(list(partition_by))[:1].to_pylist()
        objects.write(part, _directory(first, partition_by) + name)


def _directory(row: Mapping[str, Any], partition_by: Sequence[str]) -> str:
    """Percent-encode the values, so that none can leave its directory."""
    _check_columns(list(row), partition_by)
    path = ""
    for column in partition_by:
        value = row[column]
        if isinstance(value, dict | list | bytes):
            raise ValueError(f"the partition column {column!r} cannot be nested or binary")
        text = NULL if value is None else quote(text_of(value), safe="")
        path += f"{quote(column, safe='')}={text}/"
    return path


def _check_columns(present: list[str], partition_by: Sequence[str]) -> None:
    for column in partition_by:
        if column not in present:
            raise ValueError(f"the partition column {column!r} is missing; check partitionBy")
