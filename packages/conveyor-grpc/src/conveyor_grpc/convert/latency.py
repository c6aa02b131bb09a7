"""Encodes the latency histograms in heartbeats.

They are not repeated fields, because the buckets of a relayed batch of heartbeats could exceed
`request_sizes.ELEMENTS_MAX`.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping

BUCKETS_MAX = 256
_BUCKET = struct.Struct("<IQ")


def packed_latency(records: Mapping[int, int]) -> bytes:
    """Encode record counts by upper bound in milliseconds."""
    return b"".join([_BUCKET.pack(*bucket) for bucket in records.items()])


def latency_of(packed: bytes) -> dict[int, int]:
    """Decode at most `BUCKETS_MAX` buckets, ignoring an incomplete one."""
    buckets = min(len(packed) // _BUCKET.size, BUCKETS_MAX)
    return dict(_BUCKET.iter_unpack(packed[: buckets * _BUCKET.size]))
