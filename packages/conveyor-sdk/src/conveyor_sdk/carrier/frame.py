"""The frame: a batch of records that travels between sidecars without being parsed.

Parsing and rebuilding records in Python costs about fifty times as much as moving their bytes, so a
frame has three parts:

- The *header* has plain fields: lane, sequence, term and count.
- The *index* has columns with one unsigned integer per record: length, origin, offset, path, the
  key's hash on keyed edges, and a table's number of rows. They are stored as `bytes` and read
  through `memoryview.cast`.
- The *body* has the records as they appear in a request to a service: a run of `records` fields
  (0x12, length, record).

Any slice of such a run is again a run. Splitting a frame is therefore slicing, merging is joining,
and calling a service is prefixing the body (`requests.py`). Columns beside an opaque body follow
Arrow's IPC format and Kafka's record batch v2.

Invariants:

- Frames are never mutated. `select`, `merge_frames` and `replace` make new ones, and retained
  frames share their columns and body with the frames that were sent.
- An empty column, other than `lengths`, means all zeros. Records of one origin straight from a
  source thus need only two columns.
- `from_wire` validates everything, and raises `MalformedFrame` for a column or body of the wrong
  size.
- Columns are little-endian on every host. A big-endian host swaps them when it reads.

The engine, the simulator and every transport use this codec.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from itertools import accumulate

from google.protobuf.message import DecodeError

from conveyor_sdk.carrier.columns import (
    Column,
    highest_u32,
    new_varint,
    read_u32,
    read_u64,
    sum_u32,
    varint,
    write_u32,
    write_u64,
)
from conveyor_sdk.carrier.errors import MalformedFrame
from conveyor_sdk.carrier.lineage import Origin, column_lineages, lineage
from conveyor_sdk.wire import frame_pb2

__all__ = [
    "FRAME_BYTES_MAX",
    "FRAME_BYTES_TARGET",
    "FRAME_RECORDS_MAX",
    "RECORD_BYTES_MAX",
    "Column",
    "Frame",
    "check_frame",
    "from_records",
    "lane_message",
    "merge_frames",
    "read_u32",
    "read_u64",
    "varint",
    "write_u32",
    "write_u64",
]

FRAME_RECORDS_MAX = 500
"""The number of records at which a frame is full."""
FRAME_BYTES_TARGET = 256 * 1024
"""The body size at which a frame is full."""
FRAME_BYTES_MAX = 4 * 1024 * 1024 - 64 * 1024
"""The maximum body size of a frame with more than one record."""
RECORD_BYTES_MAX = 4 * 1024 * 1024 - 64 * 1024
"""The maximum serialized size of a record."""

_SEQUENCE_TAG, _COUNT_TAG = bytes([2 << 3]), bytes([4 << 3])
_LENGTHS_TAG, _ORIGIN_INDEXES_TAG = bytes([5 << 3 | 2]), bytes([6 << 3 | 2])
_OFFSETS_TAG, _PATHS_TAG, _KEY_HASHES_TAG = (bytes([number << 3 | 2]) for number in (7, 8, 9))
_TRACEPARENT_TAG = bytes([12 << 3 | 2])
_ROWS_TAG = bytes([13 << 3 | 2])
_BODY_TAG = bytes([15 << 3 | 2])
_DATA_TAG = bytes([3 << 3 | 2])


@dataclass(slots=True)
class Frame:
    """Records with their index. Build one with `from_records`, `derive` or `from_wire`.

    Attributes:
        count: The number of records.
        lengths_column: u32. The size of each record in `body`, including its tag and length prefix.
        origin_indexes_column: u32. Each record's index in `origins`. Empty means all 0.
        offsets_column: u64. The source's stable offset, or else the sidecar's ordinal. Empty means
            all 0.
        paths_column: u64. Each record's path; see `lineage.py`. Empty means all 0.
        key_hashes_column: u64. The hash of each key on a keyed edge, and empty elsewhere.
        origins: The distinct origins of the records.
        body: The run of `records` fields.
        lane: The lane's number on the stream, or 0 if the frame is not on a lane.
        sequence: The frame's number on its lane, consecutive from 1, or 0 if it is not on a lane.
        producer_term: The assignment term of the producing instance.
        attempt: The delivery attempt of these records at the consuming stage, starting at 1.
        traceparent: The W3C trace context, or an empty string.
        rows_column: u32. Each table's number of rows, and 0 for other records. Empty if and only if
            there are no tables.
    """

    count: int
    lengths_column: bytes
    origin_indexes_column: bytes
    offsets_column: bytes
    paths_column: bytes
    key_hashes_column: bytes
    origins: tuple[Origin, ...]
    body: bytes
    lane: int = 0
    sequence: int = 0
    producer_term: int = 0
    attempt: int = 1
    traceparent: str = ""
    rows_column: bytes = b""

    @property
    def lengths(self) -> Column:
        """The size of each record in the body."""
        return read_u32(self.lengths_column)

    @property
    def origin_indexes(self) -> Column:
        """Each record's index in `origins`."""
        return read_u32(self.origin_indexes_column or bytes(4 * self.count))

    @property
    def offsets(self) -> Column:
        """Each record's offset at the source."""
        return read_u64(self.offsets_column or bytes(8 * self.count))

    @property
    def paths(self) -> Column:
        """Each record's path from the source."""
        return read_u64(self.paths_column or bytes(8 * self.count))

    @property
    def key_hashes(self) -> Column | None:
        """The hash of each record's key, or None if the frame has no key hashes."""
        return read_u64(self.key_hashes_column) if self.key_hashes_column else None

    @property
    def table_rows(self) -> Column:
        """Each record's number of rows if it is a table, otherwise 0."""
        return read_u32(self.rows_column or bytes(4 * self.count))

    @property
    def rows(self) -> int:
        """The number of rows. A record that is not a table is one row."""
        if not self.rows_column:
            return self.count
        return sum([rows or 1 for rows in read_u32(self.rows_column)])

    def rows_at(self, indices: Collection[int]) -> int:
        """Return the number of rows in the records at `indices`."""
        if not self.rows_column:
            return len(indices)
        rows = read_u32(self.rows_column)
        return sum([rows[index] or 1 for index in indices])

    @property
    def size(self) -> int:
        """The total size of the body and the columns, in bytes."""
        return (
            len(self.body)
            + len(self.lengths_column)
            + len(self.origin_indexes_column)
            + len(self.offsets_column)
            + len(self.paths_column)
            + len(self.key_hashes_column)
            + len(self.rows_column)
        )

    def starts(self) -> list[int]:
        """Return the start of each record in the body, followed by the body's length."""
        return list(accumulate(self.lengths, initial=0))

    def lineage(self) -> bytes:
        """Return the concatenated 16-byte IDs of the records."""
        if self.count == 1 and not self.origin_indexes_column:
            offset = int.from_bytes(self.offsets_column, "little")
            return lineage(self.origins[0], offset, int.from_bytes(self.paths_column, "little"))
        return column_lineages(
            self.origins,
            self.origin_indexes_column,
            self.offsets_column or bytes(8 * self.count),
            self.paths_column,
        )

    def on_lane(self, lane: int, sequence: int, producer_term: int) -> Frame:
        """Return the same records as frame `sequence` of `lane`."""
        return Frame(  # `replace` takes three times as long, and this runs for every frame.
            self.count,
            self.lengths_column,
            self.origin_indexes_column,
            self.offsets_column,
            self.paths_column,
            self.key_hashes_column,
            self.origins,
            self.body,
            lane,
            sequence,
            producer_term,
            self.attempt,
            self.traceparent,
            self.rows_column,
        )

    def with_key_hashes(self, hashes: Iterable[int]) -> Frame:
        """Return the same records with the hashes of their keys, one per record."""
        return replace(self, key_hashes_column=write_u64(hashes))

    def select(self, indices: Sequence[int]) -> Frame:
        """Return a frame with the same header and the records at the ascending `indices`."""
        count = len(indices)
        if count == self.count:
            return self
        if count and indices[-1] - indices[0] == count - 1:
            return self._part(indices[0], indices[-1] + 1)
        starts = self.starts()
        body = self.body
        lengths = self.lengths
        return replace(
            self,
            count=count,
            lengths_column=write_u32([lengths[i] for i in indices]),
            origin_indexes_column=pick("I", self.origin_indexes_column, indices),
            offsets_column=pick("Q", self.offsets_column, indices),
            paths_column=pick("Q", self.paths_column, indices),
            key_hashes_column=pick("Q", self.key_hashes_column, indices),
            body=b"".join([body[starts[i] : starts[i + 1]] for i in indices]),
            rows_column=self.rows_column and if_tables(pick("I", self.rows_column, indices)),
        )

    def _part(self, first: int, end: int) -> Frame:
        lengths = self.lengths
        start = sum(lengths[:first])
        stop = start + sum(lengths[first:end])
        return replace(
            self,
            count=end - first,
            lengths_column=self.lengths_column[4 * first : 4 * end],
            origin_indexes_column=self.origin_indexes_column[4 * first : 4 * end],
            offsets_column=self.offsets_column[8 * first : 8 * end],
            paths_column=self.paths_column[8 * first : 8 * end],
            key_hashes_column=self.key_hashes_column[8 * first : 8 * end],
            body=self.body[start:stop],
            rows_column=self.rows_column and if_tables(self.rows_column[4 * first : 4 * end]),
        )

    def split(self, records_max: int, bytes_max: int) -> list[Frame]:
        """Split the frame into parts within both limits. An oversized record gets its own part."""
        if self.count <= records_max and len(self.body) <= bytes_max:
            return [self]
        parts: list[Frame] = []
        first = 0
        size = 0
        for index, length in enumerate(self.lengths):
            if index > first and (index - first >= records_max or size + length > bytes_max):
                parts.append(self._part(first, index))
                first, size = index, 0
            size += length
        parts.append(self._part(first, self.count))
        return parts

    def to_wire(self) -> bytes:
        """Return the serialized `Data` message."""
        return b"".join(self.wire_parts())

    def wire_parts(self) -> tuple[bytes, bytes]:
        """Return the serialized `Data` message in two parts, the second of which is the body."""
        parts = [
            _unchanging(self.lane, self.producer_term, self.attempt, self.origins),
            _SEQUENCE_TAG,
            new_varint(self.sequence),
            _COUNT_TAG,
            varint(self.count),
        ]
        for tag, value in (
            (_LENGTHS_TAG, self.lengths_column),
            (_ORIGIN_INDEXES_TAG, self.origin_indexes_column),
            (_OFFSETS_TAG, self.offsets_column),
            (_PATHS_TAG, self.paths_column),
            (_KEY_HASHES_TAG, self.key_hashes_column),
            (_TRACEPARENT_TAG, self.traceparent.encode()),
        ):
            if value:
                parts += (tag, varint(len(value)), value)
        if self.rows_column:
            parts += (_ROWS_TAG, varint(len(self.rows_column)), self.rows_column)
        parts += (_BODY_TAG, varint(len(self.body)))
        return b"".join(parts), self.body

    @staticmethod
    def from_wire(data: bytes | frame_pb2.Data, body: bytes | None = None) -> Frame:
        """Build a frame from a serialized or parsed `Data` message.

        Args:
            data: The message.
            body: The message's body, if it was extracted separately.

        Raises:
            MalformedFrame: The message is not a valid frame.
        """
        if isinstance(data, bytes):
            try:
                data = frame_pb2.Data.FromString(data)
            except DecodeError as error:
                raise MalformedFrame("the bytes cannot be parsed as a Data message") from error
        frame = Frame(
            count=data.count,
            lengths_column=data.lengths,
            origin_indexes_column=data.origin_indexes,
            offsets_column=data.offsets,
            paths_column=data.paths,
            key_hashes_column=data.key_hashes,
            origins=tuple(map(Origin.decode, data.origins)),
            body=data.body if body is None else body,
            lane=data.lane,
            sequence=data.sequence,
            producer_term=data.producer_term,
            attempt=data.attempt or 1,
            traceparent=data.traceparent,
            rows_column=data.rows,
        )
        check_frame(frame)
        return frame


@lru_cache(maxsize=1024)
def _unchanging(lane: int, producer_term: int, attempt: int, origins: tuple[Origin, ...]) -> bytes:
    """Serialize the fields of a `Data` message that rarely change between frames."""
    return frame_pb2.Data(
        lane=lane,
        producer_term=producer_term,
        attempt=attempt,
        origins=[origin.encode() for origin in origins],
    ).SerializeToString()


def check_frame(frame: Frame) -> None:
    """Check that a frame's columns and body are consistent.

    Raises:
        MalformedFrame: They are not. The message names the column and the differing sizes.
    """
    count = frame.count
    for name, column, width in (
        ("origin_indexes", frame.origin_indexes_column, 4),
        ("offsets", frame.offsets_column, 8),
        ("paths", frame.paths_column, 8),
        ("key_hashes", frame.key_hashes_column, 8),
    ):
        if column and len(column) != count * width:
            raise MalformedFrame(
                f"column {name} has {len(column)} bytes; {count} records need {count * width}"
            )
    if len(frame.lengths_column) != count * 4:
        raise MalformedFrame(
            f"column lengths has {len(frame.lengths_column)} bytes; "
            f"{count} records need {count * 4}"
        )
    if frame.rows_column and len(frame.rows_column) != count * 4:
        raise MalformedFrame(
            f"column rows has {len(frame.rows_column)} bytes; {count} records need {count * 4}"
        )
    total = sum_u32(frame.lengths_column)
    if total != len(frame.body):
        raise MalformedFrame(f"the lengths add up to {total}, the body has {len(frame.body)} bytes")
    if count:
        highest = highest_u32(frame.origin_indexes_column)
        if highest >= len(frame.origins):
            raise MalformedFrame(
                f"a record names origin {highest}; the frame has {len(frame.origins)} origins"
            )


def from_records(
    body: bytes,
    lengths: bytes,
    origin: Origin,
    offsets: Iterable[int],
    *,
    attempt: int = 1,
    traceparent: str = "",
) -> Frame:
    """Build a frame of source records, which share one origin and have path 0.

    Args:
        body: A run of `records` fields, as extracted by `requests.py`.
        lengths: The u32 column of their sizes.
        origin: The origin of the records.
        offsets: Each record's offset.
        attempt: See `Frame`.
        traceparent: See `Frame`.

    Raises:
        MalformedFrame: The arguments are inconsistent.
    """
    frame = Frame(
        count=len(lengths) // 4,
        lengths_column=lengths,
        origin_indexes_column=b"",
        offsets_column=write_u64(offsets),
        paths_column=b"",
        key_hashes_column=b"",
        origins=(origin,),
        body=body,
        attempt=attempt,
        traceparent=traceparent,
    )
    check_frame(frame)
    return frame


def merge_frames(frames: Sequence[Frame]) -> Frame:
    """Concatenate frames into one that is not on a lane.

    The result has the highest attempt and the first trace context. Key hashes are kept if every
    frame has them.

    Raises:
        ValueError: There are no frames.
    """
    if not frames:
        raise ValueError("nothing to merge: at least one frame is needed")
    first = frames[0]
    if len(frames) == 1:
        return replace(first, lane=0, sequence=0, producer_term=0)
    origins: dict[Origin, int] = {}
    indexes: list[bytes] = []
    for frame in frames:
        renumbered = [origins.setdefault(origin, len(origins)) for origin in frame.origins]
        if not frame.origin_indexes_column:
            indexes.append(write_u32([renumbered[0] if renumbered else 0]) * frame.count)
        elif renumbered == list(range(len(renumbered))):
            indexes.append(frame.origin_indexes_column)
        else:
            indexes.append(write_u32([renumbered[i] for i in frame.origin_indexes]))
    paths = any(frame.paths_column for frame in frames)
    keyed = all(frame.key_hashes_column or not frame.count for frame in frames)
    tables = any([frame.rows_column for frame in frames])  # noqa: C419 - A list is faster.
    return Frame(
        count=sum([frame.count for frame in frames]),
        lengths_column=b"".join([frame.lengths_column for frame in frames]),
        origin_indexes_column=b"".join(indexes) if len(origins) > 1 else b"",
        offsets_column=b"".join([f.offsets_column or bytes(8 * f.count) for f in frames]),
        paths_column=(
            b"".join([f.paths_column or bytes(8 * f.count) for f in frames]) if paths else b""
        ),
        key_hashes_column=b"".join([f.key_hashes_column for f in frames]) if keyed else b"",
        origins=tuple(origins),
        body=b"".join([frame.body for frame in frames]),
        attempt=max([frame.attempt for frame in frames]),
        traceparent=first.traceparent,
        rows_column=(
            b"".join([f.rows_column or bytes(4 * f.count) for f in frames]) if tables else b""
        ),
    )


def lane_message(control: frame_pb2.LaneMessage | None, frames: Iterable[Frame]) -> list[bytes]:
    """Serialize a `LaneMessage` with the fields of `control` and one `data` per frame.

    The result is a list of parts to join, so that the bodies are copied at most once.
    """
    parts = [] if control is None else [control.SerializeToString()]
    for frame in frames:
        head, body = frame.wire_parts()
        parts += (_DATA_TAG, varint(len(head) + len(body)), head, body)
    return parts


def if_tables(rows: bytes) -> bytes:
    """Return a column of row counts, or an empty one if no record is a table."""
    return rows if any(rows) else b""


def pick(code: str, column: bytes, indices: Sequence[int]) -> bytes:
    """Return the entries of a column at `indices`."""
    if not column or indices == range(len(column) // (4 if code == "I" else 8)):
        return column
    values = read_u32(column) if code == "I" else read_u64(column)
    picked = [values[i] for i in indices]
    return write_u32(picked) if code == "I" else write_u64(picked)
