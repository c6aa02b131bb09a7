"""The destination and the handler of the `delta` sink."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import pyarrow as pa

from conveyor_connectors.delta.settings import SinkSettings
from conveyor_connectors.policy import Policy
from conveyor_connectors.shared.batch_sinks import json_records
from conveyor_connectors.shared.change_records import OPERATION
from conveyor_connectors.shared.json_rows import typed_row
from conveyor_connectors.shared.locations.s3 import S3Settings, is_s3
from conveyor_sdk import Busy
from conveyor_sdk.destinations import DeltaDestination, Rows
from conveyor_sdk.destinations.database import Transaction
from conveyor_sdk.handlers.tabular.batches import Batch


class CheckedDelta(DeltaDestination):
    """Checks the host's policy before each transaction."""

    def __init__(self, config: SinkSettings, policy: Policy) -> None:
        super().__init__(
            config.path,
            partition_by=config.partition_by,
            merge_on=config.key,
            options=_options(config.s3) if is_s3(config.path) else None,
        )
        self._config, self._policy = config, policy

    @contextmanager
    def transaction(self) -> Iterator[Transaction]:
        """See `Database`."""
        self.check_policy()
        with super().transaction() as transaction:
            yield transaction

    def decimal_columns(self) -> set[str]:
        """Return the lowercase names of the decimal columns, as of the current transaction."""
        return {one.name.lower() for one in self._table.columns() if pa.types.is_decimal(one.type)}

    def check_policy(self) -> None:
        """Raise `Forbidden` unless the table may be written."""
        if is_s3(self._config.path):
            self._config.s3.check(self._policy, self._config.path, write=True)
        else:
            self._policy.writable(f"{self._config.path}/_delta_log")


def _options(s3: S3Settings) -> dict[str, str]:
    secrets = {
        "aws_access_key_id": s3.access_key_id,
        "aws_secret_access_key": s3.secret_access_key,
        "aws_session_token": s3.session_token,
    }
    options = {name: one.get_secret_value() for name, one in secrets.items() if one is not None}
    if s3.anonymous:
        options["aws_skip_signature"] = "true"
    if s3.endpoint is not None:
        options["aws_endpoint_url"] = s3.endpoint
    return options | {"aws_region": s3.region, "max_retries": "2", "retry_timeout": "5s"}


def write_batch(batch: Batch, rows: Rows, destination: CheckedDelta, key: Sequence[str]) -> None:
    """Add the rows of a batch.

    Raises:
        ValueError: A row does not fit the table, or lacks its key.
        Busy: The batch has a change record, whose deletes would be written as rows.
    """
    if any(OPERATION in batch.records[place].headers for place in batch.inputs):
        raise Busy("the stage receives change records; set `mode: changes`", after=5)
    if (records := json_records(batch)) is None:
        table = batch.received
        for column in key:
            if column not in table.column_names or table[column].null_count:
                raise _no_key(column)
        rows.write(table)
        return
    decimals = destination.decimal_columns()
    for payload, record in zip(*records, strict=True):
        row = typed_row(payload, record, decimals)
        for column in key:
            if row.get(column) is None:
                raise _no_key(column)
        rows.write(row)


def _no_key(column: str) -> ValueError:
    return ValueError(f"the key column {column!r} is missing or null; filter such rows upstream")
