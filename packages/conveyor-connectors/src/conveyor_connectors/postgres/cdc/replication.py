"""A replication connection, on psycopg's binding of libpq.

psycopg 3 has no API for replication. That of psycopg2 confirms the LSN of a keepalive on its own,
whereas this source must confirm only committed positions.
"""

from __future__ import annotations

import asyncio
import os
import socket
import struct
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import psycopg
from psycopg.pq import ExecStatus

from conveyor_connectors.postgres.cdc.pgoutput import EPOCH
from conveyor_connectors.postgres.cdc.position import format_lsn
from conveyor_connectors.postgres.cdc.records import TEXT_SETTINGS
from conveyor_sdk import Busy
from conveyor_sdk.destinations.postgresql.connection import connect_options

POLL_S = 0.25
GATHER_S = 0.005
"""The pause at the end of the stream, so that small transactions are read many at a time."""
SILENCE_S = 120
CHUNK_BYTES = 64 << 10
_SETTINGS = (*TEXT_SETTINGS, "statement_timeout = 0", f"wal_sender_timeout = '{SILENCE_S // 2}s'")


class Replication:
    """Runs commands, and then streams from a slot."""

    def __init__(self, connection: psycopg.AsyncConnection[Any]) -> None:
        self._connection, self._libpq = connection, connection.pgconn
        self._silent_polls = 0

    async def command(self, text: str) -> list[Any]:
        """Run SQL or a replication command, and return its rows."""
        cursor = await self._connection.execute(text.encode())
        return await cursor.fetchall() if cursor.description else []

    async def start(self, slot: str, publication: str, lsn: int) -> None:
        """Stream the transactions whose commit records begin at `lsn` or later."""
        self._libpq.send_query(
            f'START_REPLICATION SLOT "{slot}" LOGICAL {format_lsn(lsn)}'
            f" (proto_version '1', publication_names '\"{publication}\"')".encode()
        )
        await self._expect_stream()

    async def receive(self) -> list[bytes]:
        """Return the next messages, or none after at most `POLL_S`."""
        libpq, messages, total = self._libpq, [], 0
        await asyncio.sleep(0)
        while total < CHUNK_BYTES:
            size, data = libpq.get_copy_data(1)
            if size == 0:  # Reading only now keeps libpq's buffer small.
                libpq.consume_input()
                size, data = libpq.get_copy_data(1)
            if size < 0:
                await self._expect_stream()
            if size <= 0:
                break
            messages.append(bytes(data))
            total += size
        if messages:
            self._silent_polls = 0
        else:
            await self._wait()
        if 0 < total < CHUNK_BYTES:
            await asyncio.sleep(GATHER_S)
        return messages

    def confirm(self, lsn: int, *, wants_reply: bool) -> None:
        """Let the server discard the WAL before an LSN. With 0, only keep the connection alive."""
        now = int((time.time() - EPOCH.timestamp()) * 1e6)
        self._libpq.put_copy_data(struct.pack("!cQQQq?", b"r", lsn, lsn, lsn, now, wants_reply))
        self._libpq.flush()

    def disconnect(self) -> None:
        """Break the connection. The descriptor stays open, because `receive` may be watching it."""
        with socket.socket() as unconnected:
            os.dup2(unconnected.fileno(), self._libpq.socket, inheritable=False)

    async def _expect_stream(self) -> None:
        while self._libpq.flush() or self._libpq.is_busy():
            await self._wait()
            self._libpq.consume_input()
        result = self._libpq.get_result()
        if result is not None and result.status == ExecStatus.FATAL_ERROR:
            raise psycopg.errors.error_from_result(result)
        if result is None or result.status != ExecStatus.COPY_BOTH:
            raise psycopg.OperationalError("the server has closed the stream")

    async def _wait(self) -> None:
        loop, readable, fd = asyncio.get_running_loop(), asyncio.Event(), self._libpq.socket
        loop.add_reader(fd, readable.set)
        try:
            async with asyncio.timeout(POLL_S):
                await readable.wait()
        except TimeoutError:
            self._silent_polls += 1
            if self._silent_polls * POLL_S > SILENCE_S:
                raise psycopg.OperationalError(f"no response for {SILENCE_S} seconds") from None
        finally:
            loop.remove_reader(fd)


@asynccontextmanager
async def replication(conninfo: str, label: str, application: str) -> AsyncIterator[Replication]:
    """Open a connection to the database that `label` names. Any failure of it is `Busy`."""
    options = connect_options(conninfo, writes=False) | {"application_name": application}
    try:
        connection = await psycopg.AsyncConnection.connect(
            conninfo, prepare_threshold=None, replication="database", **options
        )
        try:
            opened = Replication(connection)
            await opened.command("; ".join(f"SET {one}" for one in _SETTINGS))
            yield opened
        finally:
            await connection.close()
    except psycopg.Error as error:
        raise Busy(
            f"replication from {label} failed: {' '.join(str(error).split()).rstrip('.')}."
            " If this persists, run `conveyor connectors check`"
        ) from None
