"""`conveyor connectors check` for a SQL sink."""

from __future__ import annotations

from contextlib import closing

from conveyor_connectors.connector import Finding
from conveyor_connectors.shared.sql.dialect import Backend
from conveyor_connectors.shared.sql.local_files import FileBackend
from conveyor_connectors.shared.sql.settings import SinkSettings
from conveyor_connectors.shared.sql.writing.writer import table_problem

_PRIVILEGES = {
    "append": ("INSERT",),
    "ignore": ("SELECT", "INSERT"),
    "changes": ("SELECT", "INSERT", "UPDATE", "DELETE"),
    "upsert": ("SELECT", "INSERT", "UPDATE", "DELETE"),
}


def check_sink(config: SinkSettings, backend: Backend) -> list[Finding]:
    """Check a sink without changing anything."""
    if config.mode != "changes":
        return _check_table(config, backend)
    names = [config.table_for(*name.split(".", 1)) for name in config.tables]
    configs = [config.model_copy(update={"table": name}) for name in names]
    if config.table and "{" not in config.table:
        configs.append(config)
    else:  # The source's tables are unknown here, so check the right to create one.
        name = config.table if config.table and "{schema}" not in config.table else "{table}"
        configs.append(config.model_copy(update={"table": name}))
    findings = [found for one in configs for found in _check_table(one, backend)]
    return [
        one
        for at, one in enumerate(findings)
        if one not in findings[:at] and "{" not in one.subject
    ]


def _check_table(config: SinkSettings, backend: Backend) -> list[Finding]:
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
