"""A `ControlStore` in a directory that several processes share.

An object is written to a draft file, flushed to disk, and then hard-linked to its name. Linking is
atomic and fails if the name exists, so readers never see a partial object, and an acknowledged
object survives a power failure. (obstore's local store does not flush, so it can leave an empty
object after a power failure.) The draft of a killed writer is removed by a later `delete`.

The file system must support hard links. Over NFS, listings may lag by a few seconds.
"""

from __future__ import annotations

import asyncio
import builtins
import errno
import os
import secrets
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import TypeVar
from weakref import WeakKeyDictionary

from conveyor_control.errors import StoreError, StoreUnavailable, UnknownOutcome
from conveyor_control.store.base import check_object

T = TypeVar("T")

_UNCLEAR = {errno.EIO, errno.ETIMEDOUT}
"""The errors after which a disk or file server may still have carried out the call."""
_DRAFTS = ".drafts"
_DRAFT_SECONDS = 3_600.0
_THREADS_MAX = 32
_EXECUTORS: WeakKeyDictionary[DirectoryStore, ThreadPoolExecutor] = WeakKeyDictionary()
"""Each store has its own threads, so that a lease renewal never queues behind the application's
`asyncio.to_thread` jobs. They start on demand, end with the store, and do not survive a fork."""
os.register_at_fork(after_in_child=_EXECUTORS.clear)


class DirectoryStore:
    """A `ControlStore` in a directory, which is created if it does not exist."""

    def __init__(self, directory: str | os.PathLike[str], *, timeout: float = 10.0) -> None:
        """Store objects under `directory`, with a timeout of `timeout` seconds per call."""
        self.directory = Path(directory).absolute()
        self._drafts = self.directory / _DRAFTS
        self._timeout = timeout

    async def create(self, key: str, body: bytes) -> bool:
        """Create an object if it is absent. Return True if this call created it."""
        check_object(key, body)
        return await self._call(UnknownOutcome, key, lambda: self._create(key, bytes(body)))

    async def read(self, key: str) -> bytes | None:
        """Return an object's contents, or None if it does not exist."""
        check_object(key, b"")
        return await self._call(StoreUnavailable, key, lambda: self._read(key))

    async def list(self, prefix: str) -> builtins.list[str]:
        """Return the keys that start with `prefix`, sorted."""
        return await self._call(StoreUnavailable, prefix, lambda: self._list(prefix))

    async def delete(self, keys: Iterable[str]) -> None:
        """Delete objects, ignoring those that do not exist."""
        names = builtins.list(keys)
        for key in names:
            check_object(key, b"")
        await self._call(StoreUnavailable, "", lambda: self._delete(names))

    def watch(self, prefix: str) -> None:
        """Return None: directories have no change notifications."""

    async def _call(self, late: type[StoreError], key: str, function: Callable[[], T]) -> T:
        """Run a function in a thread. On timeout, raise `late`; the thread keeps running."""
        if self not in _EXECUTORS:
            _EXECUTORS[self] = ThreadPoolExecutor(_THREADS_MAX, "directory store")
        try:
            async with asyncio.timeout(self._timeout):
                return await asyncio.get_running_loop().run_in_executor(_EXECUTORS[self], function)
        except TimeoutError:
            where = self.directory / key
            raise late(f"the disk did not respond within {self._timeout:g} s at {where}") from None
        except OSError as error:
            raise StoreUnavailable(f"{self.directory} cannot be used: {error}") from error

    def _create(self, key: str, body: bytes) -> bool:
        path, draft = self.directory / key, self._drafts / secrets.token_hex(8)
        for folder in (self._drafts, path.parent):
            folder.mkdir(parents=True, exist_ok=True)
        try:
            with draft.open("xb") as file:
                file.write(body)
                file.flush()
                os.fsync(file.fileno())
            try:
                path.hardlink_to(draft)
            except FileExistsError:
                # NFS retries a call whose response was lost, and then finds its own link.
                if draft.stat().st_nlink == 1:
                    return False
            except OSError as error:
                if error.errno in _UNCLEAR:
                    raise UnknownOutcome(f"{path} may have been written: {error}") from error
                raise
            try:
                _flush(path.parent)
            except OSError as error:
                raise UnknownOutcome(f"{path} may not survive a power failure: {error}") from error
            return True
        finally:
            with suppress(OSError):
                draft.unlink()

    def _read(self, key: str) -> bytes | None:
        try:
            with open(self.directory / key, "rb", opener=_open_itself) as file:
                return file.read()
        except (FileNotFoundError, NotADirectoryError, IsADirectoryError):
            return None

    def _list(self, prefix: str) -> builtins.list[str]:
        start = self.directory / prefix.rpartition("/")[0]
        keys = []
        for folder, folders, names in os.walk(start, onerror=_raise):
            if _DRAFTS in folders and Path(folder) == self.directory:
                folders.remove(_DRAFTS)
            inside = Path(folder).relative_to(self.directory)
            keys += [(inside / name).as_posix() for name in names]
        return sorted(key for key in keys if key.startswith(prefix))

    def _delete(self, keys: builtins.list[str]) -> None:
        for key in keys:
            with suppress(FileNotFoundError, NotADirectoryError):
                (self.directory / key).unlink()
        if self._drafts.is_dir():
            for draft in self._drafts.iterdir():
                with suppress(FileNotFoundError):
                    if time.time() - draft.stat().st_mtime > _DRAFT_SECONDS:
                        draft.unlink()


def _open_itself(path: str, flags: int) -> int:
    """Open a file without following a symbolic link."""
    return os.open(path, flags | os.O_NOFOLLOW)


def _flush(folder: Path) -> None:
    """Flush a directory, so that its entries survive a power failure."""
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _raise(error: OSError) -> None:
    """Raise a listing error, unless the directory does not exist."""
    if not isinstance(error, FileNotFoundError | NotADirectoryError):
        raise error
