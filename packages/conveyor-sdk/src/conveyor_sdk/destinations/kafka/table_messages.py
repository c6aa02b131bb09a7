"""The rows of a table as Kafka messages. Importing this module requires pyarrow."""

from __future__ import annotations

from typing import Any

import pyarrow as pa

from conveyor_sdk.destinations.formats.table_columns import checked_table
from conveyor_sdk.errors import CodecError
from conveyor_sdk.tables.json_rows import to_records
from conveyor_sdk.tables.row_metadata import Columns, row_keys, row_times


def messages_of(value: object, topic: str, key: str, event_time: str) -> list[dict[str, Any]]:
    """Return the producer's arguments for each row, as for the record that the row would become.

    Raises:
        CodecError: A value has no JSON form, or the column `key` or `event_time` is unusable.
    """
    table = checked_table(value)
    if not table.num_rows:
        return []
    payloads, _, faults = to_records(table, Columns(event_time=event_time))
    if faults:
        raise CodecError(faults[min(faults)])
    keys = row_keys(table, key).to_pylist() if key else [None] * len(payloads)
    messages: list[dict[str, Any]] = [
        {"topic": topic, "key": one or None, "value": payload}
        for one, payload in zip(keys, payloads, strict=True)
    ]
    if event_time:
        times = row_times(table, event_time).cast(pa.int64()).to_pylist()
        for message, microseconds in zip(messages, times, strict=True):
            if microseconds is not None:
                message["timestamp"] = microseconds // 1000
    return messages
