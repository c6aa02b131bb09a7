"""The `files` source."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing, closing
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.files.access import check_access, location_of
from conveyor_connectors.files.locations import Location
from conveyor_connectors.files.settings import SourceSettings
from conveyor_connectors.shared.locations.s3 import is_s3
from conveyor_connectors.stage import Stage
from conveyor_sdk import Context, Source, source

if TYPE_CHECKING:
    from conveyor_connectors.files.contents import Scratch


PRUNE_EVERY_S = 3600.0
CHECKED_FILES = 1000
INSPECTED_OBJECTS = 16
"""The number of objects whose first event time is requested at once."""


class FilesSource(SourceSettings, Connector):
    """Reads CSV, JSON lines, Parquet and Excel files from a directory or from S3.

    Files are read in the order of their names, and a file that arrives late is read next. A journal
    in the host's `CONVEYOR_STATE` records each file before its rows are sent, so the source
    supports exactly-once delivery. Keep a file until its rows are committed: if it changes or
    disappears earlier, the source waits. `conveyor seek PIPELINE --to start` reads all files again.

    A bad row becomes a dead letter that names the file and the line. A file that cannot be read,
    such as a truncated archive or a CSV file with an ambiguous header, holds up the files after it,
    and `conveyor why` says what to do. So does a file whose first rows, at least 20, are all bad.
    Titles and comments above a header are skipped, but a row of totals below it is data.

    A file is identified by its name, so a renamed file is read again. If a file is removed and its
    name returns with other content, it counts as new, provided that a listing saw the gap. To
    deliver a file safely, write it as `NAME.tmp` and rename it when it is complete.

    The source has one partition. It can move to another host only if `CONVEYOR_STATE` is a
    PostgreSQL URL. Objects and compressed files are first copied to the state directory, or with
    PostgreSQL to `TMPDIR`, which needs room for the largest file, both compressed and expanded.

    An Excel sheet is held in memory, and is limited to 20 million cells. Its cells are read without
    their display formats, and formulas are not calculated: one without a stored result is null. A
    row with an error value, such as `#N/A`, is a dead letter unless `nullValues` lists the value.
    In the old `.xls` format, an error value cannot be detected and is null.
    """

    connector_type = ConnectorType("files", "source", ("pyarrow", "python_calamine"), extra="files")
    guarantee = "exactly once"
    example = 'path: "inbox/*.csv"\nwatch: true\ntypes: {quantity: integer, day: date}'

    def build(self, stage: Stage) -> Source:
        """Return the source."""
        from conveyor_connectors.files import history  # noqa: PLC0415
        from conveyor_connectors.files.contents import Scratch  # noqa: PLC0415
        from conveyor_connectors.files.file_reader import FileReader, Rules  # noqa: PLC0415
        from conveyor_connectors.files.first_times import first_time  # noqa: PLC0415
        from conveyor_connectors.files.reading import Reading  # noqa: PLC0415
        from conveyor_connectors.files.unread_files import KnownTimes, UnreadFiles  # noqa: PLC0415
        from conveyor_connectors.shared.journal.journal import Journal  # noqa: PLC0415

        check_access(self.path, stage.policy)
        journal = Journal(stage, history.TABLES)
        prune_at, times = 0.0, KnownTimes()

        @source(
            name=stage.service,
            bounded=not self.watch,
            stable_offsets=True,
            key=self.key,
            event_time=self.event_time,
            origin=f"journal {journal.id}",
        )
        async def files(resume: int | None, ctx: Context) -> AsyncIterator[object]:
            first, scratch = int(resume or 0), Scratch(journal.directory)
            known = await history.History.open(journal, ctx, first)
            location = await asyncio.to_thread(self._location, stage, scratch)
            settles = self.watch and not is_s3(self.path)
            rules = Rules(self.settle_ms / 1000 if settles else None, self.changed)
            reader = FileReader(location, self, rules, scratch, known.end)
            interval_ms = self.interval_ms or (10_000 if is_s3(self.path) else 1000)
            unread = None
            if self.event_time and not self.watch:
                inspect = partial(first_time, location=location, settings=self, scratch=scratch)
                unread = UnreadFiles(inspect, times, INSPECTED_OBJECTS if is_s3(self.path) else 1)
            reading = Reading(self.path, location, reader, known, unread)
            items = reading.items(first, interval_ms / 1000 if self.watch else None)
            try:
                async with aclosing(items):
                    async for item in items:
                        yield item
            finally:
                scratch.stopped.set()

        @files.ended
        async def prune(position: int) -> None:
            nonlocal prune_at
            if time.monotonic() >= prune_at:
                prune_at = time.monotonic() + PRUNE_EVERY_S
                await history.prune(journal, int(position))

        files.offsets_have_gaps = True
        return files

    def check(self, stage: Stage) -> Sequence[Finding]:
        """List the first files."""
        from conveyor_connectors.files.contents import Scratch  # noqa: PLC0415

        check_access(self.path, stage.policy)
        location = self._location(stage, Scratch(None))
        with closing(location.files()) as files:
            listed = list(islice(files, CHECKED_FILES))
        if not listed:
            return [Finding("files", "warning", f"no file matches {self.path}", "Check `path`.")]
        for name, _, size in listed:
            if size and self.format_of(name) is None:
                message = f"{location.shown(name)} has no known extension"
                return [Finding("files", "error", message, "Set `format`, or `exclude` the file.")]
        count = f"at least {len(listed)}" if len(listed) == CHECKED_FILES else len(listed)
        return [Finding("files", "ok", f"files that match {self.path}: {count}")]

    def _location(self, stage: Stage, scratch: Scratch) -> Location:
        return location_of(self.path, self.exclude, self.s3, stage.policy, scratch)
