"""Validates and stores edits of dead letters.

Segments are append-only, so an edited dead letter is a file `<number>.edit` beside them, with one
entry that replaces the segment's. Its number and record ID stay the same.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import replace
from hashlib import sha256
from pathlib import Path

from google.protobuf.message import DecodeError

from conveyor_grpc.errors import ConflictError, InvalidRequestError
from conveyor_grpc.wire.dead_letters_pb2 import EditLetterRequest
from conveyor_sdk.carrier import RECORD_BYTES_MAX, record_field
from conveyor_sdk.wire.record_pb2 import Record
from conveyor_sidecar.core.stage.bad_rows import table_rows
from conveyor_sidecar.dead_letters.dead_letter import DeadLetter, read_numbered
from conveyor_sidecar.identity import sync_directory


def edited(letter: DeadLetter, request: EditLetterRequest, who: str, now_ms: int) -> DeadLetter:
    """Return a dead letter with the requested record.

    Raises:
        ConflictError: The dead letter has changed since the caller read it.
        InvalidRequestError: The result could not be redriven.
    """
    original, record = letter.unedited or letter.record, request.record
    if not original or letter.kind == "oversize":
        raise InvalidRequestError("this dead letter cannot be redriven, so it cannot be edited")
    if sha256(letter.record).hexdigest() != request.expected_sha256:
        by = f" by {letter.edited_by}" if letter.edited_by else ""
        raise ConflictError(f"the dead letter has been edited{by} since you read it")
    if not record or len(record_field(record)) > RECORD_BYTES_MAX:
        raise InvalidRequestError(
            f"the edited record has {len(record)} bytes; it must have 1 to {RECORD_BYTES_MAX}"
        )
    try:
        Record.FromString(record)
    except DecodeError:
        raise InvalidRequestError("the edited record is not a valid Record message") from None
    if table_rows(record) != table_rows(original):  # The IDs of rows derive from their indexes.
        raise InvalidRequestError("an edit cannot add or remove the rows of a table")
    letter = replace(letter, record=record, size=len(record))
    if record == original:
        return replace(letter, unedited=b"", edited_by="", edited_at_ms=0)
    return replace(letter, unedited=original, edited_by=who, edited_at_ms=now_ms)


class Edits:
    """The edited dead letters of one pipeline. Methods block and must be called serially.

    Attributes:
        sizes: The size of each file, by the dead letter's number.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        files = [path for path in directory.glob("*.edit") if path.stem.isdigit()]
        self.sizes = {int(path.stem): path.stat().st_size for path in files}

    def applied(self, number: int, letter: DeadLetter) -> DeadLetter:
        """Return the current version of a segment's entry.

        If the edit is corrupt, the result has no record, so that no redrive sends the original.
        """
        if number not in self.sizes:
            return letter
        for _, found in read_numbered([self._path(number)]):
            if isinstance(found, DeadLetter):
                return found
        return replace(letter, record=b"", unedited=letter.unedited or letter.record)

    def put(self, number: int, entry: bytes) -> None:
        """Replace a dead letter atomically and durably."""
        fresh = self._directory / "edit.new"
        try:
            with fresh.open("wb") as handle:
                handle.write(entry)
                handle.flush()
                os.fsync(handle.fileno())
            fresh.replace(self._path(number))
        finally:
            fresh.unlink(missing_ok=True)
        self.sizes[number] = len(entry)
        sync_directory(self._directory)

    def prune(self, is_stored: Callable[[int], bool]) -> None:
        """Delete the edits of dead letters that are gone."""
        for number in [number for number in self.sizes if not is_stored(number)]:
            self._path(number).unlink(missing_ok=True)
            del self.sizes[number]

    def _path(self, number: int) -> Path:
        return self._directory / f"{number}.edit"
