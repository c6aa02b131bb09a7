"""The service of a SQL sink, which turns each batch into rows and writes them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np

from conveyor_connectors.shared.batch_sinks import batch_sink, header_values, json_records
from conveyor_connectors.shared.change_records import OPERATION
from conveyor_connectors.shared.sql.dialect import Backend
from conveyor_connectors.shared.sql.settings import SinkSettings
from conveyor_connectors.shared.sql.writing.applier import Applier
from conveyor_connectors.shared.sql.writing.rows import Rows, is_tombstone, json_rows, table_rows
from conveyor_connectors.shared.sql.writing.versioned_upserts import HEADER
from conveyor_connectors.shared.sql.writing.writer import write_rows
from conveyor_connectors.stage import Stage
from conveyor_sdk import Busy, Sink
from conveyor_sdk.handlers.tabular.batches import Batch


def build_sink(config: SinkSettings, backend: Backend, stage: Stage) -> Sink:
    """Return the service of a SQL sink."""
    database, applier = backend.destination(), Applier(config)

    def write(batch: Batch, db: Any) -> None:
        if config.mode == "changes":
            applier.write(backend.session(db), batch)
            return
        if any(OPERATION in batch.records[place].headers for place in batch.inputs):
            raise Busy(
                f"table {config.table}: the input has change records, which mode: {config.mode}"
                " would apply incorrectly. Set mode: changes"
            )
        rows = _rows_of(batch, config.keys)
        if config.mode == "upsert" and not rows.deletes and all(of := header_values(batch, HEADER)):
            rows.versions = [of[at] for at in np.searchsorted(batch.inputs, batch.places).tolist()]
        elif config.mode == "upsert" and not config.keys:
            raise Busy(
                f"table {config.table}: key: [] is only for a SQL stage that aggregates without"
                " GROUP BY. Name the key, as in key: id"
            )
        write_rows(config, backend.session(db), rows, is_table=batch.is_of_tables)

    stage.resources.callback(backend.close)
    target = f"table {config.table}".strip()
    service = batch_sink(stage, database, write, target, is_lazy=config.mode == "changes")
    service.needs_order = config.mode in ("upsert", "changes")
    return service


def _rows_of(batch: Batch, keys: Sequence[str]) -> Rows:
    if (records := json_records(batch)) is not None:
        return json_rows(*records, keys)
    rows = table_rows(batch.received)
    if deleting := [place for place in batch.inputs if is_tombstone(batch.records[place])]:
        rows.deletes = set(np.flatnonzero(np.isin(batch.places, deleting)).tolist())
    return rows
