"""File operations, and a model of the disk states that a crash can leave.

A crash keeps all flushed data and any subset of the rest. `Disk` derives the possible states from
the recorded operations, and `crash` picks one.

Data is durable only after its file is flushed, and a name only after its directory is flushed.
Unflushed changes survive independently, by sector and by directory change. A sector holds any one
of the contents written since the last flush. The gap between a file's old end and a surviving later
sector reads as zeros. This model is harsher than real journaling file systems.

See Pillai et al., "All File Systems Are Not Created Equal" (OSDI 2014).
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

SECTOR_BYTES = 512


class Create(NamedTuple):
    """A new, empty file."""

    path: str


class MakeDirectory(NamedTuple):
    """A new directory."""

    path: str


class WriteBytes(NamedTuple):
    """Bytes at an offset."""

    path: str
    offset: int
    data: bytes


class Cut(NamedTuple):
    """A change of a file's size."""

    path: str
    size: int


class Flush(NamedTuple):
    """A flush of a file's content."""

    path: str


class FlushDirectory(NamedTuple):
    """A flush of a directory's entries."""

    path: str


class Rename(NamedTuple):
    """A rename within one directory."""

    path: str
    to: str


class Remove(NamedTuple):
    """The removal of a file or an empty directory."""

    path: str


class Mark(NamedTuple):
    """A marker that records how many steps the storage has acknowledged."""

    steps: int


Operation = (
    Create | MakeDirectory | WriteBytes | Cut | Flush | FlushDirectory | Rename | Remove | Mark
)


@dataclass(slots=True)
class _File:
    durable: bytes = b""
    content: bytearray = field(default_factory=bytearray)
    pending: list[WriteBytes | Cut] = field(default_factory=list)


@dataclass(slots=True)
class _Folder:
    durable: dict[str, int] = field(default_factory=dict)
    names: dict[str, int] = field(default_factory=dict)
    pending: list[tuple[tuple[str, int | None], ...]] = field(default_factory=list)


_Node = _File | _Folder
_ROOT = 0
Image = dict[str, bytes | None]
"""Files by path, with their content; None stands for a directory."""


class Disk:
    """The possible contents of a disk. Paths are relative to its root."""

    def __init__(self, image: Image | None = None) -> None:
        self._nodes: dict[int, _Node] = {_ROOT: _Folder()}
        for path, content in sorted((image or {}).items()):
            self.apply(MakeDirectory(path) if content is None else Create(path))
            if content is not None:
                self.apply(WriteBytes(path, 0, content))
                self.apply(Flush(path))
        for node in self._nodes.values():
            if isinstance(node, _Folder):
                _settle(node)

    def apply(self, operation: Operation) -> None:
        """Apply one operation."""
        match operation:
            case Create(path) | MakeDirectory(path):
                number = max(self._nodes) + 1
                self._nodes[number] = _File() if isinstance(operation, Create) else _Folder()
                self._name((path, number))
            case WriteBytes(path, offset, data):
                file = self._file(path)
                file.content.extend(bytes(max(0, offset - len(file.content))))
                file.content[offset : offset + len(data)] = data
                file.pending.append(operation)
            case Cut(path, size):
                file = self._file(path)
                del file.content[size:]
                file.content.extend(bytes(size - len(file.content)))
                file.pending.append(operation)
            case Flush(path):
                file = self._file(path)
                file.durable, file.pending = bytes(file.content), []
            case FlushDirectory(path):
                _settle(self._folder(path))
            case Rename(path, to):
                self._name((path, None), (to, self._find(path)))
            case Remove(path):
                self._name((path, None))
            case Mark():
                pass

    def now(self) -> Image:
        """Return the state that a running process sees, or that a killed one leaves."""
        return dict(self._walk(_ROOT, "", lambda folder: folder.names, lambda f: bytes(f.content)))

    def crash(self, chance: random.Random) -> Image:
        """Return one of the states in which the disk may be found after a power cut."""
        picks = _PICKS[chance.randrange(len(_PICKS))](chance)
        return dict(
            self._walk(
                _ROOT,
                "",
                lambda folder: _some_names(folder, picks),
                lambda f: _some_bytes(f, picks),
            )
        )

    def _walk(
        self,
        number: int,
        prefix: str,
        names: Callable[[_Folder], dict[str, int]],
        content: Callable[[_File], bytes],
    ) -> Iterator[tuple[str, bytes | None]]:
        folder = self._nodes[number]
        assert isinstance(folder, _Folder)
        for name, child in sorted(names(folder).items()):
            node = self._nodes[child]
            if isinstance(node, _File):
                yield prefix + name, content(node)
            else:
                yield prefix + name, None
                yield from self._walk(child, f"{prefix}{name}/", names, content)

    def _name(self, *changes: tuple[str, int | None]) -> None:
        """Change the entries of one directory atomically."""
        parent = changes[0][0].rpartition("/")[0]
        folder = self._folder(parent)
        step = tuple((path.rpartition("/")[2], number) for path, number in changes)
        _rename(folder.names, step)
        folder.pending.append(step)

    def _find(self, path: str) -> int:
        number = _ROOT
        for name in filter(None, path.split("/")):
            folder = self._nodes[number]
            assert isinstance(folder, _Folder)
            number = folder.names[name]
        return number

    def _file(self, path: str) -> _File:
        node = self._nodes[self._find(path)]
        assert isinstance(node, _File)
        return node

    def _folder(self, path: str) -> _Folder:
        node = self._nodes[self._find(path)]
        assert isinstance(node, _Folder)
        return node


Pick = Callable[[], bool]
"""Decide whether an unflushed change survives."""


def _chancy(share: float) -> Callable[[random.Random], Pick]:
    return lambda chance: lambda: chance.random() < share


def _first_ones(chance: random.Random) -> Pick:
    left = iter([True] * chance.randrange(40))
    return lambda: next(left, False)


def _last_ones(chance: random.Random) -> Pick:
    left = iter([False] * chance.randrange(40))
    return lambda: next(left, True)


_PICKS: list[Callable[[random.Random], Pick]] = [
    _chancy(0.0),
    _chancy(1.0),
    _chancy(0.1),
    _chancy(0.5),
    _chancy(0.5),
    _chancy(0.9),
    _first_ones,
    _last_ones,
]


def _some_names(folder: _Folder, pick: Pick) -> dict[str, int]:
    names = dict(folder.durable)
    for step in folder.pending:
        if pick():
            _rename(names, step)
    return names


def _some_bytes(file: _File, pick: Pick) -> bytes:
    if not file.pending:
        return file.durable
    content = bytearray(file.durable)
    for change in file.pending:
        if isinstance(change, Cut):
            if pick():
                del content[change.size :]
                content.extend(bytes(change.size - len(content)))
            continue
        start, data = change.offset, memoryview(change.data)
        while data:
            # Sectors are written atomically, so pick a sector's whole part of this write.
            room = SECTOR_BYTES - start % SECTOR_BYTES
            if pick():
                content.extend(bytes(max(0, start - len(content))))
                content[start : start + len(data[:room])] = data[:room]
            start, data = start + room, data[room:]
    return bytes(content)


def _rename(names: dict[str, int], step: tuple[tuple[str, int | None], ...]) -> None:
    for name, number in step:
        if number is None:
            names.pop(name, None)
        else:
            names[name] = number


def _settle(folder: _Folder) -> None:
    folder.durable, folder.pending = dict(folder.names), []


def read_image(directory: Path) -> Image:
    """Return what is in a directory."""
    return {
        str(path.relative_to(directory)): None if path.is_dir() else path.read_bytes()
        for path in sorted(directory.rglob("*"))
    }


def write_image(image: Image, directory: Path) -> None:
    """Put an image into a new directory."""
    directory.mkdir()
    for path, content in image.items():
        if content is None:
            (directory / path).mkdir()
        else:
            (directory / path).write_bytes(content)
