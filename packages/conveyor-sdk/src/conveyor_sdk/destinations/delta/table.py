"""An open Delta table: following its log, creating it, adding columns and appending rows.

Rows are appended without deltalake's schema merging, which drops NOT NULL constraints and rewrites
column metadata. New columns get a commit of their own that names nothing else.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import deltalake
import pyarrow as pa
from deltalake import CommitProperties, DeltaTable, TableFeatures
from deltalake.exceptions import DeltaError, TableNotFoundError

from conveyor_sdk.destinations.delta.column_types import (
    Struct,
    additions,
    arrow_fields,
    extended,
    has_naive_timestamp,
    struct_of,
)
from conveyor_sdk.errors import Busy, DefinitionError

_log = logging.getLogger("conveyor_sdk.databases.delta_table")

_FEATURES_SINCE = (
    (2, TableFeatures.AppendOnly),
    (2, TableFeatures.Invariants),
    (3, TableFeatures.CheckConstraints),
    (4, TableFeatures.ChangeDataFeed),
    (4, TableFeatures.GeneratedColumns),
)
"""The features that a writer version implies. From version 7 on, the protocol has to list them."""
_LISTS_FEATURES = 7


class OpenTable:
    """One process's snapshot of the table at a location. For one thread at a time.

    deltalake follows a log by version number alone, so it would take a recreated table for the old
    one, or fail for ever. The snapshot is therefore valid only while one log file is unchanged.

    Args:
        location: A URL.
        fingerprint: Returns what identifies the content of an object; None if it does not exist.
        schema: The columns that the user has declared.

    Raises:
        DefinitionError: Delta Lake does not support a type in `schema`.
    """

    def __init__(
        self, location: str, fingerprint: Callable[[str], object], schema: pa.Schema | None
    ) -> None:
        try:
            self._declared = struct_of(() if schema is None else pa.schema(schema))
            _delta_fields(self._declared)
        except Exception as error:  # deltalake raises the base class
            reason = str(error).partition("\n")[0]
            raise DefinitionError(f"the schema of {location} is invalid: {reason}") from error
        self._location = location
        self._fingerprint = fingerprint
        self._options: dict[str, str] = {}
        self._anchor: tuple[str, object] = ("", None)
        self._id: str | None = None
        self.snapshot: DeltaTable | None = None
        """None if there is no table, or if it has to be opened again."""

    def refresh(self, options: Mapping[str, str]) -> None:
        """Read the latest version. Changed storage options, such as credentials, reopen it."""
        if self.snapshot is not None and options == self._options and self._anchor[1] is not None:
            try:
                self.snapshot.update_incremental()
            except (DeltaError, OSError):
                if not self.is_replaced():
                    raise
            else:
                if not self.is_replaced():
                    return
        self._options = dict(options)
        self._open()

    def is_replaced(self) -> bool:
        """Whether the log file that the snapshot started from has been removed or rewritten."""
        path, fingerprint = self._anchor
        return fingerprint is not None and self._fingerprint(path) != fingerprint

    def columns(self) -> pa.Schema:
        """Return the columns of the snapshot."""
        return pa.schema([] if self.snapshot is None else self.snapshot.schema().to_arrow())

    def writable_columns(self) -> list[pa.Field]:
        """Return the columns of the snapshot, and the declared ones that it lacks."""
        if self.snapshot is None:
            return arrow_fields(self._declared)
        if not self._declared.fields:
            return list(self.columns())
        return arrow_fields(extended(struct_of(self.columns()), self._declared))

    def transaction_version(self, application: str) -> int:
        """Return the version that an application has committed last, or 0."""
        return (self.snapshot and self.snapshot.transaction_version(application)) or 0

    def append(
        self,
        rows: pa.Table,
        transaction: deltalake.Transaction,
        partition_by: Sequence[str],
        merge_on: Sequence[str] = (),
    ) -> None:
        """Commit rows, merged by key if `merge_on` is given. First create or extend the table.

        Raises:
            Busy: Another process has created or replaced the table, or written for this stage.
            CommitFailedError: The same, as detected by deltalake.
        """
        self.extend(rows.schema, transaction.app_id, partition_by)
        assert self.snapshot is not None
        properties = CommitProperties(app_transactions=[transaction])
        if merge_on and rows.num_rows:
            _merge(self.snapshot, rows, merge_on, properties)
        else:
            deltalake.write_deltalake(
                self.snapshot, rows, mode="append", commit_properties=properties
            )
        self._expect_same_table()

    def extend(self, schema: pa.Schema, application: str, partition_by: Sequence[str]) -> None:
        """Create the table, or add the columns that it lacks. It raises like `append`."""
        if self.snapshot is None:
            self._create(struct_of(schema), partition_by)
            self._expect_version(application, 0)
        else:
            self._expect_same_table()
            stored = self.columns()
            new = stored != schema and additions(struct_of(stored), struct_of(schema))
            if new and new.fields:
                before = self.transaction_version(application)
                self._add_columns(new)
                self._expect_version(application, before)

    def _open(self) -> None:
        self.snapshot, self._anchor = None, ("", None)
        try:
            table = DeltaTable(self._location, storage_options=dict(self._options))
        except TableNotFoundError:
            if self._id is not None:
                _log.warning("Delta table %s was removed; the next row creates it", self._location)
            self._id = None
            return
        path = f"_delta_log/{table.version():020}.json"
        fingerprint = self._fingerprint(path)
        # Load it once more, in case the fingerprint is already that of a successor.
        self.snapshot = DeltaTable(self._location, storage_options=dict(self._options))
        self._anchor = (path, fingerprint)
        previous, self._id = self._id, str(self.snapshot.metadata().id)
        if previous not in (None, self._id):
            _log.warning("Delta table %s was replaced; writing to the new table", self._location)

    def _create(self, columns: Struct, partition_by: Sequence[str]) -> None:
        try:
            DeltaTable.create(
                self._location,
                pa.schema(arrow_fields(columns)),
                partition_by=[columns.spellings.get(one.lower(), one) for one in partition_by],
                storage_options=dict(self._options),
                # A retry would commit version 1, and replace the other creator's schema.
                commit_properties=CommitProperties(max_commit_retries=0),
            )
        except DeltaError as error:
            if not DeltaTable.is_deltatable(self._location, dict(self._options)):
                raise
            raise self._retry("another process has created the table") from error
        self._open()
        if self.snapshot is None:
            raise self._retry("the table was removed during the call")
        if has_naive_timestamp(columns) and columns.required:
            self._add_features([TableFeatures.Invariants])  # which is what enforces NOT NULL

    def _add_columns(self, new: Struct) -> None:
        assert self.snapshot is not None
        version = self.snapshot.protocol().min_writer_version
        if has_naive_timestamp(new) and version < _LISTS_FEATURES:
            # deltalake's own protocol upgrade would leave out some of the implied features.
            implied = [feature for since, feature in _FEATURES_SINCE if since <= version]
            before = self.columns()
            self._add_features([TableFeatures.TimestampWithoutTimezone, *implied])
            if self.columns() != before:
                raise self._retry("another process has changed the table's columns")
        self.snapshot.alter.add_columns(_delta_fields(new))

    def _add_features(self, features: list[Any]) -> None:
        assert self.snapshot is not None
        self.snapshot.alter.add_feature(features, allow_protocol_versions_increase=True)

    def _expect_version(self, application: str, version: int) -> None:
        """Detect the conflict that a snapshot hides once it has moved past the other commit."""
        if self.transaction_version(application) != version:
            raise self._retry("another process has written for this stage")

    def _expect_same_table(self) -> None:
        if self.is_replaced():
            raise self._retry("the table was removed or replaced during the call")

    def _retry(self, reason: str) -> Busy:
        self.snapshot = None
        return Busy(f"{self._location}: {reason}", after=0.1)


def _merge(
    table: DeltaTable, rows: pa.Table, key: Sequence[str], properties: CommitProperties
) -> None:
    """Merge the last row of each key, because Delta rejects several matches for one row."""
    spellings = {name.lower(): name for name in rows.column_names}
    names = [spellings.get(name.lower(), name) for name in key]
    keys = rows.select(names).rename_columns([str(place) for place in range(len(names))])
    numbered = keys.append_column("row", pa.array(range(rows.num_rows)))
    last = numbered.group_by(keys.column_names).aggregate([("row", "max")])["row_max"]
    quoted = ["`" + name.replace("`", "``") + "`" for name in names]
    merge = table.merge(
        rows.take(last.sort()),
        " AND ".join(f"old.{name} = new.{name}" for name in quoted),
        source_alias="new",
        target_alias="old",
        commit_properties=properties,
    )
    merge.when_matched_update_all().when_not_matched_insert_all().execute()


def _delta_fields(columns: Struct) -> list[deltalake.Field]:
    return deltalake.Schema.from_arrow(pa.schema(arrow_fields(columns))).fields
