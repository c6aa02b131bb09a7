"""Objects as files of a folder, for all processes that share it.

obstore has such a store, too, but that one neither waits for the disk nor replaces on a condition.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from conveyor_sdk.destinations.files.durable_files import sync_folder, write_through

LOCK_WAIT_S = 10.0
"""So long a process waits for another one that replaces an object."""


class ObjectFolder:
    """See `ObjectStore`. The folder is made with the first object."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder.absolute()

    def read(self, key: str) -> tuple[bytes, str] | None:
        """See `ObjectStore`."""
        try:
            data = (self._folder / key).read_bytes()
        except FileNotFoundError:
            return None
        return data, hashlib.sha256(data).hexdigest()

    def write(self, key: str, data: bytes) -> None:
        """See `ObjectStore`."""
        path = self._folder / key
        _make(path.parent)
        write_through(path, "xb", data)
        sync_folder(path.parent)

    def replace(self, key: str, data: bytes, version: str | None) -> bool:
        """See `ObjectStore`."""
        path = self._folder / key
        _make(path.parent)
        with _locked(path.with_suffix(".lock")):
            found = self.read(key)
            if (None if found is None else found[1]) != version:
                return False
            write_through(path.with_suffix(".draft"), "wb", data)
            path.with_suffix(".draft").replace(path)
            sync_folder(path.parent)
        return True

    def move(self, key: str, to: str) -> None:
        """See `ObjectStore`. Whoever was killed may not have waited for the disk: this one does."""
        source, target = self._folder / key, self._folder / to
        sync_folder(source.parent)
        try:
            if source.exists():
                _make(target.parent)
                source.replace(target)
            sync_folder(target.parent)
        except FileNotFoundError:
            if source.exists():
                raise

    def keys(self, folder: str) -> list[str]:
        """See `ObjectStore`."""
        return sorted(
            Path(inside, name).relative_to(self._folder).as_posix()
            for inside, _, names in os.walk(self._folder / folder, onerror=_raise_unless_gone)
            for name in names
        )

    def remove(self, key: str) -> None:
        """See `ObjectStore`."""
        (self._folder / key).unlink(missing_ok=True)


def _make(folder: Path) -> None:
    """Make a folder with those above it, on the disk."""
    if not folder.is_dir():
        _make(folder.parent)
        folder.mkdir(exist_ok=True)
        sync_folder(folder.parent)


@contextmanager
def _locked(path: Path) -> Iterator[None]:
    """Keep other processes out; the lock ends with a process that dies."""
    until = time.monotonic() + LOCK_WAIT_S
    with path.open("ab") as file:
        while True:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            except BlockingIOError:
                if time.monotonic() > until:
                    raise TimeoutError(
                        f"another process has held {path} for {LOCK_WAIT_S:g} s; end it if it hangs"
                    ) from None
                time.sleep(0.005)
        yield


def _raise_unless_gone(error: OSError) -> None:
    if not isinstance(error, FileNotFoundError):
        raise error
