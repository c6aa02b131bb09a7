"""The ordering of edges, which is encoded in the frames themselves.

An edge is unordered, ordered by key, or ordered by source partition. One mechanism implements both
orders. A frame on an ordered edge carries a number for each record, its *turn* (the `key_hashes`
column). Records with the same turn go to one instance, which processes them sequentially. The turn
is the key's hash on an edge ordered by key, and is derived from the record's origin on an edge
ordered by partition. Frames on unordered edges have no turns, so a receiver can tell from the frame
alone which order it must preserve.

The preserved order is the one in which the producer instance emitted the records. A source's order
therefore reaches a sink only over ordered edges, and partition order only over edges that preserve
it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from functools import lru_cache

from conveyor_sdk.carrier.frame import Frame, write_u64
from conveyor_sdk.carrier.lineage import Origin, key_hash
from conveyor_sidecar.core.events import Failure, FailureKind, Outputs
from conveyor_sidecar.core.table import Order

KEY_GROUPS = 65_536
"""The number of groups that turns fall into. Each goes to one of up to a thousand instances."""


def in_order(frame: Frame, order: Order) -> Frame:
    """Return the frame with the turns that an edge with this `order` requires."""
    if order is Order.PARTITION:
        turns = [turn_of(origin) for origin in frame.origins]
        if len(turns) == 1:
            column = write_u64(turns) * frame.count
        else:
            column = write_u64([turns[index] for index in frame.origin_indexes])
        return replace(frame, key_hashes_column=column)
    if order is Order.NONE and frame.key_hashes_column:
        return replace(frame, key_hashes_column=b"")
    return frame


def by_instance(frame: Frame, indexes: Sequence[int]) -> dict[int, list[int]]:
    """Assign a frame's records to the instances `indexes`, which must be ascending."""
    places: defaultdict[int, list[int]] = defaultdict(list)
    for place, turn in enumerate(frame.key_hashes or ()):
        places[indexes[turn % KEY_GROUPS % len(indexes)]].append(place)
    return places


def overtakers(frame: Frame, failures: Sequence[Failure], last_attempt: bool) -> set[int]:
    """Return the indexes of records that follow a failed record of the same turn.

    The failed record will be redelivered, so these are redelivered after it. Otherwise the older
    record would overwrite the effect of a newer one. A table with bad rows is redelivered too, and
    waits for any earlier dead letter of its turn.

    Args:
        frame: The records of the call.
        failures: The records that failed.
        last_attempt: Whether a record that asks for a retry has no attempts left.
    """
    turns = frame.key_hashes
    if turns is None or not failures:
        return set()
    first: dict[int, int] = {}
    failed: set[int] = set()
    for failure in sorted(failures, key=lambda failure: failure.index):
        turn = turns[failure.index]
        if failure.kind is FailureKind.ROWS:
            first.setdefault(turn, failure.index - (turn in failed))
        failed.add(turn)
        again = failure.kind in (FailureKind.BUSY, FailureKind.NOT_BEGUN) or (
            failure.kind is FailureKind.RETRY and (failure.shared or not last_attempt)
        )
        if again:
            first[turn] = min(first.get(turn, failure.index), failure.index)
    return {place for place, turn in enumerate(turns) if place > first.get(turn, place)}


def without_records(outputs: Outputs, parents: set[int]) -> Outputs:
    """Return the outputs except those derived from the inputs at `parents`."""
    kept = [place for place, parent in enumerate(outputs.parents) if parent not in parents]
    if len(kept) == len(outputs.parents):
        return outputs
    column = Frame(
        count=len(outputs.parents),
        lengths_column=outputs.lengths,
        origin_indexes_column=b"",
        offsets_column=b"",
        paths_column=b"",
        key_hashes_column=outputs.key_hashes,
        origins=(),
        body=outputs.body,
        rows_column=outputs.rows,
    ).select(kept)
    return Outputs(
        column.body,
        column.lengths_column,
        [outputs.parents[place] for place in kept],
        [outputs.routes[place] for place in kept] if outputs.routes else (),
        column.key_hashes_column,
        outputs.traceparent,
        column.rows_column,
    )


def turn_of(origin: Origin) -> int:
    """Return the turn of a partition's records, which is the same for every owner."""
    return _turn(f"{origin.stage}/{origin.replay_id}/", origin.partition)


@lru_cache(maxsize=4_096)
def _turn(source: str, partition: str) -> int:
    """Give numbered partitions consecutive turns, so that they spread evenly."""
    if partition.isdecimal() and len(partition) < 10:
        return key_hash(source.encode()) // 2 + int(partition)
    return key_hash(f"{source}{partition}".encode())
