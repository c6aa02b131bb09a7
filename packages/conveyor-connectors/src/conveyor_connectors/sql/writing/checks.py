"""`conveyor connectors check` for a SQL sink."""

from __future__ import annotations

from contextlib import closing

from conveyor_connectors.connector import Finding
from conveyor_connectors.sql.dialects.base import Backend
from conveyor_connectors.sql.dialects.files import FileBackend
from conveyor_connectors.sql.settings import SqlSink
from conveyor_connectors.sql.writing.writer import table_problem

_PRIVILEGES = {
    "append": ("INSERT",),
    "ignore": ("SELECT", "INSERT"),
    "upsert": ("SELECT", "INSERT", "UPDATE", "DELETE"),
}


def check_sink(config: SqlSink, backend: Backend) -> list[Finding]:
    """Check a sink without changing anything."""
    subject, evolves = f"table {config.table}", config.schema_ == "evolve"
    created = Finding(subject, "ok", "the sink will create it")
    if not isinstance(backend, FileBackend):
        access = Finding("login", "ok", f"connected to {backend.label}")
    elif (access := backend.write_access()) and not backend.path.exists():
        remedy = "correct path, or set schema: evolve"
        missing = Finding(subject, "error", f"{backend.label} does not exist", remedy)
        return [access, created if evolves else missing]
    with closing(backend), backend.reading() as session:
        needed = [*_PRIVILEGES[config.mode], *["ALTER"] * evolves]
        table, privileges = session.inspect(config.table, needed)
        if table is None and any(one.status == "error" for one in privileges):
            return [access, *privileges]
        usable = (
            Finding(subject, "ok", f"it has {len(table.columns)} columns") if table else created
        )
        return [access, table_problem(config, session, table) or usable, *privileges]
