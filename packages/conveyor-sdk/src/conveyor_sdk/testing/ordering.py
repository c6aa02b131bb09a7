"""Keeps the order of an edge with `order: key` or `order: partition` when records are retried."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from conveyor_sdk.carrier import Frame, key_hash
from conveyor_sdk.carrier.columns import write_u64
from conveyor_sdk.testing.table_rows import records_of
from conveyor_sdk.wire import record_pb2


def in_order(frame: Frame, order: str) -> Frame:
    """Mark the records that must stay in order. A frame has the records of one partition."""
    if order == "none":
        return replace(frame, key_hashes_column=b"")
    turns = [key_hash(one.key) if order == "key" else 0 for one in records_of(frame)]
    return replace(frame, key_hashes_column=write_u64(turns))


def overtakers(frame: Frame, failures: Sequence[record_pb2.Failure], *, is_last: bool) -> set[int]:
    """Return the indexes of the records that must be redelivered after an earlier, failed one.

    Records that failed together are not among them, because they are retried together.
    """
    if not failures or (turns := frame.key_hashes) is None:
        return set()
    first: dict[int, int] = {}
    for failure in sorted(failures, key=lambda one: one.index):
        is_spent = is_last and failure.kind == record_pb2.FAILURE_KIND_RETRY and not failure.shared
        if failure.kind != record_pb2.FAILURE_KIND_REJECT and not is_spent:
            first.setdefault(turns[failure.index], failure.index)
    later = {index for index, turn in enumerate(turns) if index > first.get(turn, index)}
    return later - {one.index for one in failures if one.shared}
