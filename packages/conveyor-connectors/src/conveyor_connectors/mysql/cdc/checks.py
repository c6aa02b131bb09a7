"""What change capture needs of a server, for `conveyor connectors check` and for each start."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pymysql
from pymysql.constants import ER

from conveyor_connectors.connector import Finding
from conveyor_connectors.mysql.cdc.binlog import read_events
from conveyor_connectors.mysql.cdc.server import Server
from conveyor_connectors.mysql.cdc.settings import SourceSettings
from conveyor_connectors.mysql.cdc.statements import Statement
from conveyor_connectors.mysql.cdc.tables import CapturedTable
from conveyor_connectors.mysql.database import MysqlBackend
from conveyor_connectors.mysql.dialect import outcome_of
from conveyor_connectors.shared.sql.reading.plan import UnusableTable

_DAY_S = 86_400
_REQUIRED = {
    "binlog_format": "ROW",
    "binlog_row_image": "FULL",
    "binlog_row_metadata": "FULL",
    "binlog_row_value_options": "",
    "binlog_transaction_compression": "OFF",
    "log_bin_compress": "OFF",
    "enforce_gtid_consistency": "ON",
    "gtid_mode": "ON",
}
_GTID_MODES = ["OFF", "OFF_PERMISSIVE", "ON_PERMISSIVE", "ON"]


def check_source(backend: MysqlBackend, config: SourceSettings) -> list[Finding]:
    """Connect and check, without changing anything."""
    try:
        with closing(Server(backend)) as server:
            return [
                Finding("login", "ok", f"connected to {backend.label}"),
                *findings(server, config),
            ]
    except pymysql.Error as error:
        raise outcome_of(error) from None


def findings(server: Server, config: SourceSettings) -> Iterator[Finding]:
    """Check the settings, the privileges and the tables."""
    yield from _settings(server)
    yield from _risks(server)
    databases = set()
    for name in config.tables:
        if missing := server.session.inspect(name, ["SELECT"])[1]:
            yield from missing
            continue
        try:
            table = CapturedTable(name, server)
        except UnusableTable as error:
            yield error.finding
        else:
            databases.add(table.place[0])
            yield check_definition(server, table, config)
    yield from _binlog(server, databases)


def explained(finding: Finding) -> str:
    """Return a finding as one message."""
    return f"{finding.subject}: {finding.message}. Fix: {finding.remedy}"


def _set(server: Server, name: str, *values: object) -> str:
    scope = "GLOBAL" if server.is_mariadb else "PERSIST"
    sql = " ".join(f"SET {scope} {name} = {one!r};" for one in values)
    return sql + " -- and set it in my.cnf" * server.is_mariadb


def _settings(server: Server) -> Iterator[Finding]:
    variables = server.variables
    if "binlog_row_metadata" not in variables:
        message = f"version {variables['version']} does not log column names"
        yield Finding("server", "error", message, "upgrade to MySQL 8.0 or MariaDB 10.5")
    if variables["log_bin"] != "ON":
        remedy = "add log_bin to my.cnf, and restart the server"
        yield Finding("log_bin", "error", "the binlog is disabled", remedy)
    for name, wanted in _REQUIRED.items():
        if (value := variables.get(name, wanted)) != wanted:
            steps = _GTID_MODES[_GTID_MODES.index(value) + 1 :] if name == "gtid_mode" else [wanted]
            message = f"it is {value}, and clients must reconnect after you change it"
            yield Finding(name, "error", message, _set(server, name, *steps))


def _risks(server: Server) -> Iterator[Finding]:
    variables, name = server.variables, "binlog_expire_logs_seconds"
    if 0 < (seconds := int(variables.get(name, 0))) < _DAY_S:
        message = f"a snapshot or an outage of more than {seconds} s can lose the position"
        yield Finding(name, "warning", message, _set(server, name, 7 * _DAY_S))
    if variables["sync_binlog"] != "1":
        message = "a power failure can remove committed changes from the binlog"
        yield Finding("sync_binlog", "warning", message, _set(server, "sync_binlog", 1))
    name = "log_replica_updates" if "log_replica_updates" in variables else "log_slave_updates"
    if variables[name] != "ON" and variables.get("gtid_slave_pos") != "":
        message = "if the server is a replica, its binlog lacks the changes of the primary"
        yield Finding(name, "warning", message, f"add {name} to my.cnf, and restart the server")


def check_definition(server: Server, table: CapturedTable, config: SourceSettings) -> Finding:
    """Check a table. `information_schema` hides foreign keys from a user who can only read."""
    subject = f"table {table.name}"
    created = server.query(f"SHOW CREATE TABLE {server.session.table_sql(table.name)}")[0][1]
    if " WITH SYSTEM VERSIONING" in created.rpartition("\n) ")[2]:
        message = "system-versioned tables are not supported"
        return Finding(subject, "error", message, "use connector/mysql")
    if finding := check_cascades(Statement(created, ""), table, config):
        return finding
    return Finding(subject, "ok", f"captured by {', '.join(table.key)}")


def check_cascades(
    statement: Statement, table: CapturedTable, config: SourceSettings
) -> Finding | None:
    """Report the foreign key actions that a statement defines."""
    on_delete = statement.cascade("DELETE")
    action = on_delete or statement.cascade("UPDATE")
    if not action or (config.cascades == "ignore-updates" and not on_delete):
        return None
    subject = f"table {table.name}"
    message = f"the binlog lacks the changes that {action} makes to this table"
    if config.cascades == "ignore":
        remedy = "change these rows explicitly, or repeat the action in the destination"
        return Finding(subject, "warning", message, remedy)
    choice = (
        "ignore if the destination may miss these changes"
        if on_delete
        else "ignore-updates if the referenced keys never change"
    )
    remedy = f"set cascades: {choice}, or remove the action and start with a new snapshot"
    return Finding(subject, "error", message, remedy)


def _binlog(server: Server, databases: set[str]) -> Iterator[Finding]:
    variables = server.variables
    is_old = server.is_mariadb or variables["version"].startswith(("5.", "8.0.", "8.1."))
    try:
        status = server.query(f"SHOW {'MASTER' if is_old else 'BINARY LOG'} STATUS")
        if status and variables.get("gtid_mode", "ON") == "ON":
            with closing(read_events(server.backend, server.logged())) as events:
                next(events)
            yield Finding("binlog", "ok", f"readable, now at {status[0][0]}")
    except pymysql.Error as error:
        if error.args[0] not in (ER.SPECIFIC_ACCESS_DENIED_ERROR, ER.ACCESS_DENIED_ERROR):
            raise
        user = server.value("CURRENT_USER()")
        account = "@".join(map(server.session.literal, user.rsplit("@", 1)))
        remedy = f"GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO {account};"
        yield Finding("privileges", "error", f"the user {user} cannot read the binlog", remedy)
        return
    for _, _, only, ignored, *_ in status:
        for name in sorted(databases):
            if name not in only.split(",") if only else name in ignored.split(","):
                remedy = "correct binlog_do_db or binlog_ignore_db in my.cnf, and restart"
                yield Finding("binlog", "error", f"it excludes the database {name}", remedy)
