"""The settings of the `files` source and sink."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import AfterValidator, Field

from conveyor_connectors.connector import Settings
from conveyor_connectors.fields import ByteCount, DurationMs, Flag, Mark
from conveyor_connectors.files.row_settings import RowSettings
from conveyor_connectors.shared.locations.s3 import S3Settings, checked_path
from conveyor_connectors.shared.locations.settings import Location
from conveyor_registry.model.units import Within


class _Selection(Settings):
    """Which files are read, and when."""

    path: Annotated[str, AfterValidator(checked_path), Mark.PATH, Mark.ORIGIN]
    """A file, a directory with its subdirectories, or a shell pattern such as `inbox/**/*.csv`,
    locally or after `s3://BUCKET/`. Unless the pattern spells them out, names are skipped that
    start with `.`, `_` or `~$`, or end with `.tmp`, `.part`, `.partial`, `.filepart` or
    `.crdownload`.
    """
    exclude: tuple[str, ...] = ()
    """Names or shell patterns of files to skip, such as `README.md` or `old/*`."""
    watch: Flag = False
    """Whether to keep listing `path` for new files. Otherwise the source finishes."""
    interval_ms: Annotated[DurationMs, Field(gt=0)] | None = None
    """With `watch`: the pause between listings. Defaults to 1s, and to 10s on S3."""
    settle_ms: DurationMs = 2000
    """With `watch`: how long a local file must stay unchanged before it is read. A text file whose
    last line has no line break waits five times as long.
    """
    changed: Literal["stop", "reread", "ignore"] = "stop"
    """What to do when a file that was read is overwritten: wait for you, read all its rows again,
    or skip it. Lines that are appended to an uncompressed text file are read once, provided that
    the file ended with a line feed and is not UTF-16. Otherwise it counts as overwritten.
    """
    s3: S3Settings = Field(default_factory=S3Settings)
    """The server and credentials for an `s3://` path."""


class SourceSettings(RowSettings, _Selection):
    """The settings of the `files` source."""


class SinkSettings(Location):
    """The settings of the `files` sink."""

    format: Literal["parquet", "csv", "jsonl"] = "parquet"
    """The format of the files. Records must be JSON objects."""
    compression: Literal["none", "gzip", "zstd"] | None = None
    """Defaults to Snappy for Parquet, and otherwise to none."""
    partition_by: tuple[str, ...] = ()
    """Columns whose values name the directories, as in `country=DE/`. Files keep these columns."""
    name: Annotated[str, Field(pattern=r"^[A-Za-z0-9][A-Za-z0-9_-]{0,63}$"), Mark.ADVANCED] = "part"
    """The start of each file's name."""
    max_size: Annotated[ByteCount, Within("1KiB", "1GiB")] = 64 << 20
    """Rolls all directories when one has this much data. A file is built in memory."""
    max_age_ms: Annotated[DurationMs, Within("100ms", "1d")] = 60_000
    """Rolls all directories when a record has waited this long."""
