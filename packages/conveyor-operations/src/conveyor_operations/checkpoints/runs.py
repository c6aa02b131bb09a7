r"""What a stage remembers, in a checkpoint that shares with others: runs of entries.

The first run has the whole state, and each further one what has changed until the next checkpoint.
So a checkpoint adds one run, and names those of the checkpoints before it. Runs that have grown
together become one, the later ones first, so there are few of them and little is written twice.

A run is a file of JSON lines, compressed by gzip, which lies beside the checkpoints in parts:

    ["windows 1h", "\"tea\"", 1767225600000000, 1767229200000000, "17"]    an entry
    ["values", "\"x\"", 0]                                                 one that is there no more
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
"""Changes are kept apart from the whole state while they are less than this part of it."""
_READ_BYTES = 256 * 1024
_COMPRESSION = 1
"""The quickest: state is read while its pipeline rests."""

Line = Sequence[Any]


class Run(SavedPart):
    """Where a run is."""

    name: str = Field(pattern=r"^[0-9a-f]{1,64}$")
    """Files are named by it, so it leads nowhere, whoever has written the checkpoint."""
    entries: int
    size: int
    """In bytes, as it is stored."""
    parts: Sequence[str]
    """The SHA-256 of each."""


class RunFile(AbstractContextManager["RunFile"]):
    """Writes a run into a file; a context manager.

    Attributes:
        path: Of the file.
        entries: How many lines it has.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.entries = 0
        self._file = gzip.open(path, "wb", compresslevel=_COMPRESSION)  # noqa: SIM115

    @property
    def size(self) -> int:
        """In bytes, when it is finished."""
        return self.path.stat().st_size

    def add(self, entries: Iterable[StateEntry]) -> None:
        """Write what a service has told."""
        self.write(
            [
                (one.name, one.key, one.start)
                if one.gone
                else (one.name, one.key, one.start, one.until, one.value)
                for one in entries
            ]
        )

    def write(self, lines: Sequence[Line]) -> None:
        """Write lines as they are."""
        self.entries += len(lines)
        self._file.write(b"\n".join([*map(json_text.dumps, lines), b""]))

    def __exit__(self, *_: object) -> None:
        """Finish the file."""
        self._file.close()


class StoredRuns(NamedTuple):
    """The runs of one pipeline's checkpoints, in a folder or a bucket."""

    store: ControlStore
    prefix: str

    async def save(self, file: RunFile) -> Run:
        """Copy a run there.

        Raises:
            StoreError: It is not there, or nobody knows.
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
        """Copy a run into a file.

        Raises:
            UnreadableObject: A part is missing or damaged.
            StoreError: The store does not answer.
        """
        with path.open("wb") as file:
            for first in range(0, len(run.parts), PARTS_AT_ONCE):
                digests = run.parts[first : first + PARTS_AT_ONCE]
                keys = [self._key(run.name, first + place) for place in range(len(digests))]
                parts = await asyncio.gather(*map(self.store.read, keys))
                for key, part, digest in zip(keys, parts, digests, strict=True):
                    if part is None or hashlib.sha256(part).hexdigest() != digest:
                        fault = "missing" if part is None else "damaged"
                        raise UnreadableObject(f"{key} is {fault}; take another checkpoint")
                    file.write(part)

    async def parts(self) -> dict[str, list[str]]:
        """Return the keys of all parts, by the name of their run."""
        found: dict[str, list[str]] = {}
        for key in await self.store.list(f"{self.prefix}segments/"):
            found.setdefault(key.rpartition("/")[2].partition("-")[0], []).append(key)
        return found

    def _key(self, name: str, place: int) -> str:
        return f"{self.prefix}segments/{name}-{place:06}"


def merged(files: Sequence[Path], *, is_whole: bool = True) -> Iterator[Line]:
    """Yield the lines that several runs come to, each entry once, as the last of them has it.

    Args:
        files: Of the runs, in order.
        is_whole: The first has a whole state; else what has gone stays noted.

    Raises:
        CheckpointError: A file has lines that are none of a run.
    """
    seen: set[bytes] = set()
    for number in reversed(range(len(files))):
        for line in _lines(files[number]):
            if not isinstance(line, list) or len(line) not in (3, 5):
                raise CheckpointError(f"a run has a line that is no entry: {line!r:.80}")
            if len(files) > 1:
                place = json_text.dumps(line[:3])
                if place in seen:
                    continue
                if number:
                    seen.add(place)
            if len(line) == 5 or not is_whole:
                yield line


def _lines(path: Path) -> Iterator[object]:
    """Yield what the lines of a run say; many are read at once, in a fraction of the time."""
    with gzip.open(path) as file:
        while text := file.read(_READ_BYTES) + file.readline():
            try:
                found = json_text.loads(b"[%b]" % text.rstrip(b"\n").replace(b"\n", b","))
            except ValueError as error:
                raise CheckpointError(f"a run has a line that is no entry: {error}") from error
            assert isinstance(found, list)
            yield from found


def merge(files: Sequence[Path], path: Path, *, is_whole: bool) -> RunFile:
    """Write a run that several come to."""
    left = merged(files, is_whole=is_whole)
    with RunFile(path) as written:
        while lines := [*islice(left, LINES_AT_ONCE)]:
            written.write(lines)
    return written


def grown_together(sizes: Sequence[int]) -> int:
    """Return how many of the last runs should become one, by their sizes; 1: none."""
    count, size = 1, sizes[-1]
    while count < len(sizes):
        before = sizes[-count - 1]
        if size * (SMALL_PART_OF_ALL if count + 1 == len(sizes) else 1) < before:
            break
        count, size = count + 1, size + before
    return count
