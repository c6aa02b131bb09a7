"""`mode: changes`: keeps a copy of each source table, in which a key's highest version wins."""

from __future__ import annotations

from dataclasses import replace

from conveyor_connectors.shared.change_records import SourceTable
from conveyor_connectors.shared.sql.dialect import Session
from conveyor_connectors.shared.sql.schema import (
    VERSION_COLUMN,
    Column,
    Table,
    column_of,
    shortened,
    spelling,
)
from conveyor_connectors.shared.sql.settings import SinkSettings
from conveyor_connectors.shared.sql.writing import changes
from conveyor_connectors.shared.sql.writing.arrays import plain_rows, portable_type
from conveyor_connectors.shared.sql.writing.change_runs import Run, runs_of
from conveyor_connectors.shared.sql.writing.copy_history import Histories, History
from conveyor_connectors.shared.sql.writing.fitting import Fitting, shown
from conveyor_connectors.shared.sql.writing.rows import Rows
from conveyor_connectors.shared.sql.writing.values import converted
from conveyor_connectors.shared.sql.writing.writer import ROUNDS, located, place_of, usable_table
from conveyor_sdk import Busy, Partial, Reject
from conveyor_sdk.handlers.tabular.batches import Batch


class Applier:
    """Applies the batches of one stage."""

    def __init__(self, config: SinkSettings) -> None:
        self._config = config

    def write(self, session: Session, batch: Batch) -> None:
        """Apply all changes, or raise an outcome as `write_rows` does."""
        histories = Histories(session, batch)
        for run in runs_of(batch):
            config = self._config_for(run.source)
            rows = run.rows(config.keys, soft_deletes=config.deletes == "soft")
            with located(config, rows), session.outcomes():
                _Copy(config, session, run, rows).apply(histories.of(config, run))

    def _config_for(self, source: SourceTable) -> SinkSettings:
        config, name = self._config, f"{source.schema}.{source.name}"
        table = config.table_for(source.schema, source.name)
        if not (keys := config.keys or source.key):
            raise Busy(f"the source table {name} has no primary key. Set key in the sink")
        return config.model_copy(update={"table": table, "key": keys})


def _alters_values(column: Column, portable: str, native: str) -> bool:
    """Return whether a column would silently convert values, such as the text `007` to 7."""
    if column.declared == native:
        return False
    if column.kind == "array":
        return bool(native)
    if portable == "text":
        return column.kind in ("integer", "float", "decimal", "boolean", "binary", "json")
    if column.kind == "float":
        return portable.startswith("decimal") or (column.bits == 32 and native.startswith("double"))
    return portable == "binary" and column.kind == "text"


class _Copy:
    """Applies one run to its table."""

    def __init__(self, config: SinkSettings, session: Session, run: Run, rows: Rows) -> None:
        self._config, self._session, self._run, self._rows = config, session, run, rows
        self._native = run.source.native if run.source.dialect == session.dialect else {}

    def apply(self, history: History) -> None:
        config, session = self._config, self._session
        for _ in range(ROUNDS):
            table = self._described()
            history.claim(self._run.source, is_new=table is None)
            fitting = Fitting(config, session, table, self._rows)
            new = self._new_columns(table, fitting)
            if table is not None and not new:
                fitting.faults = fitting.faults or history.unsafe_redrives(table, fitting)
                self._reject(fitting)
                self._write(table, fitting)
                history.record()
                return
            if table is None and not new.keys() >= set(fitting.keys):
                self._reject(fitting)  # Without rows, the key's type is still unknown.
                return
            columns = list(new.values())
            statements = (
                session.add_statements(table, columns)
                if table
                else [session.create_statement(config.table, columns, fitting.keys)]
            )
            try:
                with session.outcomes():
                    session.alter(config.table, statements)
            except Reject as error:  # Every change of the table would be a dead letter.
                raise self._cannot_create(", ".join(new), error.reason) from None
        raise self._cannot_create(", ".join(new), "another column has a similar name")

    def _described(self) -> Table | None:
        if (table := usable_table(self._config, self._session)) is None:
            return None
        self._check_columns(table)
        columns = dict(table.columns)
        for name, values in self._rows.fields.items():
            is_text = isinstance(values, list) or portable_type(values.type) == "text"
            if is_text and name in columns and columns[name].declared == self._native.get(name):
                columns[name] = self._session.mirrored(columns[name], self._run.types.get(name, ""))
        return replace(table, columns=columns, version=VERSION_COLUMN)

    def _check_columns(self, table: Table) -> None:
        """Raise `Busy` if a column would store other values than the source has."""
        config, fields = self._config, dict[str, str]()
        for field, portable in self._run.types.items():
            name = spelling(shortened(field, self._session.name_bytes_max), table.columns)
            if name is None:
                continue
            if fields.setdefault(name, field) != field:
                raise Busy(
                    f"table {config.table}: {fields[name]!r} and {field!r} both match the column"
                    f" {name!r}. Add the other column, or rename one with connector/map"
                )
            column, native = table.columns[name], self._native.get(field, "")
            alters = _alters_values(column, portable, native) or self._session.coerces(
                column, native
            )
            if alters and not spelling(field, config.types):
                raise Busy(
                    f"table {config.table}: column {name!r} is {column.declared}, but"
                    f" {native or portable} in the source. Change its type with ALTER TABLE, or"
                    " list it in the sink's types to accept the conversion"
                )

    def _new_columns(self, table: Table | None, fitting: Fitting) -> dict[str, Column]:
        """Return the source's missing columns in their order, and then those of other fields."""
        new: dict[str, Column] = {}
        for field, portable in self._run.types.items() if self._config.schema_ == "evolve" else ():
            name = shortened(field, self._session.name_bytes_max)
            if table is None or spelling(name, table.columns) is None:
                name = spelling(name, fitting.keys) or name
                new[name] = self._planned(field, name, portable, fitting.keys)
        return new | {one.name: one for one in fitting.new if one.name not in new}

    def _planned(self, field: str, name: str, portable: str, keys: list[str]) -> Column:
        config, session = self._config, self._session
        chosen = config.types.get(spelling(field, config.types) or "")
        column = session.planned(column_of(name, chosen or portable) or Column(name, "text"), keys)
        if not chosen and (native := session.native(column, self._native.get(field, ""))):
            column = session.mirrored(native, portable)
        if (value := self._run.backfill(field)) is None or name in keys:
            return column
        # The default stays, because an insert from before ADD COLUMN can follow a snapshot row.
        values, faults = converted([value], column)
        if faults:
            raise self._cannot_create(name, f"its default {shown(value)} {faults[0]}")
        alone = Table("", {name: column}, ())
        ((plain,),) = plain_rows(alone, {name: values}, as_text=session.dialect != "mysql")
        return replace(column, default=session.default(column, plain))

    def _cannot_create(self, names: str, reason: str) -> Busy:
        return Busy(
            f"table {self._config.table}: cannot create the columns {names:.200}: {reason}."
            " Set their types in the sink, or create them yourself"
        )

    def _reject(self, fitting: Fitting) -> None:
        if faults := {
            self._run.indexes[at]: Reject(f"{place_of(self._config, self._rows, at)}: {why}")
            for at, why in fitting.faults.items()
        }:
            raise Partial(faults)

    def _write(self, table: Table, fitting: Fitting) -> None:
        session, kind = self._session, self._run.kind
        columns, shapes, keys = fitting.columns, fitting.shapes, fitting.keys
        if kind == "truncate":
            session.truncate(table, max(self._run.versions), soft=self._config.deletes == "soft")
        if not self._rows.count or (
            kind == "snapshot" and shapes is None and session.load(table, columns)
        ):
            return
        for is_delete, group in changes.versioned(columns, shapes, keys, self._rows.deletes):
            if is_delete:
                session.delete(table, group)
            else:
                session.merge(table, group, keys, update=True)
