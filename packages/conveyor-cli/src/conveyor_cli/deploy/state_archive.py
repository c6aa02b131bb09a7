"""The file that carries a project's state, in the layout of a `Volume`.

It is a gzip stream, whose checksum detects a damaged or truncated transfer. After a format line,
each entry has a line of JSON and its content, and an empty line ends the list. Unlike tar, the
format cannot express links or devices, and it keeps modification times to the nanosecond, which the
`files` source compares.
"""

from __future__ import annotations

import gzip
import json
import os
import shutil
import zlib
from collections.abc import Mapping
from pathlib import Path, PurePosixPath
from typing import IO

from pydantic import BaseModel, NonNegativeInt

from conveyor_cli.deploy.volume import BACKUP, PARTS, PIPELINES, RECORDS, Phase, Volume
from conveyor_cli.errors import CommandFailed

_FORMAT = b"conveyor-project-state 1\n"
_PIECE_BYTES = 1 << 20
_JOURNAL = "imported-files"
"""The record of the files that an import has created, so that the next attempt can remove them."""


class _Entry(BaseModel):
    name: str
    size: NonNegativeInt | None
    """None for a directory."""
    mode: int
    modified_ns: int


def pack(paths: Mapping[str, Path], output: IO[bytes]) -> None:
    """Write files and directories under the given names.

    Raises:
        CommandFailed: A file changed meanwhile, so the copies may be inconsistent.
    """
    before = {path: path.stat() for path in paths.values()}
    with gzip.GzipFile(fileobj=output, mode="wb", compresslevel=1) as stream:
        stream.write(_FORMAT)
        for name, path in paths.items():
            status = before[path]
            size = None if path.is_dir() else status.st_size
            entry = _Entry(
                name=name, size=size, mode=status.st_mode, modified_ns=status.st_mtime_ns
            )
            stream.write(json.dumps(vars(entry)).encode() + b"\n")
            if size is not None:
                with path.open("rb") as file:
                    shutil.copyfileobj(file, stream)
        stream.write(b"\n")
    for path, old in before.items():
        new = path.stat()
        if path.is_file() and (old.st_mtime_ns, old.st_size) != (new.st_mtime_ns, new.st_size):
            raise CommandFailed(
                f"{path} changed during the export",
                next_move="stop the program that writes it, or give --exclude, and retry",
            )


def unpack(source: IO[bytes], volume: Volume) -> int:
    """Import an archive into a volume that has never run, and return the number of files.

    Raises:
        CommandFailed: The volume has state, or the archive is invalid.
    """
    if volume.phase not in (Phase.NEW, Phase.IMPORTING, Phase.IMPORTED):
        raise CommandFailed(
            "this deployment already has state; nothing was imported",
            next_move="to replace it, stop the deployment and delete all its data",
        )
    discard(volume)
    volume.enter(Phase.IMPORTING)
    try:
        count = _extract(source, volume)
    except (gzip.BadGzipFile, zlib.error, EOFError, ValueError) as error:
        discard(volume)
        raise CommandFailed(
            f"the input is not a complete state archive ({error}); nothing was imported",
            next_move="retry with the file that `conveyor migrate export` wrote",
        ) from None
    volume.enter(Phase.IMPORTED)
    return count


def discard(volume: Volume) -> None:
    """Remove the files of an import that no process has used."""
    volume.enter(Phase.IMPORTING)
    for line in volume.read(_JOURNAL).split("\n")[:-1]:
        (volume.path / json.loads(line)).unlink(missing_ok=True)
    volume.write(_JOURNAL, "")
    volume.enter(Phase.NEW)


def _extract(source: IO[bytes], volume: Volume) -> int:
    count, directories = 0, set()
    with (
        gzip.GzipFile(fileobj=source, mode="rb") as stream,
        (volume.records / _JOURNAL).open("a") as journal,
    ):
        if stream.read(len(_FORMAT)) != _FORMAT:
            raise ValueError("unknown format")
        while (line := stream.readline(_PIECE_BYTES)) != b"\n":
            entry = _parsed(line)
            path = volume.path / entry.name
            directories.add(path.parent)
            if entry.size is None:
                path.mkdir(exist_ok=True)
                continue
            if os.path.lexists(path):
                raise CommandFailed(f"{path} already exists", next_move="move it away, and retry")
            print(json.dumps(entry.name), file=journal, flush=True)
            with path.open("xb") as file:
                while piece := stream.read(min(_PIECE_BYTES, entry.size - file.tell())):
                    file.write(piece)
            path.chmod(entry.mode & 0o775 | 0o600)
            os.utime(path, ns=(entry.modified_ns, entry.modified_ns))
            _sync(path)
            count += 1
        # Reading past the end verifies the checksum.
        if stream.read(1) or not (volume.records / BACKUP).exists():
            raise ValueError("unexpected end")
    for directory in directories:
        _sync(directory)
    return count


def _parsed(line: bytes) -> _Entry:
    entry = _Entry.model_validate(json.loads(line))
    part, *rest = PurePosixPath(entry.name).parts
    is_inside = rest in ([BACKUP], [PIPELINES]) if part == RECORDS else ".." not in rest
    if part not in PARTS or not is_inside:
        raise ValueError(f"unexpected entry {entry.name!r}")
    return entry


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
