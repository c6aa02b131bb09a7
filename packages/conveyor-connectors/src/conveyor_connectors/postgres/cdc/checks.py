"""What logical replication needs, with the SQL that provides it.

The source runs the same checks before it publishes a table, because PostgreSQL rejects the
application's updates of a published table that has no replica identity.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from conveyor_connectors.connector import Finding
from conveyor_connectors.postgres.cdc import catalog
from conveyor_connectors.postgres.cdc.catalog import CapturedTable, TableColumn
from conveyor_connectors.postgres.cdc.position import SEEK
from conveyor_connectors.shared.sql.dialect import Session
from conveyor_connectors.shared.sql.schema import name_parts
from conveyor_sdk import Busy

VERSION_MIN = 14
FAILOVER_VERSION = 17
GENERATED_VERSION = 18
_RESTART = "-- then restart the server"


class Setup:
    """The server, tables and publication of a stage at one moment."""

    def __init__(
        self, session: Session, tables: Sequence[str], publication: str, *, failover: bool
    ) -> None:
        self.server = catalog.read_server(session)
        needed = FAILOVER_VERSION if failover else VERSION_MIN
        if self.server.version < needed:
            raise Busy(
                f"{'failover: true' if failover else 'postgres-cdc'} needs PostgreSQL {needed} or"
                f" later, but the server has version {self.server.version}"
            )
        if self.server.is_standby:
            raise Busy("the server is a standby; set url to the primary")
        schemas = {one: ["", *name_parts(one, lower=True)][-2] for one in tables}
        closed = session.query(
            "SELECT nspname::text, quote_ident(nspname) FROM pg_namespace"
            " WHERE nspname = ANY (%s) AND NOT has_schema_privilege(oid, 'USAGE')",
            [list(schemas.values())],
        )
        self._closed_schemas = {row[0]: row[1] for row in closed}
        self._names = {
            session.table_sql(one): one
            for one in tables
            if schemas[one] not in self._closed_schemas
        }
        self.tables = {one.oid: one for one in catalog.read_tables(session, list(self._names))}
        self.publication = catalog.read_publication(session, publication)
        self.entries = self.publication.tables if self.publication else {}
        self._publication_sql = session.quote(publication)

    @property
    def unpublished(self) -> list[CapturedTable]:
        """The tables that the publication lacks."""
        return [one for one in self.tables.values() if one.oid not in self.entries]

    def publish_statement(self) -> str:
        """Return the statement that publishes the unpublished tables."""
        tables = ", ".join(one.only for one in self.unpublished)
        if self.publication:
            return f"ALTER PUBLICATION {self._publication_sql} ADD TABLE {tables};"
        options = "publish_via_partition_root = true"
        if self.server.version >= GENERATED_VERSION:
            options += ", publish_generated_columns = stored"
        return f"CREATE PUBLICATION {self._publication_sql} FOR TABLE {tables} WITH ({options});"

    def is_published(self, column: TableColumn) -> bool:
        """Return whether the stream has a column."""
        if column.generated != "s":
            return not column.generated
        if self.publication:
            return self.publication.has_generated
        return self.server.version >= GENERATED_VERSION

    def require(self) -> None:
        """Raise `Busy` for the first error."""
        for one in self.findings():
            if one.status == "error":
                raise Busy(f"{one.subject}: {one.message}. To fix it: {one.remedy}")

    def findings(self) -> Iterator[Finding]:
        """Check the settings, the role, the tables and the publication."""
        server, role = self.server, self.server.role
        if server.wal_level != "logical":
            remedy = f"ALTER SYSTEM SET wal_level = logical; {_RESTART}"
            yield Finding("server", "error", f"wal_level is {server.wal_level}", remedy)
        if not server.may_replicate:
            message = f"the role {role} may not use replication"
            yield Finding("privileges", "error", message, f"ALTER ROLE {role} REPLICATION;")
        for schema in self._closed_schemas.values():
            remedy = f"GRANT USAGE ON SCHEMA {schema} TO {role};"
            yield Finding("privileges", "error", f"the role {role} cannot use {schema}", remedy)
        for name in sorted(self._names.keys() - {one.listed for one in self.tables.values()}):
            message, remedy = (
                "it does not exist, or is listed twice",
                "create it, or correct tables",
            )
            yield Finding(f"table {self._names[name]}", "error", message, remedy)
        may_publish = True
        for table in self.tables.values():
            subject, unsafe = f"table {table.sql}", list(self._identity_problems(table))
            may_publish &= not unsafe
            if problems := [*unsafe, *self._access_problems(table)]:
                yield from (Finding(subject, "error", *one) for one in problems)
            elif omitted := [one.name for one in table.columns if not self.is_published(one)]:
                message = f"the server does not publish the generated columns {', '.join(omitted)}"
                yield Finding(subject, "warning", message, "compute them in the destination")
            else:
                yield Finding(subject, "ok", f"its key is {', '.join(table.key)}")
        if may_publish:
            yield from (
                Finding("publication", "error", *one) for one in self._publishing_problems()
            )

    def _identity_problems(self, table: CapturedTable) -> Iterator[tuple[str, str]]:
        omitted = {one.name for one in table.columns if not self.is_published(one)}
        for part in table.parts:
            name = "it" if part.oid == table.oid else f"its partition {part.sql}"
            alter, is_full = f"ALTER TABLE {part.sql}", part.identity == "f"
            if not part.is_logged:
                message = f"{name} writes no WAL, because it is a view, foreign or unlogged"
                yield message, f"{alter} SET LOGGED; -- or remove it from tables"
            elif not table.key:
                message = "it has no primary key, or only a deferrable one"
                yield message, f"{alter} ADD PRIMARY KEY (COLUMN);"
                return
            elif not (part.has_identity and (is_full or set(part.key) >= set(table.key))):
                message = f"{name} has no replica identity that includes the key"
                yield message, f"{alter} REPLICA IDENTITY FULL;"
            elif omitted & set(part.key) or (
                omitted and is_full and self.server.version >= GENERATED_VERSION
            ):
                message = f"{name} has an unpublished generated column in its replica identity"
                yield message, f"{alter} REPLICA IDENTITY USING INDEX INDEX_NAME;"
            elif part.oid != table.oid and part.oid in self.tables:
                yield f"{name} is also listed", "remove the partition from tables"

    def _access_problems(self, table: CapturedTable) -> Iterator[tuple[str, str]]:
        role = self.server.role
        if not table.may_select:
            yield f"the role {role} cannot read it", f"GRANT SELECT ON {table.sql} TO {role};"
        if table.hides_rows:
            yield "row-level security would hide rows", f"ALTER ROLE {role} BYPASSRLS;"

    def _publishing_problems(self) -> Iterator[tuple[str, str]]:
        found, alter = self.publication, f"ALTER PUBLICATION {self._publication_sql}"
        if found and not found.has_all_operations:
            remedy = f"{alter} SET (publish = 'insert, update, delete, truncate');"
            yield "it omits some operations", remedy
        for table in self.tables.values():
            if found and table.is_partitioned and not found.is_via_root:
                remedy = f"{alter} SET (publish_via_partition_root = true);"
                yield f"it publishes the partitions of {table.sql} separately", remedy
                return
            if found and table.oid in found.filtered:
                message = f"it has a row filter or a column list for {table.sql}"
                yield message, "use another publication, and filter with connector/map"
        may_alter = found.is_owned if found else self.server.may_create
        if not all(may_alter and one.is_owned for one in self.unpublished):
            message = f"the role {self.server.role} may not publish the tables, so their owner must"
            yield message, self.publish_statement()


def slot_findings(session: Session, pattern: str, *, failover: bool) -> Iterator[Finding]:
    """Check the slots that may be the stage's, the server's limits, and slots left behind."""
    found = session.query(
        "SELECT slot_name::text, active FROM pg_replication_slots WHERE slot_name ~ %s"
        " AND (slot_name = %s OR database = current_database()) ORDER BY 1",
        [f"^{pattern}$", pattern],
    )
    if not found:
        yield Finding("slot", "ok", "the stage creates its slot when it first starts")
        yield from _capacity(session, "max_replication_slots", "pg_replication_slots")
        yield from _capacity(session, "max_wal_senders", "pg_stat_replication")
    for name, is_active in found:
        if (slot := catalog.read_slot(session, name)) is None:
            continue
        subject, is_own = f"slot {name}", name == pattern
        if not slot.is_suitable:
            message = "it belongs to another database or plugin"
            yield Finding(subject, "error", message, "set slot to another name")
        elif slot.is_lost:
            message = "the server has invalidated it"
            yield Finding(subject, "error" if is_own else "warning", message, SEEK)
        elif is_own or is_active:
            message = f"it retains {slot.retained_bytes / 2**20:,.1f} MiB of WAL"
            yield Finding(subject, "ok", message)
    for other, size in session.query(
        "SELECT slot_name::text, pg_size_pretty(pg_current_wal_lsn() - restart_lsn)"
        " FROM pg_replication_slots WHERE starts_with(slot_name, 'conveyor_') AND NOT active"
        " AND slot_name <> %s AND restart_lsn IS NOT NULL",
        [pattern],
    ):
        message = f"it retains {size} of WAL, and its pipeline is copying, paused or deleted"
        remedy = f"SELECT pg_drop_replication_slot('{other}'); -- if its pipeline was deleted"
        yield Finding(f"slot {other}", "warning", message, remedy)
    if session.query("SHOW max_slot_wal_keep_size")[0][0] == "-1":
        message = "a slot may retain unlimited WAL, so a stopped pipeline can fill the disk"
        remedy = "ALTER SYSTEM SET max_slot_wal_keep_size = '50GB'; SELECT pg_reload_conf();"
        yield Finding("server", "warning", message, remedy)
    if failover and not session.query("SHOW synchronized_standby_slots")[0][0]:
        message = "the source can get ahead of the standby, and then cannot resume there"
        remedy = "ALTER SYSTEM SET synchronized_standby_slots = 'SLOT'; SELECT pg_reload_conf();"
        yield Finding("failover", "warning", message, remedy)


def _capacity(session: Session, setting: str, view: str) -> Iterator[Finding]:
    query = f"SELECT current_setting(%s)::int, count(*) FROM {view}"  # noqa: S608 - a constant
    ((limit, used),) = session.query(query, [setting])
    if used >= limit:
        remedy = f"ALTER SYSTEM SET {setting} = {limit + 10}; {_RESTART}"
        yield Finding("server", "error", f"{setting} is {limit}, and none is free", remedy)
