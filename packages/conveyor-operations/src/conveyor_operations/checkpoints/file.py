r"""The file of a checkpoint: JSON lines, compressed by gzip.

    {"conveyor_checkpoint": 1, "pipeline": "default/shop", ...}         the header
    ["per-hour", "windows 1h", "\"tea\"", 1767225600000000, ..., "17"]  an entry of a stage's state
    ...
    {"entries": 1204, "sha256": "..."}                                  of all lines before

Entries stand in the order of the stages in the header. A file without its last line is not whole:
whoever wrote it was interrupted.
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
"""The quickest: state is read while its pipeline rests."""


class CheckpointError(Exception):
    """A file is no checkpoint, or not a whole one; the text says which and why."""


class SavedPart(BaseModel):
    """Something that a checkpoint says."""

    model_config = ConfigDict(frozen=True, extra="ignore")


class SavedPosition(SavedPart):
    """Where a partition of a source stood; `position` None: at the beginning."""

    stage: str
    partition: str
    ordinal: int = 0
    position: str | None = None
    """In hexadecimal."""

    @classmethod
    def of(cls, position: Position) -> SavedPosition:
        """Return what a router has told."""
        known = position.position.hex() if position.HasField("position") else None
        return cls(
            stage=position.stage,
            partition=position.partition,
            ordinal=position.ordinal,
            position=known,
        )

    def message(self) -> Position:
        """Return it as a router takes it."""
        found = Position(stage=self.stage, partition=self.partition, ordinal=self.ordinal)
        if self.position is not None:
            found.position = bytes.fromhex(self.position)
        return found


class SavedStage(SavedPart):
    """A transform whose state is in the file."""

    stage: str
    service: str
    own_tables: bool = False
    """It also writes tables by itself, which are not."""


class Header(SavedPart):
    """What a checkpoint is of."""

    conveyor_checkpoint: int = FORMAT
    pipeline: str
    """With its namespace."""
    taken_ms: int
    document: Mapping[str, Any]
    """The pipeline's, as it was."""
    positions: Sequence[SavedPosition] = Field(default=())
    stages: Sequence[SavedStage] = Field(default=())
    incarnation: int = 0
    """Of the pipeline; 0 in checkpoints from before stages could be renamed."""
    storage_ids: Mapping[str, str] = Field(default_factory=dict)
    """By stage, where it differs from the ID: it identifies a stage that is renamed later."""

    @model_serializer(mode="wrap")
    def _without_unused(self, serialize: SerializerFunctionWrapHandler) -> dict[str, Any]:
        later = {"incarnation", "storage_ids"}
        return {key: one for key, one in serialize(self).items() if one or key not in later}


H = TypeVar("H", bound=Header)


def parsed(name: str, text: bytes, kind: type[H], number: int) -> H:
    """Return what a checkpoint is of, by its first line.

    Args:
        name: Of the checkpoint.
        text: The line.
        kind: Of the header.
        number: Of the latest format that it can have.

    Raises:
        CheckpointError: It is none, or a later release has written it.
    """
    found = _json(name, text)
    known = found.get("conveyor_checkpoint") if isinstance(found, dict) else None
    if not isinstance(known, int):
        raise CheckpointError(f"{name} is no checkpoint of a pipeline")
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
        raise CheckpointError(f"{name} is no checkpoint") from error


class Entry(NamedTuple):
    """One entry of a stage's state, as `conveyor_sdk.state` keeps it."""

    stage: str
    name: str
    key: str
    start: int
    until: int
    value: str


class CheckpointWriter(AbstractContextManager["CheckpointWriter"]):
    """Writes a file, which is there when all of it is; a context manager.

    Args:
        path: It is replaced if it exists.
        header: The first line.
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
        """Write entries of a stage: the fields of `Entry` but for the first."""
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
        """Finish the file, or leave none if anything was raised."""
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
    """A file that was read to its end once, and is whole.

    Attributes:
        path: Of the file.
        header: What it is of.
        entries: How many each stage has.

    Raises:
        CheckpointError: It is not.
        OSError: It cannot be read.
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
            raise CheckpointError(f"{path} is not whole: its end is missing, or it was changed")

    @property
    def size(self) -> int:
        """How large it is."""
        return self.path.stat().st_size

    new_bytes = size
    """It shares nothing."""

    @property
    def stages(self) -> Sequence[str]:
        """Those of which it has something."""
        return [*self.entries]

    def mark_of(self, stage: str) -> str:
        """Return nothing: nobody was told of its moment."""
        return ""

    async def fetch(self, stages: Collection[str]) -> None:
        """Do nothing: all of it is here."""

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
            raise CheckpointError(f"{self.path} is no checkpoint, or a part is missing") from error

    def _entry(self, line: bytes) -> Entry:
        found = _json(f"{self.path}", line)
        if not isinstance(found, list) or len(found) != len(Entry._fields):
            raise CheckpointError(f"{self.path} has a line that is no entry: {line[:80]!r}")
        return Entry(*found)
