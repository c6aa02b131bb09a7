"""The name that distinguishes one database from all others.

Deduplication and state work only if every record of a stage reaches the same database. Routers
therefore record the stage's database and never assign the stage to an instance with a different
one, such as another process's file or an empty database on a new disk. Each call also carries the
name, because a process can restart with a different database before the routers notice.

The name is generated randomly on first use and stored with the deduplication records, under an
empty stage name, so it moves and is lost with them. Copies of a SQLite file share the name, so a
service appends `@` and an identifier of the file.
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
"""The name reported for a database that has not responded yet."""
FRESH_S = 10.0
"""How long a name is cached."""
WAIT_S = 0.2
"""How long a `Describe` call waits for a name that is not known yet."""

NAME_STAGE = ""
_NUMBERS = Run(0, REACH)
_BOOT = Path("/proc/sys/kernel/random/boot_id")

_log = logging.getLogger("conveyor_sdk.databases.database_name")


class DatabaseName:
    """Reads, caches and checks the name of one service's database."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._said = NOT_REACHED
        self._read_s = -math.inf
        self._is_doubted = True
        self._reading: Future[None] | None = None
        self._trouble = ""

    @property
    def trouble(self) -> str:
        """The error of the last attempt to read the name, or an empty string."""
        return self._trouble

    async def said(self) -> str:
        """Return the name for `Describe` without a long wait. Empty if the database has none.

        While the database is unavailable, this is the last name that was read.
        """
        is_due = self._is_doubted or time.monotonic() - self._read_s >= FRESH_S
        if is_due and (self._reading is None or self._reading.done()):
            self._reading = reading = Future[None]()
            reading.set_running_or_notify_cancel()
            # A daemon thread, so that an unresponsive database cannot delay shutdown.
            threading.Thread(target=self._read, args=(reading,), daemon=True).start()
            if self._is_doubted:
                with suppress(TimeoutError):
                    await asyncio.wait_for(asyncio.wrap_future(reading), WAIT_S)
        return self._said

    def within(self, transaction: Transaction) -> str:
        """Read the name inside a transaction, generating it if needed."""
        if not _name_in(transaction):
            transaction.settle(NAME_STAGE, [0])
            if not _name_in(transaction):
                number = secrets.randbelow(REACH)
                transaction.record(NAME_STAGE, Changes([], [], [Run(number, number + 1)]))
        return _name_in(transaction) + _which_file(self._database.named_by())

    def check(self, transaction: Transaction, wanted: str) -> None:
        """Check that the transaction is in the database that the call names, if it names one.

        Raises:
            Busy: The transaction is in a different database.
        """
        if not wanted or self._database.named_by() is None:
            return
        found = _name_in(transaction)
        self._is_doubted |= found != self._said.partition("@")[0]
        if found != wanted:
            has = found or "a new, empty one"
            raise Busy(
                f"the stage uses the database {wanted}, but this instance has {has}", after=1
            )

    def _read(self, reading: Future[None]) -> None:
        try:
            named, said = self._database.named_by(), ""
            if named is not None:
                with named.transaction() as transaction:
                    said = self.within(transaction)
            self._said, self._is_doubted, self._trouble = said, False, ""
        except Exception as error:  # Any client library's error. The next attempt may succeed.
            if (trouble := text_of(error)) != self._trouble:
                _log.warning("cannot read the name of the database: %s", trouble)
            self._trouble = trouble
        finally:
            self._read_s = time.monotonic()
            reading.set_result(None)


def _name_in(transaction: Transaction) -> str:
    """Return the stored name, or an empty string if there is none yet."""
    runs = transaction.recorded(NAME_STAGE, _NUMBERS)
    return f"db-{runs[0].first:016x}" if runs else ""


def _which_file(database: Database | None) -> str:
    """Return a suffix that identifies a SQLite file and differs between its copies."""
    if not isinstance(database, SqliteDatabase):
        return ""
    host = _BOOT.read_text() if _BOOT.exists() else socket.gethostname()
    return "@" + blake2b(f"{host} {database.file}".encode(), digest_size=4).hexdigest()
