r"""The single-file checkpoint format: gzip-compressed JSON lines.

```text
{"conveyor_checkpoint": 1, "pipeline": "default/shop", ...}         the header
["per-hour", "windows 1h", "\"tea\"", 1767225600000000, ..., "17"]  one state entry
...
{"entries": 1204, "sha256": "..."}                                  covers all earlier lines
```

Entries are in the order of the stages in the header. A file without the last line is incomplete,
because its writer was interrupted.
"""

from __future__ import annotations

import gzip
import hashlib
import os
import zlib
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from types import TracebackType
from typing import Any, NamedTuple, TypeVar

from pydantic import (
    BaseModel,
    ConfigDict,
    Field,
    SerializerFunctionWrapHandler,
    ValidationError,
    model_serializer,
)

from conveyor_grpc.wire.checkpoint_pb2 import Position
from conveyor_sdk.values import json_text

SUFFIX = ".checkpoint"
FORMAT = 1
_COMPRESSION = 1
"""The fastest level, because state may be read while the pipeline is paused."""


class CheckpointError(Exception):
    """A file is not a checkpoint, or is incomplete or corrupt."""


class SavedPart(BaseModel):
    """Base class for the JSON objects in a checkpoint. Unknown keys are ignored."""

    model_config = ConfigDict(frozen=True, extra="ignore")


class SavedPosition(SavedPart):
    """The position of a source partition. A `position` of None means the beginning."""

    stage: str
    partition: str
    ordinal: int = 0
    position: str | None = None
    """The source's position bytes in hexadecimal."""

    @classmethod
    def of(cls, position: Position) -> SavedPosition:
        """Convert from the protocol message."""
        known = position.position.hex() if position.HasField("position") else None
        return cls(
            stage=position.stage,
            partition=position.partition,
            ordinal=position.ordinal,
            position=known,
        )

    def message(self) -> Position:
        """Convert to the protocol message."""
        found = Position(stage=self.stage, partition=self.partition, ordinal=self.ordinal)
        if self.position is not None:
            found.position = bytes.fromhex(self.position)
        return found


class SavedStage(SavedPart):
    """A transform whose state is in the checkpoint."""

    stage: str
    service: str
    own_tables: bool = False
    """Whether the handler also writes its own tables, which the checkpoint does not include."""


class Header(SavedPart):
    """A checkpoint's metadata: the pipeline, its document, its positions and its stateful
    stages.
    """

    conveyor_checkpoint: int = FORMAT
    pipeline: str
    """The pipeline's name, as `NAMESPACE/NAME`."""
    taken_ms: int
    document: Mapping[str, Any]
    """The pipeline's document at the time of the checkpoint."""
    positions: Sequence[SavedPosition] = Field(default=())
    stages: Sequence[SavedStage] = Field(default=())
    incarnation: int = 0
    """The pipeline's incarnation; 0 in checkpoints that predate stage renames."""
    storage_ids: Mapping[str, str] = Field(default_factory=dict)
    """Each storage ID that differs from its stage's ID. It identifies the stage after a rename."""

    @model_serializer(mode="wrap")
    def _without_unused(self, serialize: SerializerFunctionWrapHandler) -> dict[str, Any]:
        later = {"incarnation", "storage_ids"}
        return {key: one for key, one in serialize(self).items() if one or key not in later}


H = TypeVar("H", bound=Header)


def parsed(name: str, text: bytes, kind: type[H], number: int) -> H:
    """Parse a checkpoint's header line.

    Args:
        name: The checkpoint's name, for error messages.
        text: The header line.
        kind: The header class.
        number: The newest format version that `kind` can read.

    Raises:
        CheckpointError: The line is not a header, or a newer release wrote it.
    """
    found = _json(name, text)
    known = found.get("conveyor_checkpoint") if isinstance(found, dict) else None
    if not isinstance(known, int):
        raise CheckpointError(f"{name} is not a pipeline checkpoint")
    if known > number:
        raise CheckpointError(f"{name} was written by a later release of Conveyor")
    try:
        return kind.model_validate(found)
    except ValidationError as error:
        reason = error.errors()[0]
        place = ".".join(map(str, reason["loc"]))
        raise CheckpointError(f"{name}: {place}: {reason['msg']}") from error


def _json(name: str, line: bytes) -> Any:
    try:
        return json_text.loads(line)
    except ValueError as error:
        raise CheckpointError(f"{name} is not a checkpoint") from error


class Entry(NamedTuple):
    """One entry of a stage's state, as `conveyor_sdk.state` stores it."""

    stage: str
    name: str
    key: str
    start: int
    until: int
    value: str


class CheckpointWriter(AbstractContextManager["CheckpointWriter"]):
    """A context manager that writes a checkpoint file atomically.

    Args:
        path: The destination. An existing file is replaced.
        header: The checkpoint's metadata.
    """

    def __init__(self, path: Path, header: Header) -> None:
        self.entries = 0
        self._path = path
        self._unfinished = path.with_name(f".{path.name}.{os.getpid()}")
        path.parent.mkdir(parents=True, exist_ok=True)
        self._digest = hashlib.sha256()
        self._file = gzip.open(  # noqa: SIM115 - closed in __exit__
            self._unfinished, "wb", compresslevel=_COMPRESSION
        )
        self._write(json_text.dumps(header.model_dump(mode="json")))

    def add(self, stage: str, entries: Iterable[Sequence[object]]) -> None:
        """Write a stage's entries, each with the fields of `Entry` except `stage`."""
        lines = [json_text.dumps([stage, *one]) for one in entries]
        self.entries += len(lines)
        self._write(*lines)

    def _write(self, *lines: bytes) -> None:
        text = b"\n".join([*lines, b""])
        self._digest.update(text)
        self._file.write(text)

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Move the finished file into place, or discard it after an exception."""
        try:
            if error is None:
                told = {"entries": self.entries, "sha256": self._digest.hexdigest()}
                self._write(json_text.dumps(told))
            self._file.close()
            if error is None:
                with self._unfinished.open("rb") as written:
                    os.fsync(written.fileno())
                self._unfinished.replace(self._path)
        finally:
            self._unfinished.unlink(missing_ok=True)


class Checkpoint:
    """A single-file checkpoint. The constructor reads the whole file to verify its checksum.

    Attributes:
        path: The file.
        header: The checkpoint's metadata.
        entries: The number of state entries for each stage.

    Raises:
        CheckpointError: The file is incomplete or corrupt.
        OSError: The file cannot be read.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.entries: dict[str, int] = {}
        digest, last = hashlib.sha256(), b""
        lines = self._lines()
        first = next(lines, b"")
        digest.update(first)
        self.header = parsed(f"{path}", first, Header, FORMAT)
        for line in lines:
            digest.update(last)
            if last:
                stage = self._entry(last).stage
                self.entries[stage] = self.entries.get(stage, 0) + 1
            last = line
        told = {"entries": sum(self.entries.values()), "sha256": digest.hexdigest()}
        if not last or _json(f"{path}", last) != told:
            raise CheckpointError(f"{path} is corrupt: it was truncated or modified")

    @property
    def size(self) -> int:
        """The file's size in bytes."""
        return self.path.stat().st_size

    new_bytes = size
    """Equal to `size`, because a single file shares no data with other checkpoints."""

    @property
    def stages(self) -> Sequence[str]:
        """The stages that have state entries."""
        return [*self.entries]

    def mark_of(self, stage: str) -> str:
        """Return an empty string, because services keep no mark for a single-file checkpoint."""
        return ""

    async def fetch(self, stages: Collection[str]) -> None:
        """Do nothing, because the file already contains all state."""

    def of_stage(self, stage: str) -> Iterator[Entry]:
        """Yield the entries of a stage."""
        lines = self._lines()
        next(lines)
        for line in lines:
            if line.startswith(b"["):
                entry = self._entry(line)
                if entry.stage == stage:
                    yield entry

    def _lines(self) -> Iterator[bytes]:
        try:
            with gzip.open(self.path) as file:
                yield from file
        except (EOFError, gzip.BadGzipFile, zlib.error) as error:
            raise CheckpointError(f"{self.path} is not a checkpoint, or is truncated") from error

    def _entry(self, line: bytes) -> Entry:
        found = _json(f"{self.path}", line)
        if not isinstance(found, list) or len(found) != len(Entry._fields):
            raise CheckpointError(f"{self.path} has an invalid entry: {line[:80]!r}")
        return Entry(*found)
