"""Applies change records to one Delta table.

Each row stores the version of its last change, so a redelivery needs no deduplication record. Every
commit carries the same application ID, which makes Delta reject one of two concurrent writers. The
transaction version of that ID is the number of leading columns whose backfill is complete.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import groupby

import pyarrow as pa
from deltalake import CommitProperties, DeltaTable, Transaction
from deltalake.exceptions import DeltaError

from conveyor_connectors.delta.change_rows import (
    DELETED,
    VERSION,
    Change,
    altered_column,
    backfills,
    folded,
    with_source_columns,
)
from conveyor_connectors.delta.writing import CheckedDelta
from conveyor_sdk import Busy, Reject
from conveyor_sdk.destinations import Rows
from conveyor_sdk.destinations.delta.destination import COMPACT_AFTER

RETRY_S = 5.0
_APPLICATION = "conveyor changes"
_SOURCE = b"conveyor.source"
"""The key of the version column's metadata that names the first source table."""
_STORED_VERSION = f"coalesce(old.{VERSION}, '')"


class ChangeTable(CheckedDelta):
    """A Delta table that mirrors a source table. For one thread at a time."""

    def apply(self, changes: Mapping[int, Change]) -> dict[int, Reject]:
        """Apply changes, and return the errors of those that do not fit, by the same index.

        Raises:
            Busy: The table is unavailable, has a concurrent writer, or does not suit the config.
        """
        self.check_policy()
        faults: dict[int, Reject] = {}
        ordered = sorted(changes.items(), key=lambda one: one[1].version)
        for _, run in groupby(ordered, lambda one: one[1].key):
            with self._faults(DeltaError):
                self._table.refresh(self._storage.options())
            with self._faults():
                faults |= self._apply(dict(run))
        self._commits += 1
        if self._commits >= COMPACT_AFTER:
            self._compact()
        return faults

    def _apply(self, changes: Mapping[int, Change]) -> dict[int, Reject]:
        fields = self._fields(list(changes.values()))
        table = self._table.snapshot
        partitions = table.metadata().partition_columns if table else self._partition_by
        rows, defaults = Rows(pa, fields, partitions), backfills(fields)
        fitting, faults = [], {}
        for index, change in changes.items():
            if change.row:
                own = {VERSION: change.version, DELETED: change.operation == "delete"}
                try:
                    rows.write(defaults | change.row | own)
                    fitting.append(change)
                except ValueError as error:
                    faults[index] = Reject(f"{self._config.path}: {error}")
        whole = rows.whole()
        if whole is not None or any(one.operation == "schema" for one in changes.values()):
            self._extend(pa.schema(fields) if whole is None else whole.schema)
        if self._table.snapshot is not None:
            self._backfill()
            if whole is not None:
                self._merge(whole, fitting)
            if cuts := [one.version for one in changes.values() if one.operation == "truncate"]:
                self._truncate(cuts[-1])
        return faults

    def _fields(self, changes: Sequence[Change]) -> list[pa.Field]:
        """Return the columns for the changes, after checking that they belong in this table."""
        config, stored = self._config, self._table.columns()
        sources = list(dict.fromkeys(f"{one.source.schema}.{one.source.name}" for one in changes))
        fields = {one.name: one for one in with_source_columns(list(stored), changes)}
        fields.setdefault(VERSION, pa.field(VERSION, pa.string(), metadata={_SOURCE: sources[0]}))
        fields.setdefault(DELETED, pa.field(DELETED, pa.bool_()))
        owner = (fields[VERSION].metadata or {}).get(_SOURCE, b"").decode() or sources[0]
        if "{table}" in config.table and (others := set(sources) - {owner, *config.tables}):
            problem = f"it holds {owner}, not {min(others)}; add an entry to `tables`"
        elif not changes[0].key:
            problem = f"{sources[0]} has no primary key; set `key`"
        elif DELETED in stored.names and config.deletes == "hard":
            problem = f"it has the column {DELETED}; set `deletes: soft`"
        elif altered := altered_column(list(fields.values()), changes):
            problem = f"{altered}; rewrite the table with that type, or cast with connector/map"
        else:
            return list(fields.values())
        raise Busy(f"cannot apply changes to {config.path}: {problem}", after=RETRY_S)

    def _extend(self, schema: pa.Schema) -> None:
        """Create the table, or add the columns that it lacks."""
        if self._config.deletes == "hard":
            schema = schema.remove(schema.get_field_index(DELETED))
        self._table.extend(schema, _APPLICATION, self._partition_by)

    def _backfill(self) -> None:
        """Give the stored rows the defaults of new columns. After a crash, the next call does."""
        new = list(self._table.columns())[self._table.transaction_version(_APPLICATION) :]
        if values := backfills(new):
            row = Rows(pa, [one for one in new if one.name in values])
            row.write(values)
            updates = {name: f"coalesce(old.{name}, new.{name})" for name in map(_quoted, values)}
            merge = self._snapshot.merge(
                pa.table(row.whole()), "true", "new", "old", commit_properties=self._properties()
            )
            merge.when_matched_update(updates).execute()

    def _merge(self, rows: pa.Table, changes: Sequence[Change]) -> None:
        spellings = {name.lower(): name for name in rows.column_names}
        key = [spellings[name.lower()] for name in changes[0].key]
        source, versions = folded(rows, changes, key)
        is_hard = self._config.deletes == "hard"
        names = [name for name in rows.column_names if not (is_hard and name == DELETED)]
        inserts = {name: f"new.{name}" for name in map(_quoted, names)}
        updates = inserts | {
            name: f"CASE WHEN new.{since} >= {_STORED_VERSION} THEN new.{name} ELSE old.{name} END"
            for name, since in zip(map(_quoted, versions), versions.values(), strict=True)
        }
        merge = self._snapshot.merge(
            source,
            " AND ".join(f"old.{name} = new.{name}" for name in map(_quoted, key)),
            "new",
            "old",
            # Unless streamed, a merge skips files by statistics, which are rounded for some types.
            streamed_exec=not all(pa.types.is_integer(rows[name].type) for name in key),
            commit_properties=self._properties(),
        )
        is_current = f"new.{VERSION} >= {_STORED_VERSION}"
        if is_hard:
            merge = merge.when_matched_delete(f"{is_current} AND new.{DELETED}")
        merge = merge.when_matched_update(updates, is_current)
        merge.when_not_matched_insert(inserts, f"NOT new.{DELETED}" if is_hard else None).execute()

    def _truncate(self, version: str) -> None:
        self._extend(pa.schema({VERSION: pa.string(), DELETED: pa.bool_()}))
        literal = "'" + version.replace("'", "''") + "'"
        older, properties = f"coalesce({VERSION}, '') < {literal}", self._properties()
        if self._config.deletes == "hard":
            self._snapshot.delete(older, commit_properties=properties)
        else:
            updates = {VERSION: literal, DELETED: "true"}
            self._snapshot.update(updates, predicate=older, commit_properties=properties)

    @property
    def _snapshot(self) -> DeltaTable:
        assert self._table.snapshot is not None
        return self._table.snapshot

    def _properties(self) -> CommitProperties:
        complete = Transaction(_APPLICATION, len(self._table.columns()))
        return CommitProperties(app_transactions=[complete])


def _quoted(name: str) -> str:
    return "`" + name.replace("`", "``") + "`"
