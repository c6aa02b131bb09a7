"""The file of a backup: what the state is the state of, the state, and a digest of both.

What for: a backup leaves the cluster and comes back years later, perhaps into another one. So the
file says everything about itself, and nobody uses a byte of it before its digests have been found
right.

Layout: the magic, the version of the format, the length of the header; the header as JSON; the
state, as the state machine wrote it; the SHA-256 of everything before. The header has the state's
own length and SHA-256, so a file that was cut short is told from one that was changed.

Rules kept: a file is written under a temporary name, flushed, read again and compared, and renamed;
a newer format is refused, not guessed at. Blocking: call it from a thread.
"""

from __future__ import annotations

import hashlib
import json
import os
import struct
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

from pydantic import BaseModel, ConfigDict, Field, ValidationError

from conveyor_raft.errors import BackupDamaged, BackupFailed, BackupUnsuitable
from conveyor_raft.storage.hard_state import fsync_directory

FORMAT_VERSION = 1
SUFFIX = ".backup"
_MAGIC = b"CVBACKUP"
_HEAD = struct.Struct("<8sHI")
_DIGEST_BYTES = 32
_HEADER_BYTES_MAX = 4 * 1024 * 1024
_PIECE_BYTES = 1024 * 1024


class BackupMember(BaseModel):
    """A member of the cluster that the backup was taken from."""

    model_config = ConfigDict(frozen=True)

    node_id: int
    raft_address: str
    client_address: str = ""
    part: str = "voter"


class BackupState(BaseModel):
    """What a state is the state of."""

    model_config = ConfigDict(frozen=True)

    cluster_id: str
    node_id: int
    index: int = Field(ge=0)
    term: int = Field(ge=0)
    timestamp_ms: int
    """The log's time at the index."""
    generation: int = 1
    visible_index: int = Field(ge=0)
    """What the state machine sees as the index."""
    machine: str
    machine_version: int = 1
    members: tuple[BackupMember, ...] = ()
    release: str = ""


class BackupHeader(BaseModel):
    """What a backup says about itself."""

    model_config = ConfigDict(frozen=True)

    state: BackupState
    created_at_ms: int
    state_size: int = Field(ge=0)
    state_sha256: str = Field(pattern="^[0-9a-f]{64}$")
    description: str = ""
    attachments: dict[str, str] = Field(default_factory=dict, exclude=True, repr=False)
    """What the application keeps beside the state, by name. Earlier releases ignore it."""

    @property
    def backup_id(self) -> str:
        """The name of the backup, wherever it is: the cluster, the index, and when it was taken."""
        return f"{self.state.cluster_id[:8]}-{self.state.index}-{self.created_at_ms:x}"


@dataclass(frozen=True, slots=True)
class BackupFile:
    """A file whose digests were right when it was looked at."""

    path: Path
    header: BackupHeader
    state_offset: int
    size: int

    def open_state(self) -> BinaryIO:
        """Open the file where the state begins; it ends `state_size` bytes later."""
        file = self.path.open("rb")
        file.seek(self.state_offset)
        return file

    def state_pieces(self, size: int) -> Iterator[bytes]:
        """Yield the state in pieces of this size.

        Raises:
            BackupDamaged: the file has changed since it was checked.
        """
        left, digest = self.header.state_size, hashlib.sha256()
        with self.open_state() as file:
            while left:
                piece = file.read(min(size, left))
                if not piece:
                    break
                digest.update(piece)
                left -= len(piece)
                yield piece
        if left or digest.hexdigest() != self.header.state_sha256:
            raise BackupDamaged(f"{self.path} has changed while it was read; fetch it again")


def write_backup(path: Path, header: BackupHeader, source: BinaryIO) -> BackupFile:
    """Write a backup whose state comes from the source; durable and verified on return.

    Raises:
        BackupFailed: the disk refused it; there is no file then.
        BackupDamaged: the source is not what the header says.
    """
    encoded = header.model_dump_json().encode()
    if header.attachments:
        encoded = json.dumps({**json.loads(encoded), "attachments": header.attachments}).encode()
    temporary = path.with_suffix(".tmp")
    try:
        with open_anew(temporary) as file:
            digest = hashlib.sha256()
            for part in (_HEAD.pack(_MAGIC, FORMAT_VERSION, len(encoded)), encoded):
                digest.update(part)
                file.write(part)
            left = header.state_size
            while left and (piece := source.read(min(_PIECE_BYTES, left))):
                digest.update(piece)
                file.write(piece)
                left -= len(piece)
            file.write(digest.digest())
            file.flush()
            os.fsync(file.fileno())
        return keep_backup(temporary, path)
    except OSError as error:
        with suppress(OSError):
            temporary.unlink(missing_ok=True)
        raise BackupFailed(f"cannot write the backup {path}: {error}; nothing was kept") from error


def with_attachments(backup: BackupFile, attachments: Mapping[str, str], path: Path) -> BackupFile:
    """Write a copy of a backup that has these attachments; raises as `write_backup`."""
    header = backup.header.model_copy(update={"attachments": dict(attachments)})
    with backup.open_state() as source:
        return write_backup(path, header, source)


def open_anew(path: Path) -> BinaryIO:
    """Open a new file for writing; a link that has its name goes, and what it leads to stays.

    Raises:
        OSError: the disk refused.
    """
    path.unlink(missing_ok=True)
    return path.open("xb")


def keep_backup(temporary: Path, path: Path) -> BackupFile:
    """Check a file that has been written and flushed, and give it its name; durable on return.

    Raises:
        BackupDamaged, BackupUnsuitable: it is no whole backup; it is deleted.
        BackupFailed: the disk refused.
    """
    try:
        checked = read_backup(temporary)
        temporary.rename(path)
        fsync_directory(path.parent)
    except OSError as error:
        raise BackupFailed(f"cannot keep the backup {path}: {error}; nothing was kept") from error
    finally:
        with suppress(OSError):
            temporary.unlink(missing_ok=True)
    return BackupFile(path, checked.header, checked.state_offset, checked.size)


def read_backup(path: Path) -> BackupFile:
    """Check every byte of a file, and return what it is.

    Raises:
        BackupDamaged: it is none, or not whole.
        BackupUnsuitable: a newer release wrote it.
        BackupFailed: it cannot be read.
    """
    try:
        with path.open("rb") as file:
            header, offset = _read_header(file, path)
            size = path.stat().st_size
            expected = offset + header.state_size + _DIGEST_BYTES
            if size != expected:
                more = "cut short" if size < expected else "longer than it says"
                raise BackupDamaged(
                    f"{path} is {more}: {size} bytes of {expected}; fetch or upload it again"
                )
            _check_digests(file, path, header, offset)
    except OSError as error:
        raise BackupFailed(f"cannot read the backup {path}: {error}") from error
    return BackupFile(path, header, offset, size)


def read_header(path: Path) -> BackupHeader:
    """Return what a file says about itself, without checking the rest."""
    try:
        with path.open("rb") as file:
            return _read_header(file, path)[0]
    except OSError as error:
        raise BackupFailed(f"cannot read the backup {path}: {error}") from error


def _read_header(file: BinaryIO, path: Path) -> tuple[BackupHeader, int]:
    head = file.read(_HEAD.size)
    if len(head) < _HEAD.size or not head.startswith(_MAGIC):
        raise BackupDamaged(f"{path} is no backup of conveyor-raft, or its beginning is lost")
    _, version, length = _HEAD.unpack(head)
    if version != FORMAT_VERSION:
        raise BackupUnsuitable(
            f"{path} has format {version}, this release knows {FORMAT_VERSION};"
            " use the release that wrote it, or a newer one"
        )
    encoded = file.read(length) if length <= _HEADER_BYTES_MAX else b""
    try:
        return BackupHeader.model_validate_json(encoded), _HEAD.size + length
    except ValidationError as error:
        first = error.errors(include_url=False)[0]["msg"]
        raise BackupDamaged(f"the header of {path} cannot be read: {first}") from None


def _check_digests(file: BinaryIO, path: Path, header: BackupHeader, offset: int) -> None:
    file.seek(0)
    whole = hashlib.sha256(file.read(offset))
    state = hashlib.sha256()
    left = header.state_size
    while left and (piece := file.read(min(_PIECE_BYTES, left))):
        whole.update(piece)
        state.update(piece)
        left -= len(piece)
    if whole.digest() != file.read(_DIGEST_BYTES) or state.hexdigest() != header.state_sha256:
        raise BackupDamaged(f"{path} is damaged: its digest differs; fetch or upload it again")
