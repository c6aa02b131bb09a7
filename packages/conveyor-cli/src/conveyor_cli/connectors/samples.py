"""The files of `conveyor sql`, read by the code of the `files` source."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click
import pyarrow as pa
import yaml

from conveyor_cli.errors import CommandFailed
from conveyor_connectors.policy import Policy
from conveyor_connectors.references.files import read_files
from conveyor_connectors.sources.files import FilesSource
from conveyor_connectors.validation import parse_config
from conveyor_registry.model import DocumentRefused
from conveyor_registry.model.nested_config import flatten
from conveyor_sdk import Busy
from conveyor_sdk.queries.sandbox import MEMORY_BYTES

_NAMED = re.compile(r"([\w-]+)=(.+)", re.DOTALL)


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
        self._paths = self.streams | self.references
        self._configs: dict[str, dict[str, Any]] = {name: {} for name in self._paths}
        for option in configs:
            targets, text = self._targets(option, "=")
            for config in targets:
                config.update(_settings(text))
        for option in types:
            targets, text = self._targets(option, ".")
            column, _, kind = text.rpartition("=")
            if not column:
                raise click.UsageError(f"--type {option}: write it like cents=integer")
            for config in targets:
                config.update(flatten({"types": {column: kind.lower()}}))
        for option in times:
            targets, column = self._targets(option, ".")
            for config in targets:
                config["eventTime"] = column

    def event_times(self) -> dict[str, str]:
        """Return the event-time columns that the options declare, by stream."""
        return {name: one for name in self.streams if (one := self._configs[name].get("eventTime"))}

    def read(self, name: str, event_time: str | None = None) -> pa.Table:
        """Read a stream or a table. `event_time` is the lower-case column that a plan assumes."""
        config = self._configs[name]
        rows = self._read(name, config)
        for column in rows.column_names:
            if column.lower() == event_time and "eventTime" not in config:
                return self._read(name, config | {"eventTime": column})
        return rows

    def _read(self, name: str, config: dict[str, Any]) -> pa.Table:
        parts = []
        try:
            for path in self._paths[name]:
                flat = config | {"path": path}
                source = parse_config(FilesSource, flat, written=flat)
                parts.append(read_files(source, Policy(read=("/",)), MEMORY_BYTES))
            return pa.concat_tables(parts, promote_options="permissive")
        except DocumentRefused as error:
            why = "; ".join(f"{one.where or 'config'}: {one.text}" for one in error.problems)
            raise click.UsageError(f"the settings of {name} are invalid: {why}") from None
        except (Busy, pa.ArrowException) as error:
            hint = "correct the sample, or give settings of the `files` source with --config"
            raise CommandFailed(str(error), next_move=hint) from None

    def _targets(self, option: str, separator: str) -> tuple[list[dict[str, Any]], str]:
        name, _, rest = option.partition(separator)
        if rest and name.lower() in self._configs:
            return [self._configs[name.lower()]], rest
        return [self._configs[stream] for stream in self.streams], option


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
