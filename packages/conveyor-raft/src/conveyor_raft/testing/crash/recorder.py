"""Records a storage's file operations in order, with a hook for fault injection.

During a recording, the functions of `os` that change files, `open` for writing, and SQLite's file
functions (`sqlite_calls`) are wrapped. The code under test runs unchanged on real files.

Only operations in the watched directory are recorded, one at a time and in execution order. The
`before` hook sees each one first and may raise `OSError` or kill the process.
"""

from __future__ import annotations

import contextlib
import io
import os
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest import mock

from conveyor_raft.testing.crash import sqlite_calls
from conveyor_raft.testing.crash.operations import (
    Create,
    Cut,
    Flush,
    FlushDirectory,
    MakeDirectory,
    Mark,
    Operation,
    Remove,
    Rename,
    WriteBytes,
)

Before = Callable[[int, Operation], None]
"""Called with the number of an operation, from 1, and the operation."""


class Recorder:
    """The operations on one directory; their paths are relative to it."""

    def __init__(
        self,
        directory: Path,
        before: Before | None = None,
        acknowledge: Callable[[int], None] | None = None,
    ) -> None:
        self.operations: list[Operation] = []
        self.count = 0
        """The number of operations, excluding marks."""
        self._root = str(directory.resolve()) + "/"
        self._before = before
        self._acknowledge = acknowledge
        self._lock = threading.RLock()

    def mark(self, steps: int) -> None:
        """Record how many steps have been acknowledged."""
        with self._lock:
            self.operations.append(Mark(steps))
            if self._acknowledge is not None:
                self._acknowledge(steps)

    def perform(self, operation: Operation, call: Callable[[], Any]) -> Any:
        """Perform an operation, and record it if it is in the watched directory."""
        assert not isinstance(operation, Mark)
        path = os.path.realpath(operation.path) + "/"
        if not path.startswith(self._root):
            return call()
        changes: dict[str, Any] = {"path": path[len(self._root) : -1]}
        if isinstance(operation, Rename):
            changes["to"] = os.path.realpath(operation.to)[len(self._root) :]
        relative = operation._replace(**changes)
        with self._lock:
            self.count += 1
            if self._before is not None:
                self._before(self.count, relative)
            result = call()
            self.operations.append(relative)
            return result


def _name(path: Any, directory: int | None = None) -> str:
    """Return the path of a call, resolving a file descriptor if necessary."""
    if isinstance(path, int):
        return str(Path(f"/proc/self/fd/{path}").readlink())
    if directory is not None:
        return f"{_name(directory)}/{os.fspath(path)}"
    return str(os.fspath(path))


class _Calls:
    """Replacements for the functions of `os` and `io`."""

    def __init__(self, recorder: Recorder) -> None:
        self._do = recorder.perform
        self._os = {
            name: getattr(os, name)
            for name in (
                "open",
                "pwrite",
                "fsync",
                "fdatasync",
                "ftruncate",
                "rename",
                "unlink",
                "mkdir",
                "rmdir",
            )
        }
        self._io_open = io.open

    def open(self, path: Any, flags: int, *rest: Any, **options: Any) -> int:
        """Open a file and record its creation if it is new."""
        name = _name(path, options.get("dir_fd"))

        def call() -> int:
            return int(self._os["open"](path, flags, *rest, **options))

        is_new = flags & os.O_CREAT and not os.path.exists(name)  # noqa: PTH110
        return int(self._do(Create(name), call)) if is_new else call()

    def pwrite(self, file: int, data: bytes, offset: int) -> int:
        """Write at an offset."""
        operation = WriteBytes(_name(file), offset, bytes(data))
        return int(self._do(operation, lambda: self._os["pwrite"](file, data, offset)))

    def fsync(self, file: int) -> None:
        """Flush a file or a directory."""
        self._flush(file, self._os["fsync"])

    def fdatasync(self, file: int) -> None:
        """Flush a file."""
        self._flush(file, self._os["fdatasync"])

    def _flush(self, file: Any, call: Callable[[int], None]) -> None:
        number = file if isinstance(file, int) else file.fileno()
        name = _name(number)
        is_folder = Path(name).is_dir()
        operation = FlushDirectory(name) if is_folder else Flush(name)
        self._do(operation, lambda: call(number))

    def ftruncate(self, file: int, size: int) -> None:
        """Change the size of a file."""
        self._do(Cut(_name(file), size), lambda: self._os["ftruncate"](file, size))

    def rename(self, old: Any, new: Any, **options: Any) -> None:
        """Rename a file or directory."""
        operation = Rename(_name(old), _name(new))
        self._do(operation, lambda: self._os["rename"](old, new, **options))

    def unlink(self, path: Any, *, dir_fd: int | None = None) -> None:
        """Delete a file."""
        name = _name(path, dir_fd)
        if not os.path.lexists(name):
            self._os["unlink"](path, dir_fd=dir_fd)
            return
        self._do(Remove(name), lambda: self._os["unlink"](path, dir_fd=dir_fd))

    def mkdir(self, path: Any, mode: int = 0o777, **options: Any) -> None:
        """Make a directory."""
        self._do(MakeDirectory(_name(path)), lambda: self._os["mkdir"](path, mode, **options))

    def rmdir(self, path: Any, *, dir_fd: int | None = None) -> None:
        """Delete a directory."""
        name = _name(path, dir_fd)
        self._do(Remove(name), lambda: self._os["rmdir"](path, dir_fd=dir_fd))

    def io_open(self, file: Any, mode: str = "r", *rest: Any, **options: Any) -> Any:
        """Open a file like `open`, recording binary writes."""
        if mode not in {"wb", "xb"} or isinstance(file, int):
            return self._io_open(file, mode, *rest, **options)
        path = _name(file)
        exists = os.path.exists(path)  # noqa: PTH110
        operation: Operation = Cut(path, 0) if exists else Create(path)
        raw = self._do(operation, lambda: _SeenFile(path, mode, self._do))
        return io.BufferedWriter(raw)


class _SeenFile(io.FileIO):
    """A file whose writes are recorded."""

    def __init__(self, path: str, mode: str, perform: Callable[..., Any]) -> None:
        super().__init__(path, mode)
        self._seen_path = path
        self._perform = perform

    def write(self, data: Any) -> int:
        """Write data and record the write."""
        operation = WriteBytes(self._seen_path, self.tell(), bytes(data))
        return int(self._perform(operation, lambda: super(_SeenFile, self).write(data)))


@contextlib.contextmanager
def recording(
    directory: Path,
    before: Before | None = None,
    acknowledge: Callable[[int], None] | None = None,
) -> Iterator[Recorder]:
    """Record operations in an existing directory. `acknowledge` receives each mark."""
    recorder = Recorder(directory, before, acknowledge)
    calls = _Calls(recorder)
    with contextlib.ExitStack() as stack:
        for name in calls._os:
            stack.enter_context(mock.patch.object(os, name, getattr(calls, name)))
        stack.enter_context(mock.patch.object(io, "open", calls.io_open))
        stack.enter_context(sqlite_calls.watched(recorder.perform))
        yield recorder
