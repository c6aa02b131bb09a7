"""Keeps the `rows` field of a transform's response in step with its records."""

from __future__ import annotations

from conveyor_sdk.wire.closed_pb2 import ClosedTransformResponse


def extend_outputs(whole: ClosedTransformResponse, part: ClosedTransformResponse) -> None:
    """Append the records of `part` to `whole`. `rows` stays empty while no record is a table."""
    if part.rows or whole.rows:
        whole.rows.extend([0] * (len(whole.records) - len(whole.rows)))
        whole.rows.extend(part.rows or [0] * len(part.records))
    whole.records.extend(part.records)
