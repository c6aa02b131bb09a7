"""The name by which a database is told from all others.

What for: notes and states help only where every record of a stage finds the same ones. Routers
record which database a stage has, and give the stage to no instance with another one: be it that
of a second process, or an empty one on a new disk. Each call says the name, too, because a process
can come back with another database sooner than routers hear of it.

The name is drawn when it is first asked for, and stands among the notes, under a stage without a
name: it goes wherever they go, and is lost with them. Copies of a SQLite file have the same one, so
a service also says which file it has, behind an `@`.
"""

from __future__ import annotations

import asyncio
import logging
import math
import secrets
import socket
import threading
import time
from concurrent.futures import Future
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path

from conveyor_sdk.destinations.database import Database, Transaction
from conveyor_sdk.destinations.deduplication.written_runs import REACH, Changes, Run
from conveyor_sdk.destinations.sqlite.database import SqliteDatabase
from conveyor_sdk.errors import Busy, text_of

NOT_REACHED = "?"
"""Stands for the name of a database that has not answered yet."""
FRESH_S = 10.0
"""For so long a name that was read is said without another look."""
WAIT_S = 0.2
"""So long a sidecar that asks is kept waiting for a name that is not known."""

NAME_STAGE = ""
_NUMBERS = Run(0, REACH)
_BOOT = Path("/proc/sys/kernel/random/boot_id")

_log = logging.getLogger("conveyor_sdk.databases.database_name")


class DatabaseName:
    """What one service knows of the name of its database."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._said = NOT_REACHED
        self._read_s = -math.inf
        self._is_doubted = True
        self._reading: Future[None] | None = None
        self._trouble = ""

    async def said(self) -> str:
        """Return it for `Describe`, soon; empty: such a database has none.

        While the database is away it is the one that was read last.
        """
        is_due = self._is_doubted or time.monotonic() - self._read_s >= FRESH_S
        if is_due and (self._reading is None or self._reading.done()):
            self._reading = reading = Future[None]()
            reading.set_running_or_notify_cancel()
            # No process that stops is to wait for a database that does not answer.
            threading.Thread(target=self._read, args=(reading,), daemon=True).start()
            if self._is_doubted:
                with suppress(TimeoutError):
                    await asyncio.wait_for(asyncio.wrap_future(reading), WAIT_S)
        return self._said

    def within(self, transaction: Transaction) -> str:
        """Return it as `said` does, from a transaction of the database; it is drawn if need be."""
        if not _name_in(transaction):
            transaction.settle(NAME_STAGE, [0])
            if not _name_in(transaction):
                number = secrets.randbelow(REACH)
                transaction.record(NAME_STAGE, Changes([], [], [Run(number, number + 1)]))
        return _name_in(transaction) + _which_file(self._database.named_by())

    def check(self, transaction: Transaction, wanted: str) -> None:
        """Make sure that a call's transaction is in the database that the call names, if any.

        Raises:
            Busy: It is not.
        """
        if not wanted or self._database.named_by() is None:
            return
        found = _name_in(transaction)
        self._is_doubted |= found != self._said.partition("@")[0]
        if found != wanted:
            has = found or "a new one"
            raise Busy(f"the stage has the database {wanted}, and this instance has {has}", after=1)

    def _read(self, reading: Future[None]) -> None:
        try:
            named, said = self._database.named_by(), ""
            if named is not None:
                with named.transaction() as transaction:
                    said = self.within(transaction)
            self._said, self._is_doubted, self._trouble = said, False, ""
        except Exception as error:  # of whichever library: the next look may succeed
            if (trouble := text_of(error)) != self._trouble:
                _log.warning("the database cannot be asked for its name: %s", trouble)
            self._trouble = trouble
        finally:
            self._read_s = time.monotonic()
            reading.set_result(None)


def _name_in(transaction: Transaction) -> str:
    """Return the name that a database has; empty: none yet."""
    runs = transaction.recorded(NAME_STAGE, _NUMBERS)
    return f"db-{runs[0].first:016x}" if runs else ""


def _which_file(database: Database | None) -> str:
    """Return what is the same for processes that have one file open, and not for its copies."""
    if not isinstance(database, SqliteDatabase):
        return ""
    host = _BOOT.read_text() if _BOOT.exists() else socket.gethostname()
    return "@" + blake2b(f"{host} {database.file}".encode(), digest_size=4).hexdigest()
