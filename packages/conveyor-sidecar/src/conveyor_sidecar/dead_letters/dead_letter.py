"""A dead letter and its on-disk format.

Each pipeline has a directory of segment files:

```text
<data dir>/dead-letters/<pipeline>/<number of the first entry, 20 digits>.letters

entry   = length u32 | crc32 u32 | header_length u32 | header | record   (little endian)
length  = bytes after the crc; crc = zlib.crc32 of the same bytes
header  = one JSON object, UTF-8 (the fields of DeadLetter except record; bytes in base64)
record  = the serialized conveyor.service.v1.Record as received; empty for a tombstone
```

A dead letter's number is its segment's number plus its index in the segment. Corruption before a
segment's tail is not repaired: the reader reports it and continues with the next segment.
"""

from __future__ import annotations

import base64
import json
import struct
import zlib
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass, field, fields
from pathlib import Path
from typing import IO, Any

_ENTRY = struct.Struct("<III")
_PREFIX = struct.Struct("<II")
_SUFFIX = ".letters"
_ENTRY_BYTES_MAX = 32 * 1024 * 1024
_REASON_CHARACTERS_MAX = 4 * 1024
_DETAIL_CHARACTERS_MAX = 16 * 1024


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """A record that could not be processed, with the reason.

    `at_ms` is the wall time in Unix milliseconds. `incarnation` is the pipeline's incarnation if
    the record may be redriven under its original ID. Dead letters from release 0.2.0 and earlier
    have none, because transactional services have marked their IDs as written.

    `rows` is the number of rows that the dead letter counts as, which is above 1 only for a table.
    `row` is set for a row that was separated from a table, and is its index there.

    If an operator has edited the record, `unedited` is the original, and `edited_by` and
    `edited_at_ms` describe the latest edit.
    """

    pipeline: str
    stage: str
    reason: str
    at_ms: int
    kind: str = "reject"
    detail: str = ""
    attempts: int = 0
    source_stage: str = ""
    partition: str = ""
    replay_id: int = 0
    origin_term: int = 0
    ordinal: int = 0
    path: int = 0
    lineage: str = ""
    size: int = 0
    sha256: str = ""
    service: str = ""
    traceparent: str = ""
    record: bytes = field(default=b"", repr=False)
    incarnation: int | None = None
    rows: int = 1
    row: int | None = None
    unedited: bytes = field(default=b"", repr=False)
    edited_by: str = ""
    edited_at_ms: int = 0


@dataclass(frozen=True, slots=True)
class Damage:
    """An unreadable position in a segment. The entries before it were read."""

    segment: Path
    offset: int
    reason: str


def encode_entry(letter: DeadLetter) -> bytes:
    """Serialize a dead letter as a segment entry."""
    header = asdict(letter)
    record: bytes = header.pop("record")
    header["reason"] = letter.reason[:_REASON_CHARACTERS_MAX]
    header["detail"] = letter.detail[:_DETAIL_CHARACTERS_MAX]
    if letter.rows == 1:
        del header["rows"]
    if letter.row is None:
        del header["row"]
    if letter.unedited:
        header["unedited"] = base64.b64encode(letter.unedited).decode()
    else:
        del header["unedited"], header["edited_by"], header["edited_at_ms"]
    text = json.dumps(header, separators=(",", ":"), ensure_ascii=False).encode()
    body = len(text).to_bytes(4, "little") + text + record
    return _PREFIX.pack(len(body), zlib.crc32(body)) + body


def segment_name(number: int) -> str:
    """Return the name of the segment that starts with this number."""
    return f"{number:020d}{_SUFFIX}"


def segments(directory: Path) -> list[Path]:
    """Return a pipeline's segment files, oldest first."""
    return sorted(path for path in directory.glob(f"*{_SUFFIX}") if path.stem.isdigit())


def read_dead_letters(directory: Path) -> Iterator[DeadLetter | Damage]:
    """Yield the dead letters in a pipeline's directory, oldest first.

    Corruption yields a `Damage`, and reading continues with the next segment.
    """
    for _, found in read_numbered(segments(directory)):
        yield found


def read_numbered(
    paths: Iterable[Path], first: int = 0
) -> Iterator[tuple[int, DeadLetter | Damage]]:
    """Yield numbered dead letters from `first` on, skipping deleted segments."""
    for path in paths:
        number, offset = int(path.stem), 0
        try:
            handle = path.open("rb")
        except FileNotFoundError:
            continue
        with handle:
            while (body := _next_body(handle)) is not None:
                if isinstance(body, str):
                    yield number, Damage(path, offset, body)
                    break
                if number >= first:
                    yield number, _decode(body)
                number += 1
                offset += _PREFIX.size + len(body)


def _next_body(handle: IO[bytes]) -> bytes | str | None:
    """Return the next entry's body, None at the end, or a description of corruption."""
    prefix = handle.read(_PREFIX.size)
    if not prefix:
        return None
    if len(prefix) < _PREFIX.size:
        return "torn entry at the end"
    length, crc = _PREFIX.unpack(prefix)
    if not _ENTRY.size - _PREFIX.size <= length <= _ENTRY_BYTES_MAX:
        return f"impossible entry length {length}"
    body = handle.read(length)
    if len(body) < length:
        return "torn entry at the end"
    if zlib.crc32(body) != crc:
        return "checksum does not match"
    return body


def _decode(body: bytes) -> DeadLetter:
    header_length = int.from_bytes(body[:4], "little")
    header: dict[str, Any] = json.loads(body[4 : 4 + header_length])
    known = {item.name for item in fields(DeadLetter)}
    values = {key: value for key, value in header.items() if key in known}
    if "unedited" in values:
        values["unedited"] = base64.b64decode(values["unedited"])
    return DeadLetter(**values, record=body[4 + header_length :])


def count_entries(path: Path) -> tuple[int, int]:
    """Return the number of intact entries and the file's length up to their end."""
    count, good = 0, 0
    with path.open("rb") as handle:
        while isinstance(body := _next_body(handle), bytes):
            count += 1
            good += _PREFIX.size + len(body)
    return count, good
