"""Where checkpoints are kept: each in a file of its own, or many in a folder or a bucket.

A file is named by its path. In a folder or a bucket, checkpoints share what has not changed
(`shared`). One in a bucket is named by the bucket's URL and its key there:
`s3://backups/prod#default/shop/20261221T160000Z.checkpoint`. So whoever lists them can take a name
from there. The first release with checkpoints kept whole ones there, with a number instead.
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
    SharedCheckpoint,
    Shelf,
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
"""So long a part may take, which has 4 MiB."""
_VERSIONS = "/versions/"
_MOVE = "`conveyor checkpoint ls` shows what there is"


class StoredCheckpoint(NamedTuple):
    """A checkpoint as it is listed."""

    name: str
    """By which it is restored."""
    pipeline: str
    """Empty: it is damaged."""
    taken_ms: int
    new_bytes: int
    """What was written for it."""
    size: int
    """With what it shares."""


def is_bucket(place: str) -> bool:
    """Whether a place is a URL; else it is a path."""
    return "://" in place


def shelf_of(place: str, pipeline: str) -> Shelf:
    """Return where a folder or a bucket has the checkpoints of a pipeline.

    Raises:
        OperationError: The URL names no bucket.
    """
    prefix = f"{pipeline}/"
    name = f"{place}#{prefix}" if is_bucket(place) else f"{Path(place)}/{prefix}"
    return Shelf(_store(place), prefix, name)


def listed(place: str) -> Sequence[StoredCheckpoint]:
    """Return the checkpoints in a folder or a bucket, the newest first.

    Raises:
        OperationError: There is no such folder, or the bucket cannot be read.
    """
    if not (is_bucket(place) or Path(place).is_dir()):
        raise MissingError(f"there is no folder {place}")
    found = told(_in_bucket(place)) if is_bucket(place) else list(_in_folder(Path(place)))
    return sorted(found, key=lambda one: one.taken_ms, reverse=True)


@contextmanager
def read(name: str, *, states: bool = False) -> Iterator[AnyCheckpoint]:
    """Open a checkpoint, wherever it is.

    Args:
        name: Of it.
        states: What transforms remember is fetched at once.

    Raises:
        OperationError: There is none, or it is not whole.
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
        raise MissingError(f"there is no file {name}", _MOVE)
    if states:
        await found.fetch(found.stages)
    return found


def told(work: Awaitable[T]) -> T:
    """Await it, and tell a failure of a bucket in the words of a command."""

    async def awaited() -> T:
        with store_failures():
            return await work

    return asyncio.run(awaited())


@contextmanager
def store_failures() -> Iterator[None]:
    """Tell a failure of a folder or a bucket in the words of a command."""
    try:
        yield
    except UnreadableObject as error:
        raise MissingError(str(error), _MOVE) from error
    except StoreError as error:
        move = "mend that, or name another place"
        raise UnavailableError(str(error), move) from error


def _store(place: str) -> ControlStore:
    try:
        return open_store(place, timeout=CALL_S)
    except ValueError as error:
        raise RejectedError(str(error)) from error


def _opened(path: Path, folder: Path) -> AnyCheckpoint:
    """Return the checkpoint of a file; `folder` takes its states, if they are elsewhere."""
    if not _is_shared(path):
        return Checkpoint(path)
    found = SharedCheckpoint(f"{path}", header_of(f"{path}", path.read_bytes()))
    return found.fetched_from(Shelf(_store(f"{path.parent}"), "", "").runs, folder)


def _is_shared(path: Path) -> bool:
    """Whether the states of a checkpoint lie beside its file."""
    try:
        with gzip.open(path) as file:
            header = json.loads(file.readline())
    except (EOFError, ValueError, gzip.BadGzipFile, zlib.error):
        return False
    return isinstance(header, dict) and header.get("conveyor_checkpoint") == FORMAT


async def _fetched(name: str, folder: Path) -> AnyCheckpoint:
    url, _, place = name.partition("#")
    pipeline, _, moment = place.rpartition("/")
    if not moment:
        raise UnreadableObject(f"{name} names no checkpoint, but where some are")
    try:
        check_object(f"{pipeline}/{moment}", b"")
    except ValueError as error:
        raise UnreadableObject(f"{name!r:.200} names no checkpoint: {error}") from None
    if pipeline and moment.isdecimal():
        return await _numbered(name, Archive(_store(url), pipeline), moment, folder)
    shelf = shelf_of(url, pipeline)
    return (await shelf.read(moment)).fetched_from(shelf.runs, folder)


async def _numbered(name: str, archive: Archive, number: str, folder: Path) -> Checkpoint:
    copy = folder / f"copy{SUFFIX}"
    for one in await archive.versions():
        if f"{one.number}" == number:
            await archive.fetch(one, copy)
            return Checkpoint(copy)
    raise UnreadableObject(f"there is no checkpoint {name}")


def _in_folder(folder: Path) -> Iterator[StoredCheckpoint]:
    for path in folder.rglob(f"*{SUFFIX}"):
        size = path.stat().st_size
        try:
            yield _kept(f"{path}", _opened(path, path.parent))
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
