"""Validates and numbers a source's batch before any of it is used.

Sources are untrusted. A batch that violates the contract is rejected as a whole, with a message
that explains why; earlier batches are unaffected.

Records are numbered in source order, with consecutive ordinals or, if the source declares stable
offsets, with its own offsets. A tombstone for a record that could not be sent gets a number like
any other record, and becomes a dead letter.
"""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from conveyor_sdk.carrier.columns import is_ascending, read_u32
from conveyor_sdk.carrier.errors import MalformedFrame
from conveyor_sdk.carrier.frame import Frame, check_frame, from_records, read_u64
from conveyor_sdk.carrier.lineage import Origin
from conveyor_sdk.carrier.table_paths import cut_paths
from conveyor_sidecar.core.events import Failure, FailureKind, Oversize, SourceBatchRead

POSITION_BYTES_MAX = 1024
"""The maximum size of a source's position."""


class BatchRejected(ValueError):  # noqa: N818
    """The batch violates the contract; the message says how."""


class Cut(NamedTuple):
    """The rows of one table of a source, or of its key buckets.

    Attributes:
        first: The offset of the first row.
        end: The offset after the last row.
        rows: The number of rows.
    """

    first: int
    end: int
    rows: int


@dataclass(slots=True)
class Batch:
    """A validated and numbered batch.

    Attributes:
        frame: Its records, with path 0 unless they are a multi-row cut.
        named: Its tombstones, each with the failure for its dead letter.
        end: The first number after the batch.
        cut: Its cut, if its records are tables.
    """

    frame: Frame
    named: tuple[tuple[Oversize, Failure], ...]
    end: int
    cut: Cut | None = None


def number_batch(event: SourceBatchRead, origin: Origin, first: int, stable: bool) -> Batch:
    """Validate a batch and number its records.

    Args:
        event: The batch as received.
        origin: The partition's origin.
        first: The first unused number.
        stable: Whether the source supplies its own offsets.

    Raises:
        BatchRejected: The batch is invalid, and no part of it may be used.
    """
    _check_form(event)
    offsets, named, end = (_own if stable else _ordinals)(event, first)
    try:
        frame = from_records(
            event.body, event.lengths, origin, offsets, traceparent=event.traceparent
        )
        if event.key_hashes:
            frame = replace(frame, key_hashes_column=event.key_hashes)
            check_frame(frame)
    except MalformedFrame as error:
        raise BatchRejected(str(error)) from error
    if event.rows:
        rows = _checked_rows(event, first, stable)
        frame = replace(frame, rows_column=event.rows, paths_column=cut_paths(rows))
        return Batch(frame, (), end, Cut(event.first_offset, end, sum(rows)))
    if not event.oversize:
        return Batch(frame, (), end)
    numbered = [
        replace(unsent, ordinal=offset)
        for unsent, offset in zip(event.oversize, named, strict=True)
    ]
    return Batch(frame, tuple((one, _failure_of(one, origin)) for one in numbered), end)


def number_record(event: SourceBatchRead, origin: Origin, first: int, stable: bool) -> Frame | None:
    """Predict `number_batch`'s frame for a single record; None if it might be rejected."""
    offsets = event.offsets if stable else first.to_bytes(8, "little")
    if (
        len(event.lengths) != 4
        or int.from_bytes(event.lengths, "little") != len(event.body)
        or not 0 < len(event.position) <= POSITION_BYTES_MAX
        or event.rows
        or event.oversize
        or event.oversize_offsets
        or len(event.key_hashes) not in (0, 8)
        or len(offsets) != 8
        or int.from_bytes(offsets, "little") < first
    ):
        return None
    return Frame(
        1,
        event.lengths,
        b"",
        offsets,
        b"",
        event.key_hashes,
        (origin,),
        event.body,
        traceparent=event.traceparent,
    )


def with_tombstones(batch: Batch) -> Frame:
    """Return a frame without a body that has the IDs of a batch's records and tombstones."""
    offsets = sorted([*batch.frame.offsets, *(one.ordinal for one, _ in batch.named)])
    return ids_only(batch.frame.origins[0], offsets)


def ids_only(origin: Origin, offsets: Sequence[int]) -> Frame:
    """Return a frame of empty source records."""
    return from_records(b"", bytes(4 * len(offsets)), origin, offsets)


def _failure_of(unsent: Oversize, origin: Origin) -> Failure:
    reason = unsent.reason or (
        f"record {unsent.ordinal} of partition {origin.partition!r} has {unsent.size} bytes, "
        "which is above the limit, so its source could not send it"
    )
    return Failure(0, FailureKind.REJECT, reason, unsent.detail)


def _check_form(event: SourceBatchRead) -> None:
    size = len(event.position)
    if not 0 < size <= POSITION_BYTES_MAX:
        raise BatchRejected(f"a position has {size} bytes; it must have 1 to {POSITION_BYTES_MAX}")
    if not event.oversize:
        return
    places = [0, *[named.before for named in event.oversize], len(event.lengths) // 4]
    if places != sorted(places):
        raise BatchRejected("a tombstone's index is outside its batch or out of order")


def _checked_rows(event: SourceBatchRead, first: int, stable: bool) -> Sequence[int]:
    """Validate a cut whose offsets are valid, and return the number of rows of each table."""
    if not stable:
        raise BatchRejected(
            "the source sent tables, but a replay could not repeat them; declare stable_offsets"
        )
    if event.oversize or len(event.rows) != len(event.lengths) or 0 in read_u32(event.rows):
        raise BatchRejected(
            "a batch with tables must have no tombstones, and a positive row count for each record"
        )
    rows, offsets, start = read_u32(event.rows), read_u64(event.offsets), event.first_offset
    total, span = sum(rows), offsets[-1] + 1 - start
    if not first <= start <= offsets[0] or total > span or (total == 1 and span > 1):
        raise BatchRejected(
            f"a table of {total} rows cannot have offsets {start} to {offsets[-1]}; each row needs "
            f"its own offset, and the next unused one is {first}"
        )
    return rows


def _ordinals(event: SourceBatchRead, first: int) -> tuple[Sequence[int], Sequence[int], int]:
    """Return the ordinals of a batch's records, those of its tombstones, and the next."""
    count = len(event.lengths) // 4
    if not event.oversize:
        return range(first, first + count), (), first + count
    offsets = array("Q")
    named: list[int] = []
    ordinal = first
    waiting = list(reversed(event.oversize))
    for place in range(count + 1):
        while waiting and waiting[-1].before <= place:
            waiting.pop()
            named.append(ordinal)
            ordinal += 1
        if place < count:
            offsets.append(ordinal)
            ordinal += 1
    return offsets, named, ordinal


def _own(event: SourceBatchRead, first: int) -> tuple[Sequence[int], Sequence[int], int]:
    """Validate the source's offsets, and return them in the form of `_ordinals`."""
    count = len(event.lengths) // 4
    offsets = read_u64(event.offsets) if len(event.offsets) == 8 * count else ()
    if len(offsets) != count or len(event.oversize_offsets) != len(event.oversize):
        raise BatchRejected(
            f"the batch has {count} records with {len(event.offsets) // 8} offsets, and "
            f"{len(event.oversize)} tombstones with {len(event.oversize_offsets)}; a source that "
            "declares stable offsets must send one for each"
        )
    if count and not event.oversize and is_ascending(event.offsets, first):
        return offsets, (), offsets[-1] + 1
    together = list(offsets)
    pairs = zip(reversed(event.oversize), reversed(event.oversize_offsets), strict=True)
    for named, offset in pairs:
        together.insert(named.before, offset)
    last = first - 1
    for offset in together:
        if offset <= last:
            raise BatchRejected(
                f"offset {offset} came after {last}; the source declares stable offsets, which "
                "must increase within a partition on every replay"
            )
        last = offset
    return offsets, event.oversize_offsets, last + 1
