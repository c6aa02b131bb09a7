"""Intercepts the file operations of this interpreter's SQLite.

SQLite accesses files through a function table, its VFS. This module registers a copy of the default
VFS whose `xOpen` replaces `xWrite`, `xTruncate`, `xSync` and `xClose` for each opened file. It uses
ctypes on the library that `sqlite3` is linked to, so the code under test is unchanged.

If that library is not accessible, an error is raised instead of recording nothing. The first flush
of a write-ahead log also counts as a flush of its directory, because SQLite does both in
`unixSync`.
"""

from __future__ import annotations

import _sqlite3
import contextlib
import ctypes
import errno
import os
import sqlite3
from collections.abc import Callable, Iterator
from ctypes import CFUNCTYPE, POINTER, Structure, c_char_p, c_int, c_int64, c_void_p

from conveyor_raft.testing.crash.operations import (
    Create,
    Cut,
    Flush,
    FlushDirectory,
    Operation,
    Remove,
    WriteBytes,
)

_OPEN_CREATE = 0x4
_JOURNALS = 0x800 | 0x4000 | 0x80000  # main journal, super-journal, write-ahead log
_OK, _FULL = 0, 13
_IOERR_WRITE, _IOERR_FSYNC, _IOERR_TRUNCATE = 778, 1034, 1546

Perform = Callable[[Operation, Callable[[], int]], int]
"""Records and performs an operation, or raises `OSError` to fail it."""

_Close = CFUNCTYPE(c_int, c_void_p)
_Write = CFUNCTYPE(c_int, c_void_p, c_void_p, c_int, c_int64)
_Truncate = CFUNCTYPE(c_int, c_void_p, c_int64)
_Sync = CFUNCTYPE(c_int, c_void_p, c_int)
# Pass the name as an address: SQLite keeps the pointer and reads past the end of the name.
_Open = CFUNCTYPE(c_int, c_void_p, c_void_p, c_void_p, c_int, POINTER(c_int))
_Delete = CFUNCTYPE(c_int, c_void_p, c_char_p, c_int)


class _Methods(Structure):
    _fields_ = (
        ("iVersion", c_int),
        ("xClose", c_void_p),
        ("xRead", c_void_p),
        ("xWrite", c_void_p),
        ("xTruncate", c_void_p),
        ("xSync", c_void_p),
        ("rest", c_void_p * 13),
    )


class _Vfs(Structure):
    _fields_ = (
        ("iVersion", c_int),
        ("szOsFile", c_int),
        ("mxPathname", c_int),
        ("pNext", c_void_p),
        ("zName", c_char_p),
        ("pAppData", c_void_p),
        ("xOpen", c_void_p),
        ("xDelete", c_void_p),
        ("rest", c_void_p * 15),
    )


class UnreachableError(RuntimeError):
    """The file operations of this interpreter's SQLite cannot be intercepted."""


def _library() -> ctypes.CDLL:
    """Return the library that `sqlite3` is linked to."""
    for name in (getattr(_sqlite3, "__file__", None), None):
        with contextlib.suppress(OSError, AttributeError):
            library = ctypes.CDLL(name)
            library.sqlite3_vfs_find.restype = c_void_p
            library.sqlite3_libversion.restype = c_char_p
            if library.sqlite3_libversion().decode() == sqlite3.sqlite_version:
                return library
    raise UnreachableError(
        "the SQLite of this Python is hidden within it; use one that links to it"
    )


class _Watch:
    """The registered VFS and the state of its open files."""

    def __init__(self, perform: Perform) -> None:
        self._perform = perform
        self._library = _library()
        self._default = c_void_p(self._library.sqlite3_vfs_find(None))
        original = ctypes.cast(self._default, POINTER(_Vfs)).contents
        self._open = _Open(original.xOpen)
        self._delete = _Delete(original.xDelete)
        self._files: dict[int, tuple[str, _Methods]] = {}
        self._flush_directory: set[int] = set()
        self._tables: dict[int, _Methods] = {}
        self._callbacks = (
            _Open(self._on_open),
            _Delete(self._on_delete),
            _Close(self._on_close),
            _Write(self._on_write),
            _Truncate(self._on_truncate),
            _Sync(self._on_sync),
        )
        self._vfs = _Vfs.from_buffer_copy(original)
        self._vfs.zName = b"watched"
        self._vfs.pNext = None
        self._vfs.xOpen = ctypes.cast(self._callbacks[0], c_void_p)
        self._vfs.xDelete = ctypes.cast(self._callbacks[1], c_void_p)

    def begin(self) -> None:
        self._library.sqlite3_vfs_register(ctypes.byref(self._vfs), 1)

    def end(self) -> None:
        self._library.sqlite3_vfs_register(self._default, 1)
        self._library.sqlite3_vfs_unregister(ctypes.byref(self._vfs))

    def _asked(self, operation: Operation, refusal: int, call: Callable[[], int]) -> int:
        """Perform an operation, or return SQLite's error code if it fails."""
        try:
            return self._perform(operation, call)
        except OSError as error:
            full = error.errno == errno.ENOSPC and refusal == _IOERR_WRITE  # Excludes quota errors.
            return _FULL if full else refusal

    def _on_open(
        self, vfs: int, name: int | None, file: int, flags: int, answer: ctypes.Array[c_int]
    ) -> int:
        if name is None:
            return int(self._open(self._default, name, file, flags, answer))
        path = os.fsdecode(ctypes.string_at(name))

        def call() -> int:
            return int(self._open(self._default, name, file, flags, answer))

        is_new = flags & _OPEN_CREATE and not os.path.exists(path)  # noqa: PTH110
        code = self._asked(Create(path), 14, call) if is_new else call()
        methods = ctypes.cast(file, POINTER(c_void_p))
        if code != _OK or not methods[0]:
            return code
        address = int(methods[0])
        if address not in self._tables:
            original = ctypes.cast(address, POINTER(_Methods)).contents
            table = _Methods.from_buffer_copy(original)
            table.xClose = ctypes.cast(self._callbacks[2], c_void_p)
            table.xWrite = ctypes.cast(self._callbacks[3], c_void_p)
            table.xTruncate = ctypes.cast(self._callbacks[4], c_void_p)
            table.xSync = ctypes.cast(self._callbacks[5], c_void_p)
            self._tables[address] = table
        self._files[file] = path, ctypes.cast(address, POINTER(_Methods)).contents
        if flags & _OPEN_CREATE and flags & _JOURNALS:
            self._flush_directory.add(file)
        methods[0] = ctypes.addressof(self._tables[address])
        return code

    def _on_delete(self, vfs: int, name: bytes, flush: int) -> int:
        path = os.fsdecode(name)
        if not os.path.exists(path):  # noqa: PTH110
            return int(self._delete(self._default, name, flush))
        code = self._asked(
            Remove(path), 2570, lambda: int(self._delete(self._default, name, flush))
        )
        if flush and code == _OK:
            self._asked(FlushDirectory(os.path.dirname(path)), _OK, lambda: _OK)  # noqa: PTH120
        return code

    def _on_close(self, file: int) -> int:
        _, original = self._files.pop(file)
        self._flush_directory.discard(file)
        return int(_Close(original.xClose)(file))

    def _on_write(self, file: int, data: int, size: int, offset: int) -> int:
        path, original = self._files[file]
        operation = WriteBytes(path, offset, ctypes.string_at(data, size))
        write = _Write(original.xWrite)
        return self._asked(operation, _IOERR_WRITE, lambda: int(write(file, data, size, offset)))

    def _on_truncate(self, file: int, size: int) -> int:
        path, original = self._files[file]
        truncate = _Truncate(original.xTruncate)
        return self._asked(Cut(path, size), _IOERR_TRUNCATE, lambda: int(truncate(file, size)))

    def _on_sync(self, file: int, flags: int) -> int:
        path, original = self._files[file]
        sync = _Sync(original.xSync)
        code = self._asked(Flush(path), _IOERR_FSYNC, lambda: int(sync(file, flags)))
        if code == _OK and file in self._flush_directory:
            self._flush_directory.discard(file)
            self._asked(FlushDirectory(os.path.dirname(path)), _OK, lambda: _OK)  # noqa: PTH120
        return code


@contextlib.contextmanager
def watched(perform: Perform) -> Iterator[None]:
    """Intercept the files that SQLite opens in this context. Close them before it ends.

    Raises:
        UnreachableError: This interpreter's SQLite cannot be intercepted.
    """
    watch = _Watch(perform)
    watch.begin()
    try:
        yield
    finally:
        watch.end()
