"""Objects as files in a directory that several processes may share.

obstore's local store is not used, because it supports neither fsync nor conditional writes.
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
"""How long a process waits for another one that is replacing an object."""


class ObjectFolder:
    """An `ObjectStore` in a directory, which is created with the first object."""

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
        """Rename a file. Always fsync, because a killed predecessor may not have."""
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
    """Create a directory and its parents durably."""
    if not folder.is_dir():
        _make(folder.parent)
        folder.mkdir(exist_ok=True)
        sync_folder(folder.parent)


@contextmanager
def _locked(path: Path) -> Iterator[None]:
    """Hold an exclusive file lock, which is released if the process dies."""
    until = time.monotonic() + LOCK_WAIT_S
    with path.open("ab") as file:
        while True:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            except BlockingIOError:
                if time.monotonic() > until:
                    raise TimeoutError(
                        f"another process has held {path} for {LOCK_WAIT_S:g} s; stop that "
                        "process if it is stuck"
                    ) from None
                time.sleep(0.005)
        yield


def _raise_unless_gone(error: OSError) -> None:
    if not isinstance(error, FileNotFoundError):
        raise error
