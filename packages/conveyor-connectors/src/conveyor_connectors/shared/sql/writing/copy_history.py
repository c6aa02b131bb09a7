"""What `mode: changes` stores about each copy, so that it can reject changes that would corrupt it.

The table `conveyor_copies` has at most three rows for a copy: its source table, and the highest
versions that have deleted a row and that have omitted a column.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from conveyor_connectors.shared.batch_sinks import header_values
from conveyor_connectors.shared.change_records import OMITTED, OPERATION, REDRIVEN, SourceTable
from conveyor_connectors.shared.sql.dialect import Session
from conveyor_connectors.shared.sql.schema import Table
from conveyor_connectors.shared.sql.settings import SinkSettings
from conveyor_connectors.shared.sql.writing.arrays import plain_rows
from conveyor_connectors.shared.sql.writing.change_runs import Run
from conveyor_connectors.shared.sql.writing.fitting import Fitting
from conveyor_connectors.shared.sql.writing.own_tables import beside, own_table, stored_name
from conveyor_sdk import Busy
from conveyor_sdk.handlers.tabular.batches import Batch

TABLE = "conveyor_copies"
_KEYS = ("copy_name", "fact")
_VALUE = "content"
_REWRITE = "Write the row's large values again in the source, and drop this dead letter"


class Histories:
    """The histories of the copies that one batch changes."""

    def __init__(self, session: Session, batch: Batch) -> None:
        self._session, self._batch = session, batch
        self._tables: dict[str, Table] = {}
        self._headers: dict[str, Sequence[str]] = {}

    def of(self, config: SinkSettings, run: Run) -> History:
        """Return the history of a run's copy, which is stored in the copy's schema."""
        name = beside(config.table, TABLE)
        if name not in self._tables:
            self._tables[name] = own_table(self._session, name, _KEYS, _VALUE)
        marked = self._marked(run, OMITTED), self._marked(run, REDRIVEN)
        return History(self._session, self._tables[name], config, run, marked)

    def _marked(self, run: Run, header: str) -> dict[int, str]:
        """Return the values of a rare header, by the row's index in the run."""
        if run.table is not None:
            value = run.first.headers.get(header)
            return dict.fromkeys(range(len(run.indexes)), value) if value else {}
        if header not in self._headers:
            values = header_values(self._batch, header)
            self._headers[header] = values if any(values) else ()
        found = self._headers[header]
        return {
            at: found[index]
            for at, index in enumerate(run.indexes if found else ())
            if found[index]
        }


class History:
    """The facts about the copy that one run changes."""

    def __init__(
        self,
        session: Session,
        table: Table,
        config: SinkSettings,
        run: Run,
        marked: tuple[dict[int, str], dict[int, str]],
    ) -> None:
        self._session, self._table, self._config, self._run = session, table, config, run
        self._omitting, self._redriven = marked
        self._copy = stored_name(session, config.table)
        literal = session.default(table.columns["copy_name"], self._copy)
        self._rows_sql = f"FROM {table.sql} WHERE copy_name = {literal}"
        self._facts = self._read()

    def claim(self, source: SourceTable, *, is_new: bool) -> None:
        """Store the copy's source. Raise `Busy` if it has another that `tables` does not merge."""
        name = f"{source.schema}.{source.name}"
        if is_new and self._facts:  # An operator has dropped the copy.
            self._session.write(f"DELETE {self._rows_sql} AND fact = 'source'")
            self._facts.pop("source", None)
        if name in self._config.tables:
            return
        whole = name if source.database == source.schema else f"{source.database}.{name}"
        if "source" not in self._facts:
            self._session.merge(self._table, self._row("source", whole), _KEYS, update=False)
            self._facts = self._read()  # Another instance may have been first.
        if (other := self._facts.get("source", whole)) != whole:
            raise Busy(
                f"{whole} and {other} would share the table {self._config.table}. Name another"
                f" one, as in tables: {{{name}: {source.schema}_{source.name}}}, or name this one"
                " there to merge them"
            )

    def record(self) -> None:
        """Store the run's deletes and omissions.

        Call it after the rows are written, because other instances wait for these rows' locks.
        """
        run = self._run
        deletes = list(run.deletes) or [0] * (run.first.headers[OPERATION] == "delete")
        if run.kind == "truncate":
            deletes = list(range(len(run.versions)))
        elif self._config.deletes == "soft":
            deletes = []
        for fact, indexes in (("deleted", deletes), ("omitted", list(self._omitting))):
            if (newest := max(map(self._version, indexes), default="")) > self._facts.get(fact, ""):
                versioned = replace(self._table, version=_VALUE)
                self._session.merge(versioned, self._row(fact, newest), _KEYS, update=True)

    def unsafe_redrives(self, copy: Table, fitting: Fitting) -> dict[int, str]:
        """Return why redriven rows could leave the copy wrong, by their index in the run."""
        faults, inserted = {}, set()
        omitted = max([self._facts.get("omitted", ""), *map(self._version, self._omitting)])
        for at, mark in self._redriven.items() if self._run.kind in ("snapshot", "stream") else ():
            if mark == "force" or at in self._run.deletes:
                continue
            version, query = self._version(at), self._lookup(copy, fitting, at)
            if stored := self._session.query(query):
                if version < min(stored[0][0] or "", omitted):
                    faults[at] = (
                        "the row has changed since, but later changes may have omitted a large"
                        f" (TOAST) value of this one. {_REWRITE}"
                    )
            elif version < self._facts.get("deleted", ""):
                faults[at] = (
                    "the row may have been deleted since this change. If the source still has it,"
                    f" run `conveyor dlq edit` with `--header {REDRIVEN}=force` and redrive again;"
                    " otherwise drop this dead letter"
                )
            elif at in self._omitting and query not in inserted:
                faults[at] = (
                    f"the copy lacks the row, and this change omits {self._omitting[at]:.200}."
                    " Redrive the row's earlier dead letter first"
                )
            else:
                inserted.add(query)
        return faults

    def _lookup(self, copy: Table, fitting: Fitting, at: int) -> str:
        """Return the query for the stored version of a row."""
        session = self._session
        key = {name: fitting.columns[name][at : at + 1] for name in fitting.keys}
        (values,) = plain_rows(copy, key, as_text=session.dialect != "mysql")
        condition = " AND ".join(
            f"{session.quote(name)} = {session.default(copy.columns[name], value)}"
            for name, value in zip(key, values, strict=True)
        )
        return f"SELECT {copy.version} FROM {copy.sql} WHERE {condition}"  # noqa: S608

    def _version(self, at: int) -> str:
        return self._run.versions[at if self._run.table is None else 0]

    def _read(self) -> dict[str, str]:
        rows = self._session.query(f"SELECT fact, {_VALUE} {self._rows_sql}")
        return {row[0]: row[1] for row in rows}

    def _row(self, fact: str, value: str) -> dict[str, list[str]]:
        return {"copy_name": [self._copy], "fact": [fact], _VALUE: [value]}
