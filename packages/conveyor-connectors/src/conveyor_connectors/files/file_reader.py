"""`FileReader`, which gives new files their offsets and repeats the files in the journal."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from typing import BinaryIO, NamedTuple

import pyarrow as pa

from conveyor_connectors.files import contents, formats
from conveyor_connectors.files.batches import Batch
from conveyor_connectors.files.formats import Content
from conveyor_connectors.files.history import Candidate, Entry, Version
from conveyor_connectors.files.locations import RETRY_S, Location, Opened, printable
from conveyor_connectors.files.row_settings import COMPRESSED, RowSettings
from conveyor_connectors.files.rows import finished_rows
from conveyor_sdk import Busy
from conveyor_sdk.readers.columns import UnreadableError
from conveyor_sdk.readers.csv.reader import CsvError

UNTERMINATED_SETTLES = 5
"""A text file that ends within a line must stay unchanged for this many times `settle`."""

FILE_ERRORS = (UnreadableError, CsvError, OSError, EOFError, pa.ArrowException)

Batches = Generator[Batch, None, None]

_log = logging.getLogger("conveyor_connectors.files")


class Rules(NamedTuple):
    """When a file is read: `settle` in seconds or None not to wait, and `changed`."""

    settle_s: float | None
    changed: str


class FileReader:
    """Reads files in batches, for one open partition. Its generators block, and raise `Busy`.

    Args:
        location: Where the files are.
        settings: How they are parsed.
        rules: When they are read.
        scratch: Makes temporary copies.
        end: The first free offset.
    """

    def __init__(
        self,
        location: Location,
        settings: RowSettings,
        rules: Rules,
        scratch: contents.Scratch,
        end: int,
    ) -> None:
        self._location, self._settings, self._rules = location, settings, rules
        self._scratch, self._end = scratch, end

    def read(self, candidates: Sequence[Candidate]) -> Batches:
        """Read the new and changed files that are complete."""
        settle_s = self._rules.settle_s or 0
        settled = [one for one in candidates if one.quiet_s >= settle_s]
        return self._each(
            [one.file.name for one in settled], lambda n, opened: self._new(settled[n], opened)
        )

    def repeat(self, entries: Sequence[Entry], resume: int) -> Batches:
        """Read the rows of entries again, from an offset on."""
        return self._each(
            [one.file.name for one in entries],
            lambda n, opened: self._repeated(entries[n], opened, resume),
        )

    def _each(self, names: Sequence[str], read: Callable[[int, Opened | None], Batches]) -> Batches:
        """Combine the batches of files. An error follows the rows before it."""
        if not names:
            return
        batch = Batch()
        try:
            with closing(self._location.open_each(names)) as files:
                for index, opened in enumerate(files):
                    with ExitStack() as stack:
                        if opened is not None:
                            stack.enter_context(opened.file)
                        for part in stack.enter_context(closing(read(index, opened))):
                            batch.extend(part)
                            if batch.is_full:
                                yield batch
                                batch = Batch()
        except Busy:
            yield batch
            raise
        yield batch

    def _new(self, candidate: Candidate, opened: Opened | None) -> Batches:
        name, earlier = candidate.file.name, candidate.earlier
        if opened is None:
            _log.warning("%s was removed before it was read", self._location.shown(name))
            return
        if not self._is_complete(candidate, opened):
            return
        checksum = contents.checksum(opened.file, opened.size)
        version, skip = Version(name, opened.version, opened.size, checksum), 0
        if earlier is not None and _has_grown(opened, earlier) and self._is_text(name, opened):
            skip = earlier.size if _ends_line(opened.file, earlier.size) else 0
        if earlier is not None and earlier.size and not skip:
            is_replaced = candidate.was_gone or self._rules.changed == "reread"
            if _is_same(opened, earlier) or (self._rules.changed == "ignore" and not is_replaced):
                yield Batch(seen=[version], stored_bytes=opened.size)
                return
            if not is_replaced:
                raise Busy(
                    f"{self._location.shown(name)} has changed since it was read. Rename it or set "
                    "`changed: reread` to read all its rows again, or set `changed: ignore`",
                    after=RETRY_S,
                )
        entry = None
        with self._explained(name, opened, lambda: entry), ExitStack() as stack:
            content = open_content(name, opened.file, self._settings, self._scratch, stack)
            end = self._end + max(1, content.length - skip)
            planned = Entry(self._end, end, end, skip, version)
            for batch in self._batches(planned, content, opened, skip):
                if entry is None:
                    batch.entries = batch.entries or [planned]
                    batch.seen, entry, self._end = [version], planned, end
                yield batch

    def _repeated(self, entry: Entry, opened: Opened | None, resume: int) -> Batches:
        name = entry.file.name
        if opened is None:
            raise self._interrupted(entry, "was removed before all its rows were committed")
        with self._explained(name, opened, lambda: entry), ExitStack() as stack:
            file = opened.file
            if _has_grown(opened, entry.file):
                file = self._scratch.copy(contents.chunks_of(file, entry.file.size))
                stack.enter_context(file)
            elif not _is_same(opened, entry.file):
                raise self._interrupted(entry, "changed before all its rows were committed")
            content = open_content(name, file, self._settings, self._scratch, stack)
            if max(1, content.length - entry.skip) != entry.end - entry.first:
                raise self._interrupted(entry, "now has other rows; `format` may have changed")
            start = entry.skip + max(0, resume - entry.first)
            for batch in self._batches(entry, content, opened, start):
                batch.entries = [one for one in batch.entries if one != entry]
                batch.stored_bytes = 0
                yield batch

    def _batches(self, entry: Entry, content: Content, opened: Opened, start: int) -> Batches:
        """Yield the rows of a file. The last batch has the entry with its final `stop`."""
        name, shift = entry.file.name, entry.first - entry.skip
        path = self._location.shown(name)
        batch, stop, done = Batch(), start, 0.0
        for piece in finished_rows(content, start, self._settings, printable(name), path):
            if batch.is_full:
                verify(opened)
                batch.stored_bytes = opened.size * stop / content.length - done
                done += batch.stored_bytes
                yield batch
                batch = Batch()
            batch.add(piece, shift)
            stop = 1 + max([*piece.places[-1:].tolist(), *(one.offset for one in piece.bad_rows)])
        verify(opened)
        batch.entries = [entry._replace(stop=stop + shift if stop > entry.skip else 0)]
        batch.stored_bytes = opened.size - done
        yield batch

    def _is_text(self, name: str, opened: Opened) -> bool:
        is_text = self._settings.format_of(name) in ("csv", "jsonl")
        return is_text and not contents.compression_of(opened.file)

    def _is_complete(self, candidate: Candidate, opened: Opened) -> bool:
        settle_s = self._rules.settle_s
        if settle_s is None:
            return True
        if opened.version != candidate.file.version:
            return False
        return (
            candidate.quiet_s >= UNTERMINATED_SETTLES * settle_s
            or not self._is_text(candidate.file.name, opened)
            or _ends_line(opened.file, opened.size)
        )

    @contextmanager
    def _explained(
        self, name: str, opened: Opened, sent: Callable[[], Entry | None]
    ) -> Iterator[None]:
        """Turn a file's errors into `Busy`. `sent` returns its entry once rows of it were sent."""
        try:
            yield
        except FILE_ERRORS as error:
            why = fault_of(error, opened)
            if (entry := sent()) is not None:
                raise self._interrupted(entry, why) from None
            raise Busy(
                f"{self._location.shown(name)} {why.rstrip('.')}. No row of it was sent, and later "
                "files wait until you correct it, remove it or list it in `exclude`",
                after=RETRY_S,
            ) from None

    def _interrupted(self, entry: Entry, why: str) -> Busy:
        return Busy(
            f"{self._location.shown(entry.file.name)} {why.rstrip('.')}. Some of its rows may have "
            "been sent, so only the same version can be continued. To skip the rest of it, run "
            f"`conveyor seek PIPELINE --to {entry.end}`, and supply the missing rows in a new file",
            after=RETRY_S,
        )


_CHANGED = "changed while it was being read"


def open_content(
    name: str, file: BinaryIO, settings: RowSettings, scratch: contents.Scratch, stack: ExitStack
) -> Content:
    """Return a file's content in its format. `stack` closes the copy of a compressed file."""
    size = os.fstat(file.fileno()).st_size
    kind = settings.format_of(name) or (None if size else "csv")
    if kind is None:
        raise UnreadableError(
            "has no known extension. Set `format` to csv, jsonl, parquet or excel"
        )
    if compression := contents.compression_of(file):
        chunks = contents.expanded(file, compression, settings.max_expansion)
        file = stack.enter_context(scratch.copy(chunks))
        if contents.compression_of(file):
            raise UnreadableError("is compressed twice")
    elif size < 4 and name.lower().endswith(COMPRESSED):
        raise UnreadableError("is a truncated archive")
    file.seek(0)
    if kind == "excel":
        from conveyor_connectors.files.excel import ExcelContent  # noqa: PLC0415

        return ExcelContent(file, settings)
    if kind == "parquet":
        return formats.ParquetContent(file, settings)
    return (formats.CsvContent if kind == "csv" else formats.JsonlContent)(file, settings)


def fault_of(error: Exception, opened: Opened) -> str:
    """Explain one of `FILE_ERRORS`, in words that follow the file's name."""
    if opened.has_changed():
        return _CHANGED
    is_explained = isinstance(error, UnreadableError | CsvError)
    return formats.in_manifest_terms(str(error) if is_explained else f"is damaged: {error}")


def verify(opened: Opened) -> None:
    """Raise `UnreadableError` if a file was written since it was opened."""
    if opened.has_changed():
        raise UnreadableError(_CHANGED)


def _is_same(opened: Opened, earlier: Version) -> bool:
    """Whether a file has the same content. A sampled checksum is not enough to prove that."""
    if opened.version == earlier.version and opened.size > contents.CHECKED_BYTES:
        return True
    is_comparable = opened.size == earlier.size <= contents.CHECKED_BYTES
    return is_comparable and contents.checksum(opened.file, opened.size) == earlier.checksum


def _has_grown(opened: Opened, earlier: Version) -> bool:
    is_longer = opened.size > earlier.size
    return is_longer and contents.checksum(opened.file, earlier.size) == earlier.checksum


def _ends_line(file: BinaryIO, size: int) -> bool:
    return not size or os.pread(file.fileno(), 1, size - 1) == b"\n"
