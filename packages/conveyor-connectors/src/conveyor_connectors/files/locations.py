"""Lists and opens the files of a source: the interface, and its form for local directories."""

from __future__ import annotations

import os
import stat
from collections.abc import Generator, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, NamedTuple, Protocol

from conveyor_connectors.files.patterns import Pattern, split_path
from conveyor_connectors.policy import Policy
from conveyor_sdk import Busy

RETRY_S = 5.0


class Listed(NamedTuple):
    """A file's name below the fixed part of `path`, and what identifies its present content."""

    name: str
    version: str
    size: int


@dataclass(frozen=True, slots=True)
class Opened:
    """An open file or a local copy of an object, with the version that was opened."""

    file: BinaryIO
    version: str
    size: int
    is_copy: bool = False

    def has_changed(self) -> bool:
        """Return whether the file was written since it was opened."""
        return not self.is_copy and _version(os.fstat(self.file.fileno())) != self.version


class Location(Protocol):
    """A directory or a bucket. Its methods block, and raise `Busy`."""

    def files(self) -> Generator[Listed, None, None]:
        """Yield the selected files in any order."""

    def open_each(self, names: Sequence[str]) -> Generator[Opened | None, None, None]:
        """Open files in turn, for the caller to close. Yield None for a file that is gone."""

    def peek(self, name: str) -> AbstractContextManager[BinaryIO]:
        """Open a file of which little is read. The result may have no file descriptor."""

    def shown(self, name: str) -> str:
        """Return a file's whole path, for a message."""


def printable(name: str) -> str:
    """Replace the bytes of a file name that are not UTF-8."""
    return os.fsencode(name).decode(errors="replace")


class Directory:
    """The `Location` of a local path."""

    def __init__(self, path: str, exclude: Sequence[str], policy: Policy) -> None:
        base, self._segments = split_path(path)
        self._path, self._exclude, self._policy = Path(base), exclude, policy

    def files(self) -> Generator[Listed, None, None]:
        """Yield the selected files in any order."""
        real = self._policy.readable(self._path)
        try:
            status = real.stat()
            if self._segments or stat.S_ISDIR(status.st_mode):
                yield from self._walk(real, "", Pattern(self._segments, self._exclude), ())
            else:
                yield Listed(self._path.name, _version(status), status.st_size)
        except OSError as error:
            raise Busy(
                f"cannot list {printable(str(error.filename or real))}: {error.strerror}. Check "
                "`path`, and that the connector host may read it",
                after=RETRY_S,
            ) from None

    def open_each(self, names: Sequence[str]) -> Generator[Opened | None, None, None]:
        """Open files in turn, for the caller to close. Yield None for a file that is gone."""
        base = self._base()
        for name in names:
            yield self._open(base / name)

    def peek(self, name: str) -> BinaryIO:
        """Open a file of which little is read."""
        if (opened := self._open(self._base() / name)) is None:
            raise Busy(f"{self.shown(name)} was removed before it was read")
        return opened.file

    def shown(self, name: str) -> str:
        """Return a file's whole path, for a message."""
        return printable(str(self._base() / name))

    def _base(self) -> Path:
        return self._path if self._segments or self._path.is_dir() else self._path.parent

    def _walk(
        self, directory: Path, prefix: str, pattern: Pattern, above: tuple[Path, ...]
    ) -> Iterator[Listed]:
        if directory in above:  # A loop of links.
            return
        with os.scandir(directory) as entries:
            for entry in entries:
                name = prefix + entry.name
                try:
                    if entry.is_dir():
                        if pattern.may_contain(name):
                            real = self._policy.readable(entry.path)
                            yield from self._walk(real, f"{name}/", pattern, (*above, directory))
                    elif pattern.matches(name):
                        if entry.is_symlink():
                            self._policy.readable(entry.path)
                        if stat.S_ISREG((status := entry.stat()).st_mode):
                            yield Listed(name, _version(status), status.st_size)
                except FileNotFoundError:
                    continue

    def _open(self, path: Path) -> Opened | None:
        real = self._policy.readable(path)
        try:
            # Without O_NONBLOCK, opening a named pipe would wait for a writer.
            descriptor = os.open(real, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise Busy(
                f"cannot open {printable(str(path))}: {error.strerror}. Allow the connector host "
                "to read it, or list it in `exclude`",
                after=RETRY_S,
            ) from None
        status = os.fstat(descriptor)
        if not stat.S_ISREG(status.st_mode):
            os.close(descriptor)
            raise Busy(
                f"{printable(str(path))} is not a regular file; correct `path`", after=RETRY_S
            )
        return Opened(os.fdopen(descriptor, "rb"), _version(status), status.st_size)


def _version(status: os.stat_result) -> str:
    return f"{status.st_size}:{status.st_mtime_ns}"
