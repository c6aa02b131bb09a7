"""Record IDs, which every process computes identically. The code calls an ID `lineage`.

A record from a source has an offset and an *origin*: pipeline, source stage, partition, replay ID
and assignment term. With stable offsets the term is 0, so that the identity survives a
reassignment, unless an operator has had the partition read again. Origins change rarely, so a frame
lists each once (`Origin`) and stores one offset per record.

The records derived from it are distinguished by their *path*. The path is 0 at the source, and
`mix(parent's path, stage, ordinal)` for a transform's output. Origin, offset and path together
identify a record across redeliveries. If transforms repeat their outputs in the same order, equal
inputs give equal IDs in every process and after every restart.

Paths are 64-bit digests, and only the outputs of one source record can collide. With a million such
outputs the probability is 3e-8.

The 128-bit ID is a BLAKE2b digest of origin and path, without its last bit, plus the offset, as a
big-endian number. That needs one digest per origin and path instead of one per record, and gives
neighboring records adjacent keys in a sink. Records of different origins or paths collide only if
their digests differ by exactly as much as their offsets.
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
"""The length of a record ID."""
OFFSET_MAX = 2**63 - 2
"""The highest stable offset. The position after it is the highest that the routers can store."""

_LINEAGE = b"conveyor-lineage"
_PATH = b"conveyor-path"
_KEY = b"conveyor-key"
_PATH_NUMBER = struct.Struct("<Q")
_OUTPUT = struct.Struct("<QI")


class Origin(NamedTuple):
    """Where a record comes from, apart from its offset.

    Attributes:
        pipeline: The name of the pipeline.
        stage: The ID of the source stage.
        partition: The source's name for the partition.
        replay_id: 0 for live records. Each replay, redrive or backfill has its own.
        term: The partition's assignment term. With stable offsets it is normally 0, or else the
            term in which the partition was rewound to be read again.
    """

    pipeline: str
    stage: str
    partition: str
    replay_id: int = 0
    term: int = 0

    def encode(self) -> bytes:
        """Serialize the origin. Equal origins have equal bytes."""
        return _encode_origin(self)

    @staticmethod
    def decode(data: bytes) -> Origin:
        """Parse a serialized origin.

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
    """Return the path of `stage`'s output number `ordinal` for a parent with `path`. Never 0."""
    digest = blake2b(
        _OUTPUT.pack(path, ordinal) + stage.encode(), digest_size=8, person=_PATH
    ).digest()
    return int.from_bytes(digest, "little") or 1


def key_hash(key: bytes) -> int:
    """Return the 64-bit hash by which a keyed edge routes and orders `key`."""
    return int.from_bytes(blake2b(key, digest_size=8, person=_KEY).digest(), "little")


@lru_cache(maxsize=65536)
def first_id(origin: Origin, path: int) -> int:
    """Return the record ID of offset 0 for `origin` and `path`, as a 127-bit number."""
    data = _PATH_NUMBER.pack(path) + origin.encode()
    digest = blake2b(data, digest_size=LINEAGE_BYTES, person=_LINEAGE).digest()
    return int.from_bytes(digest, "big") >> 1


def cursor_id(origin: Origin) -> int:
    """Return the ID under which a transactional service stores an origin's commit cursor.

    Like `terms_id`, it is as far from all record IDs as they are from each other, because a
    record's replay ID is 0 or odd.
    """
    return first_id(origin._replace(replay_id=2), 0)


def terms_id(origin: Origin) -> int:
    """Return the ID under which a transactional service stores a partition's known terms."""
    return first_id(origin._replace(replay_id=4, term=0), 0)


def lineage(origin: Origin, offset: int, path: int) -> bytes:
    """Return the 16-byte ID of one record. See `lineages` for many records."""
    return (first_id(origin, path) + offset).to_bytes(LINEAGE_BYTES, "big")


def lineages(
    origins: Sequence[Origin],
    origin_indexes: Sequence[int] | None,
    offsets: Sequence[int],
    paths: Sequence[int],
) -> bytes:
    """Return the concatenated IDs of many records.

    Args:
        origins: The distinct origins.
        origin_indexes: Each record's index in `origins`, or None if all have `origins[0]`.
        offsets: Each record's offset.
        paths: Each record's path.
    """
    if origin_indexes is not None or len(set(paths)) != 1:
        indexes = bytes(len(offsets)) if origin_indexes is None else origin_indexes
        places = zip(indexes, offsets, paths, strict=True)
        return b"".join([lineage(origins[index], offset, path) for index, offset, path in places])
    # Add all at once: each offset takes 128 bits of one long integer, so no sum overflows.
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
    """Return the concatenated IDs of records, given the columns of their frame.

    Args:
        origins: The distinct origins.
        origin_indexes: A u32 column. Empty means all 0.
        offsets: A u64 column.
        paths: A u64 column. Empty means all 0.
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
        parents: The index of each output's input.
        parent_paths: The paths of the inputs.
        stage: The ID of the stage.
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
