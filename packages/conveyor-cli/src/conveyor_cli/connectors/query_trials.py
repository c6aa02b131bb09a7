"""Runs a query on samples as a stage would, and presents the result."""

from __future__ import annotations

import json
from decimal import Decimal
from typing import Any

import click
import pyarrow as pa

from conveyor_cli.connectors.query_checks import check_tables
from conveyor_cli.connectors.query_stage import disorder_warnings, empty_cell_warnings, run_stage
from conveyor_cli.connectors.samples import Samples
from conveyor_cli.display.lines import PlainTable
from conveyor_cli.display.output import print_lines
from conveyor_cli.display.query_views import query_data
from conveyor_cli.errors import CommandFailed, shown
from conveyor_operations.pipelines.queries import StageQuery
from conveyor_registry.core.data_effects import counted
from conveyor_sdk.errors import DefinitionError, SdkError
from conveyor_sql.errors import QueryError
from conveyor_sql.sandbox import Sandbox
from conveyor_sql.text_columns import order_warnings

_RESULT = "$result"
_LETTERS_SHOWN = 5
_DECLARE = "declare a column's type with --type COLUMN=TYPE, and in a manifest with `types`"


class Trial:
    """The result of a query on samples. Raises `CommandFailed` if there is none.

    Attributes:
        description: How the query runs on a stream, if it can.
        rejection: Why it cannot, otherwise. The result is then that of DuckDB alone.
        dead_letters: The reason for each dead letter of the sources and the stage.
        warnings: Why the result could differ from what the user expects.
    """

    def __init__(self, text: str, samples: Samples, time_zone: str) -> None:
        self.description: dict[str, Any] = {}
        self.rejection = ""
        self.dead_letters: list[str] = []
        self.warnings: list[str] = []
        self._sandbox = Sandbox(time_zone=time_zone)
        times = samples.event_times()
        is_shared = len(times) == len(samples.streams) and len(set(times.values())) == 1
        time = min(times.values()) if is_shared else times
        query = StageQuery(text, tuple(samples.references), time, time_zone)
        try:
            check_tables(query, list(samples.streams), "given as NAME=FILE or with --table")
            try:
                self.description = query_data(query)
            except DefinitionError as error:
                self.rejection = str(error)
            self._rows = self._run(query, samples)
        except (SdkError, pa.ArrowException) as error:
            hint = _DECLARE if isinstance(error, QueryError) and "VARCHAR" in error.message else ""
            raise CommandFailed(
                self.rejection or str(error), next_move="" if self.rejection else hint
            ) from None
        self._columns = self._sandbox.describe(f'FROM "{_RESULT}"', {_RESULT: self._rows})

    def print_table(self, limit: int) -> None:
        """Print the columns' names and types, and the first rows as DuckDB writes them."""
        texts = self._converted("coalesce(COLUMNS(*)::VARCHAR, 'NULL')", limit)
        rows = [[(kind, "dim") for _, kind in self._columns]]
        rows += ([(shown(one).replace("\n", r"\n"), "") for one in row.values()] for row in texts)
        tests = (pa.types.is_integer, pa.types.is_floating, pa.types.is_decimal)
        numeric = [any(test(kind) for test in tests) for kind in self._rows.schema.types]
        print_lines(PlainTable([shown(name) for name, _ in self._columns], rows, numeric))
        more = f", of which {limit} are shown; see --limit" if len(self._rows) > limit else ""
        click.echo(counted(len(self._rows), "row") + more, err=True)

    def print_problems(self) -> None:
        """Print the warnings and the first dead letters on standard error."""
        lines = [f"warning: {one}" for one in self.warnings]
        if count := len(self.dead_letters):
            more = "; -o json lists them all" if count > _LETTERS_SHOWN else ""
            lines.append(f"{counted(count, 'dead letter')}, not in the result{more}:")
            lines += (f"  {one}" for one in self.dead_letters[:_LETTERS_SHOWN])
        for line in lines:
            click.echo(shown(line), err=True)

    def data(self, limit: int | None) -> dict[str, Any]:
        """Return the result for JSON and YAML output."""
        rows = self._converted(f'to_json("{_RESULT}")::VARCHAR AS text', limit)
        return {
            "kind": "QueryResult",
            "columns": [{"name": name, "type": kind} for name, kind in self._columns],
            "rows": [json.loads(o["text"], parse_float=_number, parse_constant=str) for o in rows],
            "row_count": len(self._rows),
            "dead_letters": self.dead_letters,
            "warnings": self.warnings,
            "stream": self.description or None,
            "rejection": self.rejection or None,
        }

    def _run(self, query: StageQuery, samples: Samples) -> pa.Table:
        times = {one["name"]: one["event_time"] for one in self.description.get("inputs", ())}
        read = {name: samples.read(name) for name in samples.references}
        for name in samples.streams:
            if times and not times.keys() & {name, "input"}:
                raise CommandFailed(f"the query does not read {name}; read it, or omit its file")
            time = times.get(name, times.get("input"))
            sample = read[name] = samples.read(name, time)
            self.dead_letters += sample.bad_rows
            if time and sample.event_time:
                self.warnings += disorder_warnings(name, sample, sample.event_time)
        tables = {name: one.rows for name, one in read.items()}
        # As in a stage, `input` has the streams that the query does not name.
        others = [tables[name] for name in samples.streams if name == "input" or name not in times]
        if len(others) == 1 or (others and "input" in times):
            tables["input"] = pa.concat_tables(others, promote_options="permissive")
        if self.rejection:
            return self._sandbox.exported(self._sandbox.run(query.query, tables))
        empty = self._sandbox.run(query.query, {name: one[:0] for name, one in tables.items()})
        for name, sample in read.items():
            self.warnings += order_warnings(query.query, sample.rows)
            self.warnings += empty_cell_warnings(query, name, sample)
        rows, letters = run_stage(query, read)
        self.dead_letters += letters
        return self._sandbox.exported(empty[:0]) if rows is None else rows

    def _converted(self, items: str, limit: int | None) -> list[dict[str, str]]:
        tables = {_RESULT: self._rows.slice(0, limit)}
        return list(self._sandbox.run(f'FROM "{_RESULT}" SELECT {items}', tables).to_pylist())


def _number(text: str) -> float | str:
    """Keep a decimal as a string if a float would lose digits."""
    return float(text) if Decimal(repr(float(text))) == Decimal(text) else text
