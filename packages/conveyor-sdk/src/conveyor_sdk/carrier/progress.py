"""Commit marks: what sidecars tell transactional services about source partitions."""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from typing import NamedTuple

from conveyor_sdk.carrier.lineage import LINEAGE_BYTES, Origin
from conveyor_sdk.wire import progress_pb2


class MarkedCuts(NamedTuple):
    """The committed cuts of a source of tables.

    Attributes:
        start: The offset from which they are listed.
        ranges: The first and end offset of each multi-row table, in order.
    """

    start: int
    ranges: Sequence[tuple[int, int]] = ()


class CommitMark(NamedTuple):
    """How far a source partition is committed.

    Attributes:
        origin: The partition.
        committed: The source never replays offsets below this one.
        complete: Recent offset ranges below `committed`, as ascending (start, exclusive end), whose
            final delivery produced no dead letter. Nothing is known about the other offsets.
        replays_from: Only for a source without stable offsets. It replays, under new IDs, the
            records that earlier terms numbered from here on, and those that this term numbered from
            here to `first_offset`.
        first_offset: The number of the first replayed record.
        is_last: Whether this is the last mark from the partition's reader.
        cuts: Only for a source of tables.
    """

    origin: Origin
    committed: int = 0
    complete: Sequence[tuple[int, int]] = ()
    replays_from: int | None = None
    first_offset: int = 0
    is_last: bool = False
    cuts: MarkedCuts | None = None

    def to_wire(self) -> progress_pb2.CommitMark:
        """Convert the mark to a protobuf message."""
        return progress_pb2.CommitMark(
            origin=self.origin.encode(),
            committed=self.committed,
            complete=[bound for pair in self.complete for bound in pair],
            replays_from=self.replays_from,
            first_offset=self.first_offset,
            is_last=self.is_last,
            cuts_from=self.cuts.start if self.cuts else None,
            cuts=[bound for pair in self.cuts.ranges for bound in pair] if self.cuts else None,
        )

    @classmethod
    def from_wire(cls, mark: progress_pb2.CommitMark) -> CommitMark:
        """Return the mark that a protobuf message holds.

        Raises:
            ValueError: Its origin cannot be parsed, or its ranges are not in order.
        """
        bounds = mark.complete[:]
        if len(bounds) % 2 or [*bounds, mark.committed] != sorted([*bounds, mark.committed]):
            raise ValueError("the ranges of a commit mark are not in order")
        return cls(
            Origin.decode(mark.origin),
            mark.committed,
            tuple(zip(bounds[::2], bounds[1::2], strict=True)),
            mark.replays_from if mark.HasField("replays_from") else None,
            mark.first_offset,
            mark.is_last,
            _cuts_of(mark) if mark.HasField("cuts_from") else None,
        )


def _cuts_of(mark: progress_pb2.CommitMark) -> MarkedCuts:
    bounds = mark.cuts[:]
    ranges = tuple(zip(bounds[::2], bounds[1::2], strict=False))
    if len(bounds) % 2 or bounds != sorted(bounds) or any(end - at < 2 for at, end in ranges):
        raise ValueError("the cuts of a commit mark are not in order")
    return MarkedCuts(mark.cuts_from, ranges)


class CallProgress(NamedTuple):
    """The information about source partitions in one call.

    Attributes:
        marks: At most one for each origin, which need not have a record in the call.
        paths: Every origin that occurs in the call, with its paths.
        redriven: The IDs, as numbers, of the records that come from a dead letter.
    """

    marks: Sequence[CommitMark]
    paths: Mapping[Origin, Sequence[int]]
    redriven: Set[int] = frozenset()

    def to_wire(self) -> progress_pb2.CallProgress:
        """Convert this to a protobuf message."""
        return progress_pb2.CallProgress(
            marks=map(CommitMark.to_wire, self.marks),
            origins=[
                progress_pb2.OriginPaths(origin=origin.encode(), paths=paths)
                for origin, paths in self.paths.items()
            ],
            redriven=b"".join([one.to_bytes(LINEAGE_BYTES) for one in sorted(self.redriven)]),
        )

    @classmethod
    def from_wire(cls, progress: progress_pb2.CallProgress) -> CallProgress:
        """Convert a protobuf message.

        Raises:
            ValueError: A mark or an origin is malformed.
        """
        redriven = progress.redriven
        return cls(
            [CommitMark.from_wire(mark) for mark in progress.marks],
            {Origin.decode(one.origin): one.paths[:] for one in progress.origins},
            {
                int.from_bytes(redriven[start : start + LINEAGE_BYTES])
                for start in range(0, len(redriven), LINEAGE_BYTES)
            },
        )


NO_PROGRESS = CallProgress((), {})
"""The progress of a call from a sidecar that sends no commit marks."""
