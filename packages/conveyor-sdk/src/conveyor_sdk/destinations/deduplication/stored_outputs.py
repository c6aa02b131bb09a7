"""Packs the stored outputs of a transform, so that one database row holds many.

A row per record would cost more than everything else that a call writes. The responses to records
with nearby IDs (`written_runs.py`) are therefore stored in one *pack*, in ID order. When records
are partitioned by key, the packs of different calls overlap.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Mapping, Sequence
from itertools import accumulate
from typing import NamedTuple

from conveyor_sdk.carrier.table_rows import extend_outputs
from conveyor_sdk.destinations.deduplication.written_runs import REACH, Run, neighbourhoods
from conveyor_sdk.wire import closed_pb2

PACK_BYTES = 32 * 1024
"""The size at which a pack is closed. Packs are kept small because acknowledged outputs are removed
by rewriting the pack.
"""
_COUNT = struct.Struct("<I")


class Pack(NamedTuple):
    """The responses to several records.

    Attributes:
        first: The lowest record ID.
        last: The highest record ID.
        data: The IDs and responses, in the format that `unpacked` reads.
    """

    first: int
    last: int
    data: bytes


def packed(answers: Mapping[int, bytes]) -> list[Pack]:
    """Group responses, given by record ID, into packs."""
    lineages = sorted(answers)
    bodies = list(map(answers.__getitem__, lineages))
    sizes = list(accumulate(map(len, bodies), initial=0))
    packs, start = [], 0
    while start < len(lineages):
        end = min(
            bisect_left(sizes, sizes[start] + PACK_BYTES, start),
            bisect_left(lineages, lineages[start] + REACH, start),
        )
        packs.append(_pack(lineages[start:end], bodies[start:end]))
        start = end
    return packs


def _pack(lineages: Sequence[int], bodies: Sequence[bytes]) -> Pack:
    first, last, count = lineages[0], lineages[-1], len(lineages)
    distances = range(count) if last - first < count else [one - first for one in lineages]
    head = struct.pack(f"<I{count}Q{count}I", count, *distances, *map(len, bodies))
    return Pack(first, last, b"".join([head, *bodies]))


def unpacked(first: int, data: bytes) -> dict[int, bytes]:
    """Return the responses in a pack, by record ID."""
    (count,) = _COUNT.unpack_from(data)
    numbers = struct.unpack_from(f"<{count}Q{count}I", data, _COUNT.size)
    at = _COUNT.size + struct.calcsize(f"<{count}Q{count}I")
    found = {}
    for distance, length in zip(numbers[:count], numbers[count:], strict=True):
        found[first + distance] = data[at : at + length]
        at += length
    return found


def searches(lineages: Sequence[int]) -> list[tuple[int, int, int]]:
    """Return the search bounds for the packs that may contain these records.

    For each `(start, end, lowest)`, such a pack begins in `[start, end)` and ends at or after
    `lowest`.
    """
    places = sorted(lineages)
    return [
        (near.first, near.next, places[bisect_left(places, near.first)])
        for near in neighbourhoods(places)
    ]


def beyond(pack: Pack, ended: Run) -> list[Pack]:
    """Repack the responses that lie outside the range `ended`."""
    known = unpacked(pack.first, pack.data)
    return packed(
        {lineage: answer for lineage, answer in known.items() if not _is_in(lineage, ended)}
    )


def merged_answer(answers: Sequence[bytes]) -> bytes:
    """Merge several single-record responses into one that has all their outputs."""
    whole = closed_pb2.ClosedTransformResponse()
    for answer in map(closed_pb2.ClosedTransformResponse.FromString, answers):
        extend_outputs(whole, answer)
        whole.parents.extend(answer.parents)
        whole.routes.extend(answer.routes or [""] * len(answer.records))
    if not any(whole.routes):
        whole.ClearField("routes")
    return whole.SerializeToString()


def _is_in(lineage: int, run: Run) -> bool:
    return run.first <= lineage < run.next
