"""Find and open checkpoints in single files, directories and buckets.

A local checkpoint is named by its path. In a directory or bucket, checkpoints share unchanged data
(see `shared`). A checkpoint in a bucket is named by the bucket's URL and its key, as in
`s3://backups/prod#default/shop/20261221T160000Z.checkpoint`, so a name can be copied from a bucket
listing. The first release with checkpoints stored self-contained files in buckets, and named them
by number.
"""

from __future__ import annotations

import asyncio
import gzip
import json
import tempfile
import zlib
from collections.abc import AsyncIterator, Awaitable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from conveyor_control.backups.archive import Archive
from conveyor_control.errors import StoreError, UnreadableObject
from conveyor_control.store.base import ControlStore, check_object
from conveyor_control.store.urls import open_store
from conveyor_operations.checkpoints.file import SUFFIX, Checkpoint, CheckpointError
from conveyor_operations.checkpoints.shared import (
    FORMAT,
    READ_AT_ONCE,
    CheckpointStore,
    SharedCheckpoint,
    header_of,
)
from conveyor_operations.errors import (
    MissingError,
    RejectedError,
    UnavailableError,
)

T = TypeVar("T")
AnyCheckpoint = Checkpoint | SharedCheckpoint
CALL_S = 60.0
"""The timeout for one storage request, which transfers at most one 4 MiB part."""
_VERSIONS = "/versions/"
_LIST_HINT = "run `conveyor checkpoint ls` to list the checkpoints"


class StoredCheckpoint(NamedTuple):
    """A checkpoint in a listing."""

    name: str
    """The path or URL to pass to `restore`."""
    pipeline: str
    """The pipeline as `NAMESPACE/NAME`, or an empty string if the checkpoint is corrupt."""
    taken_ms: int
    new_bytes: int
    """The bytes written for this checkpoint."""
    size: int
    """The size in bytes, including data shared with other checkpoints."""


def is_bucket(place: str) -> bool:
    """Return whether a location is a URL rather than a path."""
    return "://" in place


def checkpoint_store(place: str, pipeline: str) -> CheckpointStore:
    """Return the part of a directory or bucket that holds one pipeline's checkpoints.

    Raises:
        RejectedError: The URL is invalid.
    """
    prefix = f"{pipeline}/"
    name = f"{place}#{prefix}" if is_bucket(place) else f"{Path(place)}/{prefix}"
    return CheckpointStore(_store(place), prefix, name)


def listed(place: str) -> Sequence[StoredCheckpoint]:
    """Return the checkpoints in a directory or bucket, newest first.

    Raises:
        OperationError: The directory does not exist, or the bucket cannot be read.
    """
    if not (is_bucket(place) or Path(place).is_dir()):
        raise MissingError(f"directory {place} does not exist")
    found = told(_in_bucket(place)) if is_bucket(place) else list(_in_directory(Path(place)))
    return sorted(found, key=lambda one: one.taken_ms, reverse=True)


@contextmanager
def read(name: str, *, states: bool = False) -> Iterator[AnyCheckpoint]:
    """Open a checkpoint in any location.

    Args:
        name: The checkpoint's path or URL.
        states: Download the state of all stages immediately.

    Raises:
        OperationError: The checkpoint does not exist, or is corrupt.
    """
    with _workspace() as directory:
        yield told(_load(name, directory, states=states))


@asynccontextmanager
async def open_checkpoint(name: str) -> AsyncIterator[AnyCheckpoint]:
    """Like `read`, for callers that run in an event loop."""
    with _workspace() as directory:
        with store_failures():
            found = await _load(name, directory, states=False)
        yield found


@contextmanager
def _workspace() -> Iterator[Path]:
    """Provide a directory for downloads, and report a corrupt checkpoint as `RejectedError`."""
    with tempfile.TemporaryDirectory() as directory:
        try:
            yield Path(directory)
        except CheckpointError as error:
            raise RejectedError(str(error)) from error


async def _load(name: str, directory: Path, *, states: bool) -> AnyCheckpoint:
    if is_bucket(name):
        found = await _fetched(name, directory)
    elif await asyncio.to_thread(Path(name).is_file):
        found = await asyncio.to_thread(_opened, Path(name), directory)
    else:
        raise MissingError(f"file {name} does not exist", _LIST_HINT)
    if states:
        await found.fetch(found.stages)
    return found


def told(work: Awaitable[T]) -> T:
    """Run `work` in a new event loop, and convert storage errors into `OperationError`."""

    async def awaited() -> T:
        with store_failures():
            return await work

    return asyncio.run(awaited())


@contextmanager
def store_failures() -> Iterator[None]:
    """Convert the errors of a directory or bucket into `OperationError`."""
    try:
        yield
    except UnreadableObject as error:
        raise MissingError(str(error), _LIST_HINT) from error
    except StoreError as error:
        move = "fix the problem, or choose another location"
        raise UnavailableError(str(error), move) from error


def _store(place: str) -> ControlStore:
    try:
        return open_store(place, timeout=CALL_S)
    except ValueError as error:
        raise RejectedError(str(error)) from error


def _opened(path: Path, directory: Path) -> AnyCheckpoint:
    """Open a local checkpoint. An incremental one copies its state into `directory` on demand."""
    if not _is_shared(path):
        return Checkpoint(path)
    found = SharedCheckpoint(f"{path}", header_of(f"{path}", path.read_bytes()))
    return found.fetched_from(CheckpointStore(_store(f"{path.parent}"), "", "").runs, directory)


def _is_shared(path: Path) -> bool:
    """Return whether the file is the header of an incremental checkpoint."""
    try:
        with gzip.open(path) as file:
            header = json.loads(file.readline())
    except (EOFError, ValueError, gzip.BadGzipFile, zlib.error):
        return False
    return isinstance(header, dict) and header.get("conveyor_checkpoint") == FORMAT


async def _fetched(name: str, directory: Path) -> AnyCheckpoint:
    url, _, place = name.partition("#")
    pipeline, _, moment = place.rpartition("/")
    if not moment:
        raise UnreadableObject(f"{name} is a location of checkpoints, not a checkpoint")
    try:
        check_object(f"{pipeline}/{moment}", b"")
    except ValueError as error:
        raise UnreadableObject(f"{name!r:.200} is not a valid checkpoint name: {error}") from None
    if pipeline and moment.isdecimal():
        return await _numbered(name, Archive(_store(url), pipeline), moment, directory)
    shelf = checkpoint_store(url, pipeline)
    return (await shelf.read(moment)).fetched_from(shelf.runs, directory)


async def _numbered(name: str, archive: Archive, number: str, directory: Path) -> Checkpoint:
    copy = directory / f"copy{SUFFIX}"
    for one in await archive.versions():
        if f"{one.number}" == number:
            await archive.fetch(one, copy)
            return Checkpoint(copy)
    raise UnreadableObject(f"checkpoint {name} does not exist")


def _in_directory(directory: Path) -> Iterator[StoredCheckpoint]:
    for path in directory.rglob(f"*{SUFFIX}"):
        try:
            size = path.stat().st_size
            yield _kept(f"{path}", _opened(path, path.parent))
        except FileNotFoundError:  # It was pruned during the listing.
            continue
        except CheckpointError:
            yield StoredCheckpoint(f"{path}", "", 0, size, size)


async def _in_bucket(url: str) -> list[StoredCheckpoint]:
    store = _store(url)
    keys = await store.list("")
    found: list[StoredCheckpoint] = []
    names = [key for key in keys if key.endswith(SUFFIX)]
    for first in range(0, len(names), READ_AT_ONCE):
        some = names[first : first + READ_AT_ONCE]
        for name, body in zip(some, await asyncio.gather(*map(store.read, some)), strict=True):
            if body is not None:
                found.append(_in_object(f"{url}#{name}", body))
    for pipeline in {key.partition(_VERSIONS)[0] for key in keys if _VERSIONS in key}:
        for one in await Archive(store, pipeline).versions():
            facts: Any = one.facts
            name = f"{url}#{pipeline}/{one.number}"
            found.append(StoredCheckpoint(name, pipeline, facts["taken_ms"], one.size, one.size))
    return found


def _in_object(name: str, body: bytes) -> StoredCheckpoint:
    try:
        return _kept(name, SharedCheckpoint(name, header_of(name, body)))
    except CheckpointError:
        return StoredCheckpoint(name, "", 0, len(body), len(body))


def _kept(name: str, found: AnyCheckpoint) -> StoredCheckpoint:
    header = found.header
    return StoredCheckpoint(name, header.pipeline, header.taken_ms, found.new_bytes, found.size)
