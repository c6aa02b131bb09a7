"""Reads the tables, the publication and the slot from the server's catalog."""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from typing import TypeVar

import msgspec

from conveyor_connectors.postgres.cdc.position import Known
from conveyor_connectors.shared.sql.dialect import Session

T = TypeVar("T")

_SERVER = """
SELECT current_setting('server_version_num')::int / 10000 AS version,
       current_setting('wal_level') AS wal_level, pg_is_in_recovery() AS is_standby,
       current_database() AS database, quote_ident(current_user) AS role,
       rolsuper OR rolreplication OR coalesce(
           pg_has_role(to_regrole('rds_replication')::oid, 'USAGE'), false) AS may_replicate,
       has_database_privilege(current_database(), 'CREATE') AS may_create
FROM pg_roles WHERE rolname = current_user
"""
_PUBLICATION = """
SELECT pubinsert AND pubupdate AND pubdelete AND pubtruncate AS has_all_operations,
       pubviaroot AS is_via_root, pg_has_role(pubowner, 'USAGE') AS is_owned,
       coalesce(to_jsonb(p) ->> 'pubgencols' = 's', false) AS has_generated,
       (SELECT coalesce(json_object_agg(relid, coalesce(r.oid, p.oid)::int8), '{}')
        FROM pg_get_publication_tables(pubname::text)
        LEFT JOIN pg_publication_rel r ON prpubid = p.oid AND prrelid = relid) AS tables,
       array(SELECT prrelid::int8 FROM pg_publication_rel r WHERE prpubid = p.oid
             AND jsonb_strip_nulls(to_jsonb(r)) ?| '{prqual,prattrs}') AS filtered
FROM pg_publication p WHERE pubname = %s
"""
_SLOT = """
SELECT coalesce(plugin = 'pgoutput' AND database = current_database(), false) AS is_suitable,
       coalesce(wal_status = 'lost', false)
           OR to_jsonb(s) ->> 'invalidation_reason' IS NOT NULL AS is_lost,
       coalesce(wal_status IN ('extended', 'unreserved'), false) AS exceeds_wal_size,
       coalesce(to_jsonb(s) ->> 'failover' = 'true', false) AS has_failover,
       confirmed_flush_lsn - '0/0' AS confirmed, pg_current_wal_flush_lsn() - '0/0' AS wal_end,
       coalesce(pg_current_wal_lsn() - restart_lsn, 0) AS retained_bytes,
       extract(epoch FROM clock_timestamp()) AS now
FROM pg_replication_slots s WHERE slot_name = %s
"""
_TABLES = """
SELECT listed.name AS listed, c.oid::int8, nspname AS schema, relname AS name,
       format('%%I.%%I', nspname, relname) AS sql, relkind = 'p' AS is_partitioned,
       relnatts AS width, pg_has_role(relowner, 'USAGE') AS is_owned,
       has_table_privilege(c.oid, 'SELECT') AS may_select,
       row_security_active(c.oid) AS hides_rows,
       array(SELECT json_build_object(
                 'number', attnum, 'name', attname, 'type_oid', atttypid::int8,
                 'modifier', atttypmod, 'generated', attgenerated,
                 'missing', array_to_string(attmissingval, ''),
                 'is_filled', atthasdef OR attnotnull OR typdefault IS NOT NULL OR EXISTS (
                     SELECT FROM pg_attribute leaf WHERE leaf.attrelid = ANY (tree.oids)
                     AND leaf.attname = a.attname AND leaf.atthasmissing))
             FROM pg_attribute a JOIN pg_type t ON t.oid = atttypid
             WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum) AS columns,
       array(SELECT json_build_object(
                 'oid', part.oid::int8, 'sql', part.oid::regclass::text,
                 'is_logged', part.relkind IN ('r', 'p') AND part.relpersistence = 'p',
                 'identity', part.relreplident, 'key', coalesce(best.key, '{}'),
                 'has_identity', coalesce(CASE part.relreplident WHEN 'f' THEN true
                     WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END, false))
             FROM pg_class part LEFT JOIN LATERAL (
                 SELECT indisprimary, indisreplident, array_agg(attname ORDER BY place) AS key
                 FROM pg_index CROSS JOIN unnest(indkey) WITH ORDINALITY AS k (number, place)
                 LEFT JOIN pg_attribute ON attrelid = indrelid AND attnum = number
                 WHERE indrelid = part.oid AND indisunique AND indimmediate AND indisvalid
                     AND indpred IS NULL AND place <= indnkeyatts
                 GROUP BY indexrelid, 1, 2 HAVING bool_and(attnotnull IS TRUE)
                 ORDER BY 2 DESC, 1 DESC, 3 LIMIT 1) AS best ON true
             WHERE part.oid = ANY (tree.oids) ORDER BY part.oid <> c.oid) AS parts
FROM unnest(%s::text[]) WITH ORDINALITY AS listed (name, place)
JOIN pg_class c ON c.oid = to_regclass(listed.name) JOIN pg_namespace n ON n.oid = relnamespace,
LATERAL (SELECT c.oid || array(SELECT relid::oid FROM pg_partition_tree(c.oid)
                               WHERE relkind = 'p') AS oids OFFSET 0) AS tree
ORDER BY listed.place
"""
_BUILT_IN_TYPES = """
WITH RECURSIVE chain AS (
    SELECT * FROM unnest(%s::int8[]::oid[], %s::int[]) WITH ORDINALITY AS c (type, modifier, place)
    UNION ALL SELECT typbasetype, greatest(modifier, typtypmod), place
    FROM chain JOIN pg_type ON oid = type AND typtype = 'd')
SELECT coalesce(min(format_type(type, modifier)) FILTER (WHERE type < 10000), '')
FROM chain GROUP BY place ORDER BY place
"""
_VARCHAR = 1043


class Server(msgspec.Struct):
    """The server's settings, and what the source's role may do. `role` is quoted."""

    version: int
    wal_level: str
    is_standby: bool
    database: str
    role: str
    may_replicate: bool
    may_create: bool


class Publication(msgspec.Struct):
    """A publication.

    Attributes:
        tables: By table, the OID of the catalog entry that publishes it.
        filtered: The tables with a row filter or a column list.
    """

    has_all_operations: bool
    is_via_root: bool
    is_owned: bool
    has_generated: bool
    tables: dict[int, int]
    filtered: set[int]


class Slot(msgspec.Struct):
    """A slot at the server's Unix time `now`. `confirmed` is None while it is being created."""

    is_suitable: bool
    is_lost: bool
    exceeds_wal_size: bool
    has_failover: bool
    confirmed: int | None
    wal_end: int
    retained_bytes: int
    now: float


class TableColumn(msgspec.Struct):
    """A column.

    Attributes:
        generated: `s` for a stored generated column, `v` for a virtual one, or empty.
        missing: The constant value of the rows that are older than the column.
        is_filled: Whether adding the column may have given those rows a value.
    """

    number: int
    name: str
    type_oid: int
    modifier: int
    generated: str
    missing: str | None
    is_filled: bool


class Part(msgspec.Struct):
    """A table or one of its partitions. `identity` is `pg_class.relreplident`."""

    oid: int
    sql: str
    is_logged: bool
    identity: str
    key: tuple[str, ...]
    has_identity: bool


class CapturedTable(msgspec.Struct):
    """A table as it is now. `parts` has the table itself, and then its partitions."""

    listed: str
    oid: int
    schema: str
    name: str
    sql: str
    is_partitioned: bool
    width: int
    is_owned: bool
    may_select: bool
    hides_rows: bool
    columns: list[TableColumn]
    parts: list[Part]

    @property
    def key(self) -> tuple[str, ...]:
        """The replica identity's index, the primary key, or another unique index without nulls."""
        return self.parts[0].key

    @property
    def only(self) -> str:
        """The name for a statement that includes partitions, but not tables that inherit."""
        return self.sql if self.is_partitioned else f"ONLY {self.sql}"

    @property
    def known(self) -> Known:
        """The table's entry in a position."""
        return Known(self.oid, self.width, self._checksum(self.width))

    def is_altered(self, known: Known) -> bool:
        """Return whether the table has changed in another way than by added columns."""
        return self._checksum(known.width) != known.checksum

    def needs_copy(self, known: Known, *, was_altered: bool = False) -> bool:
        """Return whether `ALTER TABLE` may have changed values that sinks cannot backfill."""
        # Sinks keep the values of dropped and renamed columns.
        may_reuse_name = was_altered or len(self.columns) < self.width
        return self.is_altered(known) or any(
            may_reuse_name or (one.is_filled and one.missing is None)
            for one in self.columns
            if one.number > known.width
        )

    def _checksum(self, width: int) -> int:
        columns = [
            (one.name, one.type_oid, 0 if one.type_oid == _VARCHAR else one.modifier)
            for one in self.columns
            if one.number <= width
        ]
        return zlib.crc32(msgspec.json.encode([self.schema, self.name, self.key, columns])) & 0xFFFF


def read_server(session: Session) -> Server:
    """Return the server."""
    return _read(session, Server, _SERVER)[0]


def read_publication(session: Session, name: str) -> Publication | None:
    """Return a publication, if it exists."""
    return next(iter(_read(session, Publication, _PUBLICATION, name)), None)


def read_slot(session: Session, name: str) -> Slot | None:
    """Return a slot, if it exists."""
    return next(iter(_read(session, Slot, _SLOT, name)), None)


def read_tables(session: Session, names: Sequence[str]) -> list[CapturedTable]:
    """Return those of the tables that exist. The names are quoted for a statement."""
    return _read(session, CapturedTable, _TABLES, list(names))


def built_in_types(session: Session, oids: list[int], modifiers: list[int]) -> list[str]:
    """Return each type's name, a domain's base type, or `""` if it is user-defined."""
    return [name for (name,) in session.query(_BUILT_IN_TYPES, [oids, modifiers])]


def _read(session: Session, kind: type[T], query: str, *values: object) -> list[T]:
    rows = session.query(f"SELECT to_json(found)::text FROM ({query}) AS found", values)  # noqa: S608
    return [msgspec.json.decode(text, type=kind) for (text,) in rows]
