r"""Runs: the files in which incremental checkpoints store a stage's state.

The first run holds the whole state, and each later run holds the changes up to the next checkpoint.
A checkpoint therefore adds one run and refers to those of its predecessors. The newest runs are
merged when they grow as large as the run before them, which keeps the number of runs small without
rewriting much data.

A run is a gzip-compressed file of JSON lines, stored in parts next to the checkpoints:

```text
["windows 1h", "\"tea\"", 1767225600000000, 1767229200000000, "17"]    an entry
["values", "\"x\"", 0]                                                 a tombstone
```
"""

from __future__ import annotations

import asyncio
import gzip
import hashlib
import secrets
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

from pydantic import Field

from conveyor_control.errors import UnreadableObject
from conveyor_control.store.base import ControlStore
from conveyor_operations.checkpoints.file import CheckpointError, SavedPart
from conveyor_sdk.values import json_text
from conveyor_sdk.wire.state_pb2 import StateEntry

PART_BYTES = 4 * 1024 * 1024
PARTS_AT_ONCE = 4
LINES_AT_ONCE = 5_000
SMALL_PART_OF_ALL = 4
"""Changes are merged into the first run when they reach its size divided by this number."""
_READ_BYTES = 256 * 1024
_COMPRESSION = 1
"""The fastest level, because state may be read while the pipeline is paused."""

Line = Sequence[Any]


class Run(SavedPart):
    """A reference to a stored run."""

    name: str = Field(pattern=r"^[0-9a-f]{1,64}$")
    """Used in file names. The pattern keeps a crafted checkpoint from escaping its directory."""
    entries: int
    size: int
    """The stored size in bytes."""
    parts: Sequence[str]
    """The SHA-256 digest of each part."""


class RunFile(AbstractContextManager["RunFile"]):
    """A context manager that writes a run to a local file.

    Attributes:
        path: The file.
        entries: The number of lines written.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.entries = 0
        self._file = gzip.open(path, "wb", compresslevel=_COMPRESSION)  # noqa: SIM115

    @property
    def size(self) -> int:
        """The size in bytes, which is valid once the file is closed."""
        return self.path.stat().st_size

    def add(self, entries: Iterable[StateEntry]) -> None:
        """Write the entries that a service returned."""
        self.write(
            [
                (one.name, one.key, one.start)
                if one.gone
                else (one.name, one.key, one.start, one.until, one.value)
                for one in entries
            ]
        )

    def write(self, lines: Sequence[Line]) -> None:
        """Write lines that are already in the run format."""
        self.entries += len(lines)
        self._file.write(b"\n".join([*map(json_text.dumps, lines), b""]))

    def __exit__(self, *_: object) -> None:
        """Close the file."""
        self._file.close()


class StoredRuns(NamedTuple):
    """The runs of one pipeline's checkpoints, in a directory or bucket."""

    store: ControlStore
    prefix: str

    async def save(self, file: RunFile) -> Run:
        """Upload a run.

        Raises:
            StoreError: The upload failed, or its outcome is unknown.
        """
        name = secrets.token_hex(12)
        digests: list[str] = []
        with file.path.open("rb") as written:
            while parts := [one for _ in range(PARTS_AT_ONCE) if (one := written.read(PART_BYTES))]:
                first = len(digests)
                await asyncio.gather(
                    *[
                        self.store.create(self._key(name, first + place), part)
                        for place, part in enumerate(parts)
                    ]
                )
                digests += [hashlib.sha256(part).hexdigest() for part in parts]
        return Run(name=name, entries=file.entries, size=file.size, parts=digests)

    async def fetch(self, run: Run, path: Path) -> None:
        """Download a run to a file.

        Raises:
            UnreadableObject: A part is missing or corrupt.
            StoreError: The store does not respond.
        """
        with path.open("wb") as file:
            for first in range(0, len(run.parts), PARTS_AT_ONCE):
                digests = run.parts[first : first + PARTS_AT_ONCE]
                keys = [self._key(run.name, first + place) for place in range(len(digests))]
                parts = await asyncio.gather(*map(self.store.read, keys))
                for key, part, digest in zip(keys, parts, digests, strict=True):
                    if part is None or hashlib.sha256(part).hexdigest() != digest:
                        fault = "missing" if part is None else "damaged"
                        raise UnreadableObject(f"{key} is {fault}; use another checkpoint")
                    file.write(part)

    async def parts(self) -> dict[str, list[str]]:
        """Return the keys of all stored parts, by run name."""
        found: dict[str, list[str]] = {}
        for key in await self.store.list(f"{self.prefix}segments/"):
            found.setdefault(key.rpartition("/")[2].partition("-")[0], []).append(key)
        return found

    def _key(self, name: str, place: int) -> str:
        return f"{self.prefix}segments/{name}-{place:06}"


def merged(files: Sequence[Path], *, is_whole: bool = True) -> Iterator[Line]:
    """Merge runs, and yield the latest version of each entry.

    Args:
        files: The runs, oldest first.
        is_whole: Whether the first run holds a whole state. If not, tombstones are kept.

    Raises:
        CheckpointError: A file contains an invalid line.
    """
    seen: set[bytes] = set()
    for number in reversed(range(len(files))):
        for line in _lines(files[number]):
            if not isinstance(line, list) or len(line) not in (3, 5):
                raise CheckpointError(f"a run has an invalid entry: {line!r:.80}")
            if len(files) > 1:
                place = json_text.dumps(line[:3])
                if place in seen:
                    continue
                if number:
                    seen.add(place)
            if len(line) == 5 or not is_whole:
                yield line


def _lines(path: Path) -> Iterator[object]:
    """Yield the parsed lines of a run. Parsing many lines as one array is much faster."""
    with gzip.open(path) as file:
        while text := file.read(_READ_BYTES) + file.readline():
            try:
                found = json_text.loads(b"[%b]" % text.rstrip(b"\n").replace(b"\n", b","))
            except ValueError as error:
                raise CheckpointError(f"a run has an invalid entry: {error}") from error
            assert isinstance(found, list)
            yield from found


def merge(files: Sequence[Path], path: Path, *, is_whole: bool) -> RunFile:
    """Merge several runs into a new run file."""
    left = merged(files, is_whole=is_whole)
    with RunFile(path) as written:
        while lines := [*islice(left, LINES_AT_ONCE)]:
            written.write(lines)
    return written


def runs_to_merge(sizes: Sequence[int]) -> int:
    """Return how many of the newest runs to merge, given all sizes. 1 means no merge."""
    count, size = 1, sizes[-1]
    while count < len(sizes):
        before = sizes[-count - 1]
        if size * (SMALL_PART_OF_ALL if count + 1 == len(sizes) else 1) < before:
            break
        count, size = count + 1, size + before
    return count
