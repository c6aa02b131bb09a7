"""Reads a reference table from files.

One bad row fails the whole read, because a join would silently miss that row.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from itertools import islice

import pyarrow as pa

from conveyor_connectors.files.access import location_of
from conveyor_connectors.files.casting import arrow_type
from conveyor_connectors.files.contents import Scratch
from conveyor_connectors.files.file_reader import FILE_ERRORS, fault_of, open_content, verify
from conveyor_connectors.files.formats import Content, CsvContent, ParquetContent
from conveyor_connectors.files.locations import Opened, printable
from conveyor_connectors.files.row_settings import RowSettings
from conveyor_connectors.files.rows import finished_rows
from conveyor_connectors.files.settings import SourceSettings
from conveyor_connectors.policy import Policy
from conveyor_connectors.query.references.settings import ReferenceTable
from conveyor_sdk import Busy

FILES_MAX = 10_000


def _fail(reason: str) -> None:
    raise Busy(reason)


def read_files(
    config: ReferenceTable | SourceSettings,
    policy: Policy,
    bytes_max: int,
    on_bad_row: Callable[[str], None] = _fail,
    file_rows: list[int] | None = None,
) -> pa.Table:
    """Return the rows of all matching files, with columns matched by name, or raise `Busy`.

    The number of rows in each file is appended to `file_rows`.
    """
    assert config.path is not None
    location = location_of(config.path, (), config.s3, policy, Scratch(None))
    with closing(location.files()) as listing:
        names = sorted(file.name for file in islice(listing, FILES_MAX + 1))
    if not 0 < len(names) <= FILES_MAX:
        count = f"more than {FILES_MAX:,}" if names else "no"
        raise Busy(f"{count} files match {config.path}; check `path`")
    tables, size = list[pa.Table](), 0
    with closing(location.open_each(names)) as files:
        for name, opened in zip(names, files, strict=True):
            if opened is None:
                raise Busy(f"{location.shown(name)} was removed before it was read")
            first = len(tables)
            with opened.file, ExitStack() as stack:
                for table in _tables(
                    name, location.shown(name), opened, config, stack, on_bad_row=on_bad_row
                ):
                    tables.append(table)
                    if (size := size + table.nbytes) > bytes_max:
                        raise Busy(f"{config.path} exceeds `maxMemory`; raise it, or set `columns`")
            if file_rows is not None:
                file_rows.append(sum(map(len, tables[first:])))
    try:
        whole = _united(list(filter(len, tables)) or tables)
    except pa.ArrowException as error:
        raise Busy(
            f"the columns of {config.path} conflict: {error}. Set `types` or `columns`"
        ) from None
    if not whole.num_columns:
        raise Busy(f"{config.path} is empty; if that is expected, declare its columns in `types`")
    return whole


def _tables(
    name: str,
    path: str,
    opened: Opened,
    settings: RowSettings,
    stack: ExitStack,
    *,
    on_bad_row: Callable[[str], None],
) -> Iterator[pa.Table]:
    try:
        content = open_content(name, opened.file, settings, Scratch(None), stack)
        if not opened.size or (isinstance(content, CsvContent) and not content.header.names):
            raise Busy(  # A failed export leaves such a file.
                f"{path} is empty; for a table without rows, write a CSV header, or a blank line "
                "in JSON lines"
            )
        yield _without_rows(content, settings)
        for piece in finished_rows(content, 0, settings, printable(name), path):
            if piece.bad_rows:
                verify(opened)
            for bad in piece.bad_rows:
                on_bad_row(bad.reason)
            yield piece.table
        verify(opened)
    except FILE_ERRORS as error:
        raise Busy(f"{path} {fault_of(error, opened)}") from None


def _united(tables: list[pa.Table]) -> pa.Table:
    """Concatenate tables. As in SQL, the case of a column's name does not matter."""
    spellings: dict[str, str] = {}
    renamed = [
        one.rename_columns([spellings.setdefault(name.lower(), name) for name in one.column_names])
        for one in tables
    ]
    return pa.concat_tables(renamed, promote_options="permissive")


def _without_rows(content: Content, settings: RowSettings) -> pa.Table:
    header = content.header if isinstance(content, CsvContent | ParquetContent) else ()
    types = {field.name: field.type for field in header}
    types |= {name: arrow_type(cast) for name, cast in settings.types.items()}
    fields = [(name, types.get(name, pa.null())) for name in settings.columns or types]
    added = [(settings.file_column, pa.string()), (settings.line_column, pa.int64())]
    return pa.table({name: pa.nulls(0, kind) for name, kind in fields + added if name is not None})
