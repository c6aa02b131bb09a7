"""The files of `conveyor sql`, read by the code of the `files` source."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import click
import pyarrow as pa
import yaml

from conveyor_cli.errors import CommandFailed
from conveyor_connectors.files.source import FilesSource
from conveyor_connectors.policy import Policy
from conveyor_connectors.query.references.files import read_files
from conveyor_connectors.validation import parse_config
from conveyor_registry.model import DocumentRefused
from conveyor_registry.model.names import NAME_PATTERN
from conveyor_registry.model.nested_config import flatten
from conveyor_sdk import Busy
from conveyor_sql.running.inputs import with_event_time
from conveyor_sql.running.names import spelled
from conveyor_sql.sandbox import MEMORY_BYTES

_NAMED = re.compile(r"([\w-]+)=(.+)", re.DOTALL)


class Sample(NamedTuple):
    """The rows of a stream or a table.

    Attributes:
        event_time: The column with the event times, if any.
        bad_rows: Why the source would dead-letter each of the other rows.
        is_csv: Whether any file is a CSV file, as far as its path or the settings tell.
        file_rows: The number of rows in each file.
    """

    rows: pa.Table
    event_time: str | None
    bad_rows: list[str]
    is_csv: bool
    file_rows: list[int]


class Samples:
    """Parses the command's arguments. An option without a name applies to every stream.

    Attributes:
        streams: The paths of each stream, by its lower-case name.
        references: Those of each reference table.
    """

    def __init__(
        self,
        files: Sequence[str],
        *,
        tables: Sequence[str],
        types: Sequence[str],
        times: Sequence[str],
        configs: Sequence[str],
    ) -> None:
        self.streams, self.references = _by_name(files), _by_name(tables)
        if self.references.keys() & {"input", *self.streams}:
            raise click.UsageError("write --table NAME=FILE, with a name that no input has")
        for name in self.streams:
            if not re.fullmatch(NAME_PATTERN, name):
                raise click.UsageError(f"{name!r} cannot be a stage ID; use only a-z, 0-9 and -")
        self._paths = self.streams | self.references
        self._configs: dict[str, dict[str, Any]] = {name: {} for name in self._paths}
        self._types: dict[str, dict[str, str]] = {name: {} for name in self._paths}
        for option in configs:
            names, text = self._targets(option, "=")
            for name in names:
                self._configs[name].update(_settings(text))
        for option in types:
            names, text = self._targets(option, ".")
            column, _, kind = text.rpartition("=")
            if not column:
                raise click.UsageError(f"--type {option}: write it like cents=integer")
            for name in names:
                self._types[name][column] = kind.lower()
        for option in times:
            names, column = self._targets(option, ".")
            for name in names:
                self._configs[name]["eventTime"] = column

    def event_times(self) -> dict[str, str]:
        """Return the event-time columns that the options declare, by stream."""
        return {name: one for name in self.streams if (one := self._configs[name].get("eventTime"))}

    def read(self, name: str, event_time: str | None = None) -> Sample:
        """Read a stream or a table. `event_time` is the column that a plan assumes.

        As in SQL, options may name a column in any case, so a first pass finds the spellings.
        """
        config = dict(self._configs[name])
        declared = config.pop("eventTime", "")
        sample = self._read(name, config)
        columns = sample.rows.column_names
        types = {spelled(one, columns) or one: kind for one, kind in self._types[name].items()}
        added = flatten({"types": types}) if types else {}
        if time := spelled(declared or event_time or "", columns) or declared:
            added["eventTime"] = time
        return self._read(name, config | added) if added else sample

    def _read(self, name: str, config: dict[str, Any]) -> Sample:
        parts, bad_rows, is_csv = [], list[str](), False
        policy, file_rows = Policy(read=("/",)), list[int]()
        try:
            for path in self._paths[name]:
                flat = config | {"path": path}
                source = parse_config(FilesSource, flat, written=flat)
                is_csv |= source.format_of(path) == "csv"
                parts.append(read_files(source, policy, MEMORY_BYTES, bad_rows.append, file_rows))
            rows = pa.concat_tables(parts, promote_options="permissive")
        except DocumentRefused as error:
            why = "; ".join(f"{one.where or 'config'}: {one.text}" for one in error.problems)
            raise click.UsageError(f"the settings of {name} are invalid: {why}") from None
        except (Busy, pa.ArrowException) as error:
            raise _unreadable(str(error)) from None
        if bad_rows and (name in self.references or not len(rows)):
            raise _unreadable(bad_rows[0])
        if time := config.get("eventTime"):
            rows = with_event_time(rows, time)  # A file without rows has only text columns.
        return Sample(rows, time, bad_rows, is_csv, file_rows)

    def _targets(self, option: str, separator: str) -> tuple[list[str], str]:
        name, _, rest = option.partition(separator)
        if rest and name.lower() in self._configs:
            return [name.lower()], rest
        return list(self.streams), option


def _unreadable(why: str) -> CommandFailed:
    hint = "correct the sample, or give settings of the `files` source with --config"
    if found := re.search(r"column '(.+?)': .*it has no offset", why):
        hint = (
            f"add --config '{{types: {{{found[1]}: {{type: time, timeZone: UTC}}}}}}', "
            f"or for dates --type {found[1]}=date"
        )
    return CommandFailed(why, next_move=hint)


def _by_name(arguments: Sequence[str]) -> dict[str, list[str]]:
    paths: dict[str, list[str]] = {}
    for argument in arguments:
        # A path such as `day=1/sales.csv` names no stream.
        named = None if Path(argument.partition("/")[0]).exists() else _NAMED.fullmatch(argument)
        name, path = named.groups() if named else ("input", argument)
        if not any(wildcard in path for wildcard in "*?[") and not Path(path).exists():
            raise click.UsageError(f"there is no local file {path!r}")
        paths.setdefault(name.lower(), []).append(path)
    return paths


def _settings(text: str) -> dict[str, Any]:
    try:
        settings = yaml.load(text, yaml.BaseLoader)  # noqa: S506 - it builds only strings
    except yaml.YAMLError:
        settings = None
    if not isinstance(settings, dict) or settings.keys() & {"path", "exclude"}:
        raise click.UsageError(f"--config {text}: expected parsing settings, like '{{sheet: May}}'")
    return flatten(settings)
