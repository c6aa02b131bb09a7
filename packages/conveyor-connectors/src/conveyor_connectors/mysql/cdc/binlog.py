"""The replication connection, on which the server sends the events of its binlog."""

from __future__ import annotations

import secrets
import struct
import zlib
from collections.abc import Generator
from contextlib import suppress
from typing import Any, NamedTuple

import pymysql
from pymysql.constants import COMMAND

from conveyor_connectors.mysql.cdc.gtids import Gtids, MysqlGtids
from conveyor_connectors.mysql.cdc.wire import Buffer
from conveyor_connectors.mysql.database import MysqlBackend
from conveyor_sdk import Busy

SILENCE_MAX_S = 60
HEARTBEAT_NS = 250_000_000
QUERY, ROTATE, FORMAT_DESCRIPTION, XID, LOAD_QUERY, TABLE_MAP = 2, 4, 15, 16, 18, 19
MYSQL_GTID, XA_PREPARE, PARTIAL_UPDATE, MARIADB_GTID = 33, 38, 39, 162
HEARTBEATS = (27, 41)
_HEADER = struct.Struct("<IBI4xI2x")
_SESSION = (
    "SET @master_binlog_checksum = 'NONE', @source_binlog_checksum = 'NONE',"
    f" @master_heartbeat_period = {HEARTBEAT_NS}, @source_heartbeat_period = {HEARTBEAT_NS},"
    " @mariadb_slave_capability = 4, @slave_connect_state = %s,"
    " net_write_timeout = 3600"  # The source stops reading while the pipeline is blocked.
)


class Event(NamedTuple):
    """An event. `end` is the offset of the next one in its file, and `seconds` is Unix time."""

    seconds: int
    code: int
    server_id: int
    end: int
    body: Buffer


def read_events(backend: MysqlBackend, after: Gtids) -> Generator[Event, None, None]:
    """Yield the events of all other transactions, and heartbeats at the end of the binlog."""
    connection: Any = backend.connect()  # PyMySQL has no public methods for commands and packets.
    try:
        connection._read_timeout = SILENCE_MAX_S
        connection.cursor().execute(_SESSION, [str(after)])
        connection._execute_command(*_request(after))
        has_checksums = False
        while not (packet := connection._read_packet()).is_eof_packet():
            data = packet.get_all_data()[1:]
            seconds, code, server_id, end = _HEADER.unpack_from(data)
            if code == FORMAT_DESCRIPTION:
                has_checksums = data[-5] == 1
            elif has_checksums:
                data, checksum = data[:-4], int.from_bytes(data[-4:], "little")
                if seconds and zlib.crc32(data) != checksum:
                    raise Busy(f"a binlog event of {backend.label} is corrupt; check its disk")
            yield Event(seconds, code, server_id, end, Buffer(data[_HEADER.size :]))
        raise Busy(f"{backend.label} ended the binlog stream; check that the server is running")
    finally:
        with suppress(pymysql.Error):
            connection.close()


def _request(after: Gtids) -> tuple[int, bytes]:
    """The server ID is random, because readers with the same one disconnect each other."""
    server_id = 1 << 31 | secrets.randbits(31)
    if isinstance(after, MysqlGtids):
        seen = bytes(after)
        start = struct.pack("<HIIQI", 4, server_id, 0, 4, len(seen))
        return COMMAND.COM_BINLOG_DUMP_GTID, start + seen
    return COMMAND.COM_BINLOG_DUMP, struct.pack("<IHI", 4, 0, server_id)
