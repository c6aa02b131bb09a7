"""`conveyor connectors check` for a SQL source."""

from __future__ import annotations

from contextlib import closing

from conveyor_connectors.connector import Finding
from conveyor_connectors.shared.sql.dialect import Backend
from conveyor_connectors.shared.sql.reading.plan import Plan, UnusableTable
from conveyor_connectors.shared.sql.settings import SourceSettings


def check_source(config: SourceSettings, backend: Backend) -> list[Finding]:
    """Check a source without reading its rows."""
    with closing(backend), backend.reading() as session:
        table, privileges = session.inspect(config.table, ["SELECT"])
        findings = [Finding("login", "ok", f"connected to {backend.label}"), *privileges]
        if table is None and privileges:
            return findings
        try:
            order = [one.name for one in Plan(config, session, table).order]
        except UnusableTable as error:
            return [*findings, error.finding]
        findings.append(Finding(f"table {config.table}", "ok", f"read by {', '.join(order)}"))
        is_indexed = table and any(one.columns[0] == order[0] for one in table.indexes)
        if session.needs_cursor_index and not is_indexed:
            message = f"no index begins with {order[0]}, so every query scans the table"
            remedy = session.index_statement(config.table, order, unique=False)
            findings.append(Finding("index", "warning", message, remedy))
    if config.interval_ms is not None and not (config.settle_ms or config.lookback_ms):
        message = "a row is missed if its transaction commits after a later row has been read"
        remedy = "use a timestamp as the cursor, and set settle or lookback"
        findings.append(Finding("cursor", "warning", message, remedy))
    return findings
