"""Where a record comes from, in a form that two processes compute alike.

A record that leaves a source has an *origin*: pipeline, source stage, partition, replay id,
assignment term and an offset. Where the source promises stable offsets the term is 0, so that
identity survives a take-over, or the one since which an operator has the partition read again. All
but the offset change rarely, so a frame names them once (`Origin`) and keeps one offset per record.
What transforms make of the record is told apart by its *path*: 0 at the source, and for the output
number `ordinal` that `stage` makes of a parent `mix(parent's path, stage, ordinal)`. Origin, offset
and path together are the identity by which repeated deliveries are recognised; the *lineage* that
services see stands for it in 128 bits. Equal inputs and a transform that repeats its outputs in the
same order give equal lineage, on every host, in every process, after every restart.

Paths are 64-bit digests. Two outputs of one and the same source record would have to collide to be
confused; with a million outputs of one record the chance is 3e-8.

A lineage is a BLAKE2b digest of origin and path, without its last bit, plus the offset, as a
big-endian number. So it costs a digest for each origin and path instead of one for each record, and
a sink that uses it as its key writes neighbours side by side. For two records of different origins
or paths to be confused, their digests would have to be exactly as far apart as their offsets.

Measured for a frame of 500 records: lineages 40 µs (with a digest for each record: 280 µs); a stage
that gives one output per input computes one path for all of them and takes it from a cache
afterwards.
"""

from __future__ import annotations

import struct
import sys
from array import array
from collections.abc import Sequence
from functools import lru_cache
from hashlib import blake2b
from typing import NamedTuple

from google.protobuf.message import DecodeError

from conveyor_sdk.carrier import native
from conveyor_sdk.carrier.columns import read_u32, read_u64
from conveyor_sdk.carrier.errors import MalformedFrame
from conveyor_sdk.wire import frame_pb2

LINEAGE_BYTES = 16
"""Length of one lineage."""
OFFSET_MAX = 2**63 - 2
"""The highest stable offset: the one after it is the highest number that the routers record."""

_LINEAGE = b"conveyor-lineage"
_PATH = b"conveyor-path"
_KEY = b"conveyor-key"
_PATH_NUMBER = struct.Struct("<Q")
_OUTPUT = struct.Struct("<QI")


class Origin(NamedTuple):
    """All of a record's origin but its offset.

    Attributes:
        pipeline: Name of the pipeline.
        stage: Id of the source stage.
        partition: The source's name for the partition.
        replay_id: 0 for live records; each replay, redrive or backfill has its own.
        term: Assignment term of the partition; with stable offsets the one since which it is read
            again, 0 as a rule.
    """

    pipeline: str
    stage: str
    partition: str
    replay_id: int = 0
    term: int = 0

    def encode(self) -> bytes:
        """Return the bytes that stand for this origin in frames; equal origins have equal bytes."""
        return _encode_origin(self)

    @staticmethod
    def decode(data: bytes) -> Origin:
        """Return the origin that `data` stands for.

        Raises:
            MalformedFrame: `data` is not an origin.
        """
        return _decode_origin(data)


@lru_cache(maxsize=4096)
def _encode_origin(origin: Origin) -> bytes:
    message = frame_pb2.Origin(
        pipeline=origin.pipeline,
        stage=origin.stage,
        partition=origin.partition,
        replay_id=origin.replay_id,
        term=origin.term,
    )
    return message.SerializeToString(deterministic=True)


@lru_cache(maxsize=4096)
def _decode_origin(data: bytes) -> Origin:
    try:
        message = frame_pb2.Origin.FromString(data)
    except DecodeError as error:
        raise MalformedFrame(f"an origin of {len(data)} bytes cannot be parsed") from error
    return Origin(
        message.pipeline, message.stage, message.partition, message.replay_id, message.term
    )


@lru_cache(maxsize=65536)
def mix(path: int, stage: str, ordinal: int) -> int:
    """Return the path of output `ordinal` that `stage` makes of a parent with `path`; never 0."""
    digest = blake2b(
        _OUTPUT.pack(path, ordinal) + stage.encode(), digest_size=8, person=_PATH
    ).digest()
    return int.from_bytes(digest, "little") or 1


def key_hash(key: bytes) -> int:
    """Return the 64-bit hash by which a keyed edge routes and orders `key`."""
    return int.from_bytes(blake2b(key, digest_size=8, person=_KEY).digest(), "little")


@lru_cache(maxsize=65536)
def first_id(origin: Origin, path: int) -> int:
    """Return the lineage that `origin` and `path` give to offset 0, as a number of 127 bits."""
    data = _PATH_NUMBER.pack(path) + origin.encode()
    digest = blake2b(data, digest_size=LINEAGE_BYTES, person=_LINEAGE).digest()
    return int.from_bytes(digest, "big") >> 1


def cursor_id(origin: Origin) -> int:
    """Return where a transactional service stores how far an origin is committed.

    Like `terms_id`, it is as far from all record IDs as they are from each other: the replay ID of
    a record is 0 or odd.
    """
    return first_id(origin._replace(replay_id=2), 0)


def terms_id(origin: Origin) -> int:
    """Return where a transactional service stores which terms of a partition it has seen."""
    return first_id(origin._replace(replay_id=4, term=0), 0)


def lineage(origin: Origin, offset: int, path: int) -> bytes:
    """Return the 16 bytes that identify one record; see `lineages` for a frame's worth."""
    return (first_id(origin, path) + offset).to_bytes(LINEAGE_BYTES, "big")


def lineages(
    origins: Sequence[Origin],
    origin_indexes: Sequence[int] | None,
    offsets: Sequence[int],
    paths: Sequence[int],
) -> bytes:
    """Return the lineage of each record, joined.

    Args:
        origins: The origins that occur.
        origin_indexes: For each record its index in `origins`; None if all are of `origins[0]`.
        offsets: For each record its offset.
        paths: For each record its path.
    """
    if origin_indexes is not None or len(set(paths)) != 1:
        indexes = bytes(len(offsets)) if origin_indexes is None else origin_indexes
        places = zip(indexes, offsets, paths, strict=True)
        return b"".join([lineage(origins[index], offset, path) for index, offset, path in places])
    # One addition for all: every offset in 128 bits of a long number, where no sum overflows.
    column = array("Q", bytes(LINEAGE_BYTES * len(offsets)))
    column[1::2] = array("Q", offsets)
    if sys.byteorder == "little":
        column.byteswap()
    first = lineage(origins[0], 0, paths[0])
    total = int.from_bytes(column, "big") + int.from_bytes(first * len(offsets), "big")
    return total.to_bytes(LINEAGE_BYTES * len(offsets), "big")


def column_lineages(
    origins: Sequence[Origin], origin_indexes: bytes, offsets: bytes, paths: bytes
) -> bytes:
    """Return the lineage of each record, joined, from the columns of a frame.

    Args:
        origins: The origins that occur.
        origin_indexes: u32 column; empty means all 0.
        offsets: u64 column.
        paths: u64 column; empty means all 0.
    """
    if native.COMPILED:

        def first(index: int, path: int) -> bytes:
            return lineage(origins[index], 0, path)

        return native.loops.lineages(origin_indexes, offsets, paths, first)
    indexes = read_u32(origin_indexes) if origin_indexes else None
    return lineages(origins, indexes, read_u64(offsets), read_u64(paths or bytes(len(offsets))))


def output_paths(parents: Sequence[int], parent_paths: Sequence[int], stage: str) -> array[int]:
    """Return the path of each output of `stage`.

    Args:
        parents: For each output the index of the input that it comes from.
        parent_paths: The paths of the inputs.
        stage: Id of the stage.
    """
    if len(set(parents)) == len(parents):
        first = {path: mix(path, stage, 0) for path in set(parent_paths)}
        return array("Q", [first[parent_paths[parent]] for parent in parents])
    seen: dict[int, int] = {}
    paths = array("Q")
    for parent in parents:
        ordinal = seen.get(parent, 0)
        seen[parent] = ordinal + 1
        paths.append(mix(parent_paths[parent], stage, ordinal))
    return paths
