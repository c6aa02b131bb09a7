"""The service of the `delta` sink with `mode: changes`, which routes changes to their tables."""

from __future__ import annotations

import threading
from functools import lru_cache

from conveyor_connectors.delta.change_rows import Change, parse_change
from conveyor_connectors.delta.change_table import RETRY_S, ChangeTable
from conveyor_connectors.delta.settings import SinkSettings
from conveyor_connectors.stage import Stage
from conveyor_sdk import Busy, DefinitionError, Partial, Record, Reject, Sink, sink

OPEN_TABLES_MAX = 256
WAIT_S = 30
CALL_S = 600
"""A merge or a backfill may rewrite a whole table."""


def change_sink(config: SinkSettings, stage: Stage) -> Sink:
    """Return the sink."""
    turn = threading.Lock()

    @lru_cache(maxsize=OPEN_TABLES_MAX)
    def table_of(schema: str, name: str) -> ChangeTable:
        try:
            own = config.model_copy(update={"path": config.table_path(schema, name)})
            own.check_path(stage.policy)
            return ChangeTable(own, stage.policy)
        except (ValueError, DefinitionError) as error:
            raise Busy(f"cannot write {schema}.{name}: {error}", after=RETRY_S) from None

    @sink(name=stage.service, idempotent=True, timeout=CALL_S)
    def apply(records: list[Record[bytes]]) -> None:
        tables: dict[tuple[str, str], dict[int, Change]] = {}
        faults: dict[int, Exception] = {}
        for index, record in enumerate(records):
            try:
                change = parse_change(record, config.key)
                tables.setdefault((change.source.schema, change.source.name), {})[index] = change
            except ValueError as error:
                faults[index] = Reject(f"{config.path}: {error}")
        if not turn.acquire(timeout=WAIT_S):
            raise Busy(f"{config.path}: another call has been writing for {WAIT_S} s", after=1)
        try:
            for name, changes in tables.items():
                try:
                    faults.update(table_of(*name).apply(changes))
                except Busy as busy:
                    faults.update(dict.fromkeys(changes, busy))
        finally:
            turn.release()
        if faults:
            raise Partial(faults)

    stage.resources.callback(table_of.cache_clear)
    apply.needs_order = True
    return apply
