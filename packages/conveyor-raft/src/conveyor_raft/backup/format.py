"""The backup file format.

A backup may be restored years later and into another cluster, so the file is self-describing, and
its digests are verified before any of it is used.

The file contains, in order: the magic bytes, the format version, the header length, the header as
JSON, the state as the state machine wrote it, and the SHA-256 digest of all preceding bytes. The
header has the state's own length and digest, which distinguishes truncation from corruption.

A file is written under a temporary name, flushed, read back, verified and then renamed. Unknown
format versions are rejected. These functions block, so call them in a thread.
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
    """Metadata that identifies the cluster, log position and state machine of a backup."""

    model_config = ConfigDict(frozen=True)

    cluster_id: str
    node_id: int
    index: int = Field(ge=0)
    term: int = Field(ge=0)
    timestamp_ms: int
    """The log time at `index`."""
    generation: int = 1
    visible_index: int = Field(ge=0)
    """The index as the state machine sees it (`Entry.index`)."""
    machine: str
    machine_version: int = 1
    members: tuple[BackupMember, ...] = ()
    release: str = ""


class BackupHeader(BaseModel):
    """The header of a backup file."""

    model_config = ConfigDict(frozen=True)

    state: BackupState
    created_at_ms: int
    state_size: int = Field(ge=0)
    state_sha256: str = Field(pattern="^[0-9a-f]{64}$")
    description: str = ""
    attachments: dict[str, str] = Field(default_factory=dict, exclude=True, repr=False)
    """Named application data stored with the state. Earlier releases ignore it."""

    @property
    def backup_id(self) -> str:
        """The ID of the backup, made of the cluster ID, the index and the creation time."""
        return f"{self.state.cluster_id[:8]}-{self.state.index}-{self.created_at_ms:x}"


@dataclass(frozen=True, slots=True)
class BackupFile:
    """A backup file whose digests have been verified."""

    path: Path
    header: BackupHeader
    state_offset: int
    size: int

    def open_state(self) -> BinaryIO:
        """Open the file at the start of the state, which is `state_size` bytes long."""
        file = self.path.open("rb")
        file.seek(self.state_offset)
        return file

    def state_pieces(self, size: int) -> Iterator[bytes]:
        """Yield the state in chunks of `size` bytes.

        Raises:
            BackupDamaged: The file has changed since it was verified.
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
            raise BackupDamaged(f"{self.path} changed while it was being read; download it again")


def write_backup(path: Path, header: BackupHeader, source: BinaryIO) -> BackupFile:
    """Write a backup of the state in `source`. It is durable and verified on return.

    Raises:
        BackupFailed: The file could not be written. No file is left.
        BackupDamaged: The source does not match the header.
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
        raise BackupFailed(
            f"cannot write the backup {path}: {error}; nothing was stored"
        ) from error


def with_attachments(backup: BackupFile, attachments: Mapping[str, str], path: Path) -> BackupFile:
    """Write a copy of a backup with the given attachments. See `write_backup`."""
    header = backup.header.model_copy(update={"attachments": dict(attachments)})
    with backup.open_state() as source:
        return write_backup(path, header, source)


def open_anew(path: Path) -> BinaryIO:
    """Create a file for writing. An existing symbolic link is replaced, not followed.

    Raises:
        OSError: The file could not be created.
    """
    path.unlink(missing_ok=True)
    return path.open("xb")


def keep_backup(temporary: Path, path: Path) -> BackupFile:
    """Verify a flushed temporary file and durably rename it, or delete it on failure.

    Raises:
        BackupDamaged: The file is not an intact backup.
        BackupUnsuitable: The format version is not supported.
        BackupFailed: An I/O error occurred.
    """
    try:
        checked = read_backup(temporary)
        temporary.rename(path)
        fsync_directory(path.parent)
    except OSError as error:
        raise BackupFailed(
            f"cannot store the backup {path}: {error}; nothing was stored"
        ) from error
    finally:
        with suppress(OSError):
            temporary.unlink(missing_ok=True)
    return BackupFile(path, checked.header, checked.state_offset, checked.size)


def read_backup(path: Path) -> BackupFile:
    """Verify a whole backup file and return its description.

    Raises:
        BackupDamaged: The file is not an intact backup.
        BackupUnsuitable: A newer release wrote it.
        BackupFailed: The file cannot be read.
    """
    try:
        with path.open("rb") as file:
            header, offset = _read_header(file, path)
            size = path.stat().st_size
            expected = offset + header.state_size + _DIGEST_BYTES
            if size != expected:
                more = "truncated" if size < expected else "longer than its header says"
                raise BackupDamaged(
                    f"{path} is {more}: {size} bytes instead of {expected}; download or upload it "
                    "again"
                )
            _check_digests(file, path, header, offset)
    except OSError as error:
        raise BackupFailed(f"cannot read the backup {path}: {error}") from error
    return BackupFile(path, header, offset, size)


def read_header(path: Path) -> BackupHeader:
    """Return a backup's header without verifying the rest of the file."""
    try:
        with path.open("rb") as file:
            return _read_header(file, path)[0]
    except OSError as error:
        raise BackupFailed(f"cannot read the backup {path}: {error}") from error


def _read_header(file: BinaryIO, path: Path) -> tuple[BackupHeader, int]:
    head = file.read(_HEAD.size)
    if len(head) < _HEAD.size or not head.startswith(_MAGIC):
        raise BackupDamaged(f"{path} is not a conveyor-raft backup, or its header is damaged")
    _, version, length = _HEAD.unpack(head)
    if version != FORMAT_VERSION:
        raise BackupUnsuitable(
            f"{path} has format version {version}, but this release supports {FORMAT_VERSION}; "
            "use the release that wrote it, or a newer one"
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
        raise BackupDamaged(
            f"{path} is damaged: its digest does not match; download or upload it again"
        )
