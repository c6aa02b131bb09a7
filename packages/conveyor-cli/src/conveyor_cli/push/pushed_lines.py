"""Records from a file or a pipe: lines of any text, or CSV with a header.

Text may start with a byte order mark, which also identifies UTF-16, and lines may end with LF, CRLF
or CR. Blank lines are not records.
"""

import asyncio
import json
import re
import threading
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import CancelledError
from contextlib import suppress
from datetime import UTC, datetime
from typing import IO, Any

from conveyor_sdk import Record
from conveyor_sdk.readers.csv.reader import CsvError, CsvOptions, CsvReader
from conveyor_sdk.readers.csv.text_lines import NotTextError, TextLines

Value = str | dict[str, Any]
LINES_TOGETHER = 1_000
"""The batch size for files. Pipes are not batched, because they may be idle after any line."""
_JSON_DOCUMENT = re.compile(r"\s*(\[|\{|\[\s*\{(.*,)?)\s*")


class NoRecordError(ValueError):
    """A line cannot be converted into a record."""


_Some = list[tuple[int, Value | NoRecordError]]


def flag(name: str, value: object) -> str:
    """Return an option of the CSV reader as a command-line flag."""
    text = ",".join(value) if isinstance(value, list) else value
    return f"--{name.replace('_', '-')} {text}"


DETECTED = CsvOptions(spell=flag)


async def read(
    file: IO[bytes], *, as_csv: bool, options: CsvOptions = DETECTED
) -> AsyncIterator[tuple[int, Value | NoRecordError]]:
    """Yield what `values` yields, without blocking the event loop on a pipe.

    Raises:
        NoRecordError: As `values`, after all values before the error.
        OSError: The file cannot be read.
    """
    loop = asyncio.get_running_loop()
    come: asyncio.Queue[_Some | Exception | None] = asyncio.Queue(2)

    def put(what: _Some | Exception | None) -> None:
        asyncio.run_coroutine_threadsafe(come.put(what), loop).result()

    def read_all() -> None:
        with suppress(RuntimeError, CancelledError):  # The event loop has closed.
            some: _Some = []
            end = None
            try:
                size = LINES_TOGETHER if file.seekable() else 1
                for one in values(file, as_csv=as_csv, options=options):
                    some.append(one)
                    if len(some) == size:
                        put(some)
                        some = []
            except (NoRecordError, OSError) as error:
                end = error
            put(some)
            put(end)

    threading.Thread(target=read_all, name="read lines", daemon=True).start()
    while (some := await come.get()) is not None:
        if isinstance(some, Exception):
            raise some
        for one in some:
            yield one


def values(
    file: IO[bytes], *, as_csv: bool, options: CsvOptions = DETECTED
) -> Iterator[tuple[int, Value | NoRecordError]]:
    """Yield each line of text or CSV row, with the number of its last line.

    A row with more cells than the header is yielded as an error instead of being raised.

    Raises:
        NoRecordError: The input is not text, or not CSV.
    """
    number = 0
    try:
        if as_csv:
            reader = CsvReader(file, options)
            for row, extra in reader.rows():
                yield reader.line, NoRecordError("more fields than the header") if extra else row
            return
        for number, line in enumerate(TextLines(file, options.encoding), 1):
            if number == 1 and _JSON_DOCUMENT.fullmatch(line.text):
                raise NoRecordError(
                    "the input is one JSON document on several lines, but each line becomes a"
                    " record. Convert it to JSON lines, for example with jq -c '.[]'"
                )
            if line.text.strip():
                # Files that were concatenated have byte order marks between their lines.
                yield number, line.text.rstrip("\r\n").removeprefix("\ufeff")
    except CsvError as error:
        raise NoRecordError(f"the input {error}") from error
    except NotTextError as error:
        raise NoRecordError(
            f"line {number + 1}: the input {error}. Specify its encoding with --encoding NAME"
        ) from error


def record_of(value: Value, *, key: str = "", time: str = "") -> Record[Any]:
    """Build a record from a line or row.

    Args:
        value: The record's value.
        key: The JSON field or CSV column that holds the record's key.
        time: The field or column that holds the event time in ISO 8601. The default zone is UTC.

    Raises:
        NoRecordError: A field is missing, or the time is invalid.
    """
    fields: Any = value
    if isinstance(value, str) and (key or time):
        try:
            fields = json.loads(value)
        except json.JSONDecodeError as error:
            raise NoRecordError(f"this is not JSON: {error.msg} at column {error.colno}") from error
        except (ValueError, RecursionError) as error:
            raise NoRecordError(f"this is not JSON: {error}") from error
    return Record(
        value,
        key=_field(fields, key) if key else b"",
        event_time=_moment(_field(fields, time)) if time else None,
    )


def _field(fields: Any, name: str) -> str:
    found = fields.get(name) if isinstance(fields, dict) else None
    if found is None:
        raise NoRecordError(f"the field {name!r} is missing")
    return found if isinstance(found, str) else json.dumps(found, ensure_ascii=False)


def _moment(text: str) -> datetime:
    try:
        found = datetime.fromisoformat(text.strip())
    except ValueError as error:
        raise NoRecordError(
            f"{text!r} is not a valid time; use the form 2026-01-31T12:00:00Z"
        ) from error
    return found if found.tzinfo else found.replace(tzinfo=UTC)
