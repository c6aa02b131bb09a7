"""Measures the lag on a connection of its own, because a blocked pipeline stops the reader."""

from __future__ import annotations

import time
from collections.abc import Generator
from contextlib import closing, suppress
from dataclasses import dataclass

import pymysql

from conveyor_connectors.mysql.cdc import binlog
from conveyor_connectors.mysql.cdc.server import Server
from conveyor_connectors.mysql.database import MysqlBackend
from conveyor_sdk import Busy
from conveyor_sdk.source_events import ReplicationLag

POLL_S = 1.0


@dataclass(slots=True)
class Progress:
    """What the reader's thread shares with the one that measures.

    Attributes:
        place: The binlog file and offset that the reader has reached.
        seconds: The Unix time of the last transaction that it has read, or 0.
        activity: See `ReplicationLag`.
        warning: See `ReplicationLag`.
    """

    place: tuple[str, int] = "", 0
    seconds: int = 0
    activity: str = ""
    warning: str = ""

    def reach(self, event: binlog.Event) -> None:
        """Move beyond an event."""
        if event.code == binlog.ROTATE:
            offset = event.body.integer(8)
            self.place = event.body.read().decode(errors="replace"), offset
        elif event.end:
            self.place = self.place[0], event.end
        if event.code in (binlog.MARIADB_GTID, binlog.MYSQL_GTID):
            self.seconds = event.seconds


def measure(backend: MysqlBackend, progress: Progress) -> Generator[ReplicationLag, None, None]:
    """Yield the lag periodically. It is unknown during an outage, which the reader reports."""
    caught_up_at = 0
    while True:
        time.sleep(POLL_S)
        yield ReplicationLag(activity=progress.activity, warning=progress.warning)
        if not progress.place[0]:
            continue
        with suppress(pymysql.Error, Busy), closing(Server(backend)) as server:
            while True:
                unread, now = server.bytes_after(*progress.place), server.value("UNIX_TIMESTAMP()")
                caught_up_at = caught_up_at if unread else now
                since = max(caught_up_at, progress.seconds)
                seconds = max(0, now - since) if since else None
                yield ReplicationLag(seconds, unread, None, progress.activity, progress.warning)
                time.sleep(POLL_S)
