"""Stores an operator's rows in the stage's state, as compressed Arrow chunks.

A chunk is one immutable state entry with a random ID. One more entry, the *index*, lists the chunks
with their time ranges and how many of their rows are already consumed. A call therefore reads only
the chunks that it needs, and consumes rows without rewriting them. Because chunks never change, a
process can cache them decoded, whatever is rolled back or restored.

Every call that changes anything rewrites the index, so the calls of several instances serialize.
"""

from __future__ import annotations

import json
import secrets
from base64 import b64decode, b64encode
from collections import OrderedDict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import numpy as np
import pyarrow as pa

from conveyor_sdk.state.backends.persistent_values import FOREVER
from conveyor_sdk.state.backends.state_table import Entry
from conveyor_sdk.state.entries import Entries
from conveyor_sdk.tables.operators.keys import Integers, integers

DUE = "$due"
"""The column by which stored rows are sorted and retrieved, in microseconds of Unix time."""
CHUNK_BYTES = 2 * 1024 * 1024
SMALL_BYTES = 128 * 1024
SMALL_CHUNKS_MAX = 16
CACHE_BYTES = 96 * 1024 * 1024
MERGED_BYTES_MIN = 8 * 1024 * 1024
"""A shelf below this size is not worth merging as a whole."""
STEP_ROWS = 250_000
"""The number of rows that are processed at a time, unless more have the same time."""
_INDEX = '"index"'
_COMPRESSED = pa.ipc.IpcWriteOptions(compression=pa.Codec("zstd", 1), use_threads=False)
_ONE_THREAD = pa.ipc.IpcReadOptions(use_threads=False)


def to_text(table: pa.Table) -> str:
    """Encode a table as a JSON string."""
    stream = pa.BufferOutputStream()
    with pa.ipc.new_stream(stream, table.schema, options=_COMPRESSED) as writer:
        writer.write_table(table.combine_chunks())
    return f'"{b64encode(stream.getvalue()).decode()}"'


def from_text(text: str) -> pa.Table:
    """Decode the result of `to_text`, with or without its quotes."""
    return pa.ipc.open_stream(b64decode(text), options=_ONE_THREAD).read_all()


def due(table: pa.Table) -> Integers:
    """Return the `DUE` column of stored rows."""
    return integers(table[DUE])


@dataclass(slots=True)
class Chunk:
    """A chunk's item in the index. All fields but `skip` describe the unconsumed rows."""

    id: str
    first: int
    last: int
    skip: int
    rows: int
    row_bytes: int

    @property
    def size(self) -> int:
        """The approximate number of bytes, decoded."""
        return self.rows * self.row_bytes


class ChunkCache:
    """The most recently used chunks of one service, decoded."""

    def __init__(self) -> None:
        self._tables: OrderedDict[str, tuple[pa.Table, int]] = OrderedDict()
        self._bytes = 0

    def get(self, chunk_id: str) -> pa.Table | None:
        """Return a chunk's rows, or None if they are not cached."""
        if chunk_id not in self._tables:
            return None
        self._tables.move_to_end(chunk_id)
        return self._tables[chunk_id][0]

    def put(self, chunk_id: str, table: pa.Table) -> None:
        """Add a chunk, and evict others if the cache is full."""
        self._tables[chunk_id] = table, (size := table.nbytes)
        self._bytes += size
        while self._bytes > CACHE_BYTES:
            self.drop(next(iter(self._tables)))

    def drop(self, chunk_id: str) -> None:
        """Evict a chunk."""
        self._bytes -= self._tables.pop(chunk_id, (None, 0))[1]


class ChunkStore:
    """An operator's stored data, during one call.

    Attributes:
        facts: Small JSON values that are stored in the index.
    """

    def __init__(self, entries: Entries, cache: ChunkCache) -> None:
        self._entries, self._cache = entries, cache
        found = entries.at(_INDEX, 0)
        self._text = '{"facts":{},"chunks":{}}' if found is None else found.value
        index = json.loads(self._text)
        self.facts: dict[str, Any] = index["facts"]
        self._chunks = {name: [Chunk(*c) for c in some] for name, some in index["chunks"].items()}
        self._new: dict[str, pa.Table] = {}
        """Encoded only by `save`, because many chunks are consumed in the call that adds them."""

    @property
    def is_empty(self) -> bool:
        """Whether no rows are stored, either in chunks or in entries of the operator's own."""
        return not (any(self._chunks.values()) or self.facts.get("has entries"))

    def chunks(self, name: str) -> list[Chunk]:
        """Return the list of chunks with this name, which the caller may change."""
        return self._chunks.setdefault(name, [])

    def write(self, table: pa.Table, times: Integers) -> Iterator[Chunk]:
        """Store rows with the given times, and yield their chunks."""
        row_bytes = table.nbytes // max(len(table), 1) + 1
        step = max(CHUNK_BYTES // row_bytes, 1)
        for begin in range(0, len(table), step):
            some, chunk_id = times[begin : begin + step], secrets.token_hex(8)
            self._new[chunk_id] = table.slice(begin, step)
            yield Chunk(chunk_id, int(some.min()), int(some.max()), 0, len(some), row_bytes)

    def read(self, chunk: Chunk) -> pa.Table:
        """Return a chunk's unconsumed rows."""
        table = self._new.get(chunk.id) or self._cache.get(chunk.id)
        if table is None:
            entry = self._entries.at(f'"{chunk.id}"', 0)
            if entry is None:
                raise LookupError(f"chunk {chunk.id} is missing from the table conveyor_state")
            table = from_text(entry.value)
            self._cache.put(chunk.id, table)
        return table.slice(chunk.skip)

    def consume(self, chunk: Chunk, rows: int) -> None:
        """Remove a chunk's first rows, and delete the chunk if none remain."""
        chunk.skip, chunk.rows = chunk.skip + rows, chunk.rows - rows
        if not chunk.rows and self._new.pop(chunk.id, None) is None:
            self._entries.drop(Entry(f'"{chunk.id}"', 0, FOREVER, ""))
            self._cache.drop(chunk.id)

    def persist(self, chunk: Chunk) -> None:
        """Pass a chunk to the state, if it is new."""
        if chunk.id in self._new:
            table, chunk.skip = self.read(chunk), 0
            self._entries.put(Entry(f'"{chunk.id}"', 0, FOREVER, to_text(table)))
            self._cache.put(chunk.id, table)
            del self._new[chunk.id]

    def save(self) -> None:
        """Pass the new chunks and the index to the state."""
        index: dict[str, list[tuple[object, ...]]] = {}
        for name, some in self._chunks.items():
            for one in some:
                self.persist(one)
            index[name] = [(c.id, c.first, c.last, c.skip, c.rows, c.row_bytes) for c in some]
        self._new.clear()
        text = json.dumps({"facts": self.facts, "chunks": index}, separators=(",", ":"))
        if text != self._text:
            self._entries.put(Entry(_INDEX, 0, FOREVER, text))
            self._text = text


class Shelf:
    """A named set of stored rows, retrieved by their `DUE` column.

    Args:
        store: The operator's store.
        name: The shelf's name in the store.
        conform: Converts stored rows to the current schema, which may have been widened.
    """

    def __init__(
        self, store: ChunkStore, name: str, conform: Callable[[pa.Table], pa.Table]
    ) -> None:
        self._store, self._name, self._conform = store, name, conform
        self._chunks = store.chunks(name)

    @property
    def first(self) -> int:
        """The earliest time of a row, or `FOREVER` if there is none."""
        return min([chunk.first for chunk in self._chunks], default=FOREVER)

    def add(self, table: pa.Table) -> None:
        """Store rows."""
        times = due(table)
        if (times[1:] < times[:-1]).any():
            order = np.argsort(times, kind="stable")
            table, times = table.take(order), times[order]
        self._chunks += self._store.write(table, times)

    def between(self, low: int, high: int) -> Iterator[pa.Table]:
        """Yield the rows with a time from `low` to `high`, chunk by chunk."""
        for chunk in self._chunks:
            if chunk.first <= high and low <= chunk.last:
                table = self._store.read(chunk)
                begin, end = np.searchsorted(due(table), [low, high + 1])
                yield self._conform(table.slice(begin, end - begin))

    def cutoff(self, until: int, rows: int | None = None) -> int:
        """Return the earliest time by which `rows` rows are due, but at most `until`."""
        times, rows = np.empty(0, np.int64), rows or STEP_ROWS
        for chunk in sorted(self._chunks, key=lambda chunk: chunk.first):
            if chunk.first > until:
                break
            times = np.append(times, due(self._store.read(chunk))[:rows])
            if len(times) >= rows:
                times = np.partition(times, rows - 1)[:rows]
                until = min(until, int(times[-1]))
        return until

    def take(self, until: int) -> pa.Table:
        """Remove and return the rows up to a time. There must be at least one."""
        taken = pa.concat_tables(self.between(self.first, until))
        self.drop(until)
        return taken

    def drop(self, until: int, *, whole_chunks: bool = False) -> None:
        """Remove the rows up to a time. With `whole_chunks`, read no chunk, and leave some rows."""
        for chunk in self._chunks:
            if chunk.last <= until:
                self._store.consume(chunk, chunk.rows)
            elif chunk.first <= until and not whole_chunks:
                times = due(self._store.read(chunk))
                rows = int(np.searchsorted(times, until, "right"))
                chunk.first = int(times[rows])
                self._store.consume(chunk, rows)
        self._chunks[:] = [chunk for chunk in self._chunks if chunk.rows]

    def size(self, until: int) -> int:
        """Return the approximate number of bytes of the rows up to a time."""
        return sum([self._count(chunk, until) * chunk.row_bytes for chunk in self._chunks])

    def detach(self, until: int) -> list[Chunk]:
        """Remove the rows up to a time without loading them all. They stay stored for `attach`."""
        detached = [chunk for chunk in self._chunks if chunk.last <= until]
        self._chunks[:] = [chunk for chunk in self._chunks if chunk.last > until]
        if self.first <= until:
            table = self.take(until)
            detached += self._store.write(table, due(table))
        for chunk in detached:
            self._store.persist(chunk)
        return detached

    def attach(self, chunks: list[Chunk]) -> None:
        """Add the result of `detach`."""
        self._chunks += chunks

    def _count(self, chunk: Chunk, until: int) -> int:
        if chunk.first <= until < chunk.last:
            return int(np.searchsorted(due(self._store.read(chunk)), until, "right"))
        return chunk.rows if chunk.last <= until else 0

    def compact(self, merge: Callable[[pa.Table], pa.Table] | None = None) -> None:
        """Join small chunks if there are many.

        Args:
            merge: Reduces rows to fewer. It is also applied to the whole shelf whenever that has
                doubled, so the size follows the number of keys at a constant cost per row.
        """
        small = [chunk for chunk in self._chunks if chunk.size < SMALL_BYTES]
        if len(small) > SMALL_CHUNKS_MAX:
            table = pa.concat_tables([self._conform(self._store.read(chunk)) for chunk in small])
            for chunk in small:
                self._store.consume(chunk, chunk.rows)
            self._chunks[:] = [chunk for chunk in self._chunks if chunk.rows]
            self.add(merge(table) if merge else table)
        if merge is None:
            return
        fact, size = f"{self._name} bytes", self._size
        least = min(self._store.facts.get(fact, 0), size)
        if size > max(2 * least, MERGED_BYTES_MIN):
            merged = []
            while self._chunks:
                merged.append(merge(self.take(self.cutoff(FOREVER - 1))))
            for table in merged:
                self.add(table)
            least = self._size
        self._store.facts[fact] = least

    @property
    def _size(self) -> int:
        return sum([chunk.size for chunk in self._chunks])
