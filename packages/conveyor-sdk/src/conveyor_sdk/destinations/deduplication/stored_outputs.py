"""What a transform has made of records, packed: a row of a database has the answers to many.

A row for each record would cost more than all else that a call writes. Answers to records that lie
side by side (`written_runs`) stand in one *pack*, in the order of their lineages. Where records are
parted by their keys, packs of different calls overlap.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Mapping, Sequence
from itertools import accumulate
from typing import NamedTuple

from conveyor_sdk.destinations.deduplication.written_runs import REACH, Run, neighbourhoods
from conveyor_sdk.wire import closed_pb2

PACK_BYTES = 32 * 1024
"""Of the answers of one pack, beyond which it gets no more: what has ended is cut off from it."""
_COUNT = struct.Struct("<I")


class Pack(NamedTuple):
    """Some answers.

    Attributes:
        first: The lowest lineage.
        last: The highest.
        data: Both as `unpacked` reads them.
    """

    first: int
    last: int
    data: bytes


def packed(answers: Mapping[int, bytes]) -> list[Pack]:
    """Return answers, by the lineage of their record, as packs."""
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
    """Return the answers of a pack by lineage."""
    (count,) = _COUNT.unpack_from(data)
    numbers = struct.unpack_from(f"<{count}Q{count}I", data, _COUNT.size)
    at = _COUNT.size + struct.calcsize(f"<{count}Q{count}I")
    found = {}
    for distance, length in zip(numbers[:count], numbers[count:], strict=True):
        found[first + distance] = data[at : at + length]
        at += length
    return found


def searches(lineages: Sequence[int]) -> list[tuple[int, int, int]]:
    """Return where packs of some records may be: they begin from the first number to before the
    second, and end at the third or behind it.
    """
    places = sorted(lineages)
    return [
        (near.first, near.next, places[bisect_left(places, near.first)])
        for near in neighbourhoods(places)
    ]


def beyond(pack: Pack, ended: Run) -> list[Pack]:
    """Return what is left of a pack when the answers in a range are not needed any more."""
    known = unpacked(pack.first, pack.data)
    return packed(
        {lineage: answer for lineage, answer in known.items() if not _is_in(lineage, ended)}
    )


def merged_answer(answers: Sequence[bytes]) -> bytes:
    """Return one response to a single record that has the outputs of several such responses."""
    whole = closed_pb2.ClosedTransformResponse()
    for answer in map(closed_pb2.ClosedTransformResponse.FromString, answers):
        whole.records.extend(answer.records)
        whole.parents.extend(answer.parents)
        whole.routes.extend(answer.routes or [""] * len(answer.records))
    if not any(whole.routes):
        whole.ClearField("routes")
    return whole.SerializeToString()


def _is_in(lineage: int, run: Run) -> bool:
    return run.first <= lineage < run.next
