"""Creates the publication and the slot, or verifies that a position can be resumed without loss."""

from __future__ import annotations

import logging
import time

from conveyor_connectors.postgres.cdc.catalog import Slot, read_slot
from conveyor_connectors.postgres.cdc.checks import Setup
from conveyor_connectors.postgres.cdc.database import SourceDatabase
from conveyor_connectors.postgres.cdc.position import SEEK, Position, format_lsn, parse_lsn
from conveyor_connectors.postgres.cdc.replication import Replication
from conveyor_connectors.shared.sql.dialect import LOCK_WAIT_S
from conveyor_sdk import Busy, Reject
from conveyor_sdk.source_events import ReplicationLag

_log = logging.getLogger(__name__)


async def open_position(
    db: SourceDatabase, setup: Setup, position: Position | None, *, after_seek: bool
) -> Position:
    """Return the position at which to start, with the tables that are configured now."""
    async with db.replication() as connection:
        if position is None:
            ((system, timeline, *_),) = await connection.command("IDENTIFY_SYSTEM")
            lsn = await _first_lsn(db, setup, connection)
            position = Position(time.time_ns() // 1_000_000, int(system), timeline, lsn)
            if after_seek:  # The copies may have columns that were renamed before it.
                position.altered = set(setup.tables)
        else:
            await verify_history(connection, position)
            await verified_slot(db, position)
            verify_tables(setup, position)
            await _publish(setup, connection)
        if db.config.failover and not (await verified_slot(db, position)).has_failover:
            await db.evict_predecessor()
            await connection.command(f'ALTER_REPLICATION_SLOT "{db.slot}" (FAILOVER true)')
    entries = (await db.setup() if setup.unpublished else setup).entries
    position.published = max(entries.get(oid, 0) for oid in setup.tables)
    _adopt_tables(setup, position, copies=db.config.snapshot == "initial")
    return position


async def verified_slot(db: SourceDatabase, position: Position) -> Slot:
    """Return the slot, or raise `Reject` unless it has every change after a position."""
    reached = position.lsn
    slot = await db.run(read_slot, db.slot)
    if slot is None or not slot.is_suitable:
        cause = "does not exist in this database: it was dropped, or lost in a failover"
    elif slot.is_lost:
        cause = "was invalidated, for example because it exceeded max_slot_wal_keep_size"
    elif slot.confirmed is None or slot.confirmed > position.lsn:
        cause = "is ahead of the stage: it was recreated, or the stage is not its only reader"
    elif slot.wal_end < reached:
        cause = "is on a server that was restored to an earlier state"
    else:
        return slot
    raise Reject(
        f"the replication slot {db.slot} {cause}. The changes after {format_lsn(position.lsn)}"
        f" are unavailable; {SEEK}"
    )


def verify_tables(setup: Setup, position: Position) -> None:
    """Raise `Reject` if changes of a table are missing from the stream."""
    known = {one.oid for one in position.copied + position.pending}
    added = [one.sql for one in setup.tables.values() if one.oid not in known]
    if added and known - setup.tables.keys():
        raise Reject(
            f"table {added[0]} has replaced another table, whose rows remain downstream; {SEEK}."
            " If you have edited tables, apply removals and additions separately instead"
        )
    for oid, table in setup.tables.items():
        if oid in known and not 0 < setup.entries.get(oid, 0) <= position.published:
            raise Reject(
                f"table {table.sql} was not published continuously, so changes may be missing from"
                f" the stream; {SEEK}"
            )


async def _publish(setup: Setup, connection: Replication) -> None:
    if setup.unpublished:
        statement = setup.publish_statement()
        await connection.command(f"SET LOCAL lock_timeout = '{LOCK_WAIT_S}s'; {statement}")
        _log.info("ran %s", statement)


async def _first_lsn(db: SourceDatabase, setup: Setup, connection: Replication) -> int:
    slot = await db.run(read_slot, db.slot)
    if slot and not slot.is_suitable:
        raise Busy(f"the slot {db.slot} belongs to another database or plugin; change slot")
    await _publish(setup, connection)
    if slot and not slot.is_lost:
        if slot.confirmed is None:
            raise Busy(f"the slot {db.slot} is being created, which waits for open transactions")
        if db.config.snapshot == "never" and setup.publication:
            return slot.confirmed
        # The snapshot replaces the slot's changes, except its deletes; see `backlog`.
        return parse_lsn((await db.query("SELECT pg_current_wal_flush_lsn()::text"))[0][0])
    if slot:
        await connection.command(f'DROP_REPLICATION_SLOT "{db.slot}"')
    ReplicationLag(activity="creating its slot, which waits for open transactions").report()
    ((_, lsn, *_),) = await connection.command(
        f'CREATE_REPLICATION_SLOT "{db.slot}" LOGICAL pgoutput NOEXPORT_SNAPSHOT'
    )
    _log.warning(
        "created a replication slot, which retains WAL whenever this pipeline is not running. When"
        " you no longer need the pipeline, run: SELECT pg_drop_replication_slot('%s');",
        db.slot,
    )
    return parse_lsn(lsn)


async def verify_history(connection: Replication, position: Position) -> None:
    """Move a position to the server's timeline. Raise `Reject` if it is not in that history."""
    ((system, timeline, *_),) = await connection.command("IDENTIFY_SYSTEM")
    if int(system) != position.system:
        raise Reject(f"the position belongs to another PostgreSQL cluster; correct url, or {SEEK}")
    if timeline < position.timeline:
        raise Busy("the server is a former primary; set url to the current one")
    if timeline == position.timeline:
        return
    ((_, history),) = await connection.command(f"TIMELINE_HISTORY {timeline}")
    lines = (line.split() for line in history.splitlines())
    fork = next((parse_lsn(one[1]) for one in lines if one[:1] == [str(position.timeline)]), 0)
    if (position.lsn, position.count) > (fork, 0):
        raise Reject(
            f"the server was promoted at {format_lsn(fork)}, but the stage had read up to"
            f" {format_lsn(position.lsn)}, so it may have emitted changes that were lost; {SEEK}"
        )
    position.timeline = timeline


def _adopt_tables(setup: Setup, position: Position, *, copies: bool) -> None:
    for first in position.pending[:1]:
        table = setup.tables.get(first.oid)
        if table is None or table.needs_copy(first) or not copies:
            # The key may have changed. The entry stays outdated, so that the table is copied again
            # after the stream has replayed the changes with the old columns.
            position.after = None
    position.copied = [one for one in position.copied if one.oid in setup.tables]
    position.pending = [one for one in position.pending if one.oid in setup.tables]
    known = {one.oid for one in position.copied + position.pending}
    position.pending += [one.known for one in setup.tables.values() if one.oid not in known]
    if not copies:
        position.copied, position.pending = position.copied + position.pending, []
