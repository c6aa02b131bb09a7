"""Reference tables: whole tables that a query joins with its streams, and their refreshes.

A table is read when a batch needs it, so an idle stage reads nothing, and the first batch after a
pause does not see an old copy.
"""

from __future__ import annotations

import logging
import math
import re
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from conveyor_sdk.errors import Busy, DefinitionError, Outcome, SdkError, text_of
from conveyor_sdk.state.window_kinds import microseconds
from conveyor_sdk.tables.frames import is_table, to_arrow

if TYPE_CHECKING:
    import pyarrow as pa

    from conveyor_sql.sandbox import Sandbox

WAIT_S = 5.0
"""How long a batch waits for reads. A slower read continues in the background."""
FIRST_RETRY_S = 1.0
REFRESH_RETRY_S = 30.0

_log = logging.getLogger("conveyor_sdk.sql")


@dataclass(frozen=True, slots=True)
class Reference:
    """A reference table for `sql` that a function reads.

    Attributes:
        read: Returns an Arrow table, or a Polars or pandas frame. It runs in a thread of its own.
        refresh: The age, such as `"5m"`, at which the table is read again. If that fails, the stage
            logs a warning and keeps its copy. By default each process reads the table once.
    """

    read: Callable[[], Any]
    refresh: str | timedelta | None = None


class References:
    """The reference tables of one stage.

    Args:
        tables: For each name, a table, a frame, a function that returns one, or a `Reference`.
        query: The stage's query. A refresh may not remove a column that it mentions.
        clock: Returns a monotonic time in seconds.

    Attributes:
        names: The names of the tables.
    """

    def __init__(
        self,
        tables: Mapping[str, object] | None = None,
        query: str = "",
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.names = tuple(tables or ())
        check_names(self.names)
        self._copies = [
            _Copy(name, _reference(name, source), query, clock)
            for name, source in (tables or {}).items()
        ]
        self._lock = threading.Lock()

    def update(self, sandbox: Sandbox) -> None:
        """Load the tables that are missing or due. Call it between batches.

        Raises:
            Busy: A table has never been read.
        """
        with self._lock:
            deadline = time.monotonic() + WAIT_S
            for copy in self._copies:
                copy.collect(sandbox, 0)
            for copy in [one for one in self._copies if one.start() or not one.columns]:
                copy.collect(sandbox, max(0, deadline - time.monotonic()))
            for copy in self._copies:
                if not copy.columns:
                    raise Busy(f"reference table {copy.name}: {copy.problem}", after=FIRST_RETRY_S)


def check_names(names: tuple[str, ...]) -> None:
    """Raise `ValueError` unless a query can tell these tables apart, and from its input."""
    taken = {"input"}
    for name in names:
        if not (isinstance(name, str) and re.fullmatch(r"\w[\w-]*", name)):
            raise ValueError(f"the table name {name!r} may have only letters, digits, _ and -")
        if name.lower() in taken:
            raise ValueError(f"the table name {name!r} is taken; choose another")
        taken.add(name.lower())


def _reference(name: str, source: object) -> Reference:
    if is_table(source):
        table = to_arrow(source)
        return Reference(lambda: table)
    if callable(source):
        return Reference(source)
    if isinstance(source, Reference) and callable(source.read):
        return source
    raise DefinitionError(
        f"table {name!r} must be an Arrow table, a Polars or pandas frame, a function that returns "
        'one, or Reference(function, refresh="5m")'
    )


class _Read(threading.Thread):
    """One call of a table's function. As a daemon, it cannot delay the exit of the process."""

    def __init__(self, read: Callable[[], Any], clock: Callable[[], float]) -> None:
        super().__init__(name="conveyor-reference", daemon=True)
        self._read, self._clock = read, clock
        self.table: pa.Table | None = None
        self.problem = "the read was interrupted"
        self.finished_at = clock()

    def run(self) -> None:
        try:
            self.table = to_arrow(self._read())
        except (Outcome, SdkError) as error:
            self.problem = text_of(error)
        except Exception as error:
            self.problem = f"{type(error).__name__}: {text_of(error)}"
        self.finished_at = self._clock()


class _Copy:
    """A table's copy in the sandbox. It has no `columns` until it is first loaded."""

    def __init__(
        self, name: str, reference: Reference, query: str, clock: Callable[[], float]
    ) -> None:
        self.name, self.problem = name, "it is still being read"
        self.columns: list[str] = []
        self._source, self._query, self._clock = reference.read, query.lower(), clock
        refresh = reference.refresh
        self._refresh_s = math.inf if refresh is None else microseconds(refresh) / 1e6
        self._has_rows = False
        self._read: _Read | None = None
        self._due_at = self._loaded_at = -math.inf

    def start(self) -> bool:
        """Start a read if one is due, and return whether it did."""
        if (now := self._clock()) < self._due_at:
            return False
        self._due_at = now + max(self._refresh_s, REFRESH_RETRY_S)
        if self._read is not None:
            self._failed("it is still being read")
            return False
        self._read = _Read(self._source, self._clock)
        self._read.start()
        return True

    def collect(self, sandbox: Sandbox, timeout_s: float) -> None:
        """Load the result of the current read, if it finishes in time."""
        if (read := self._read) is None:
            return
        read.join(timeout_s)
        if read.is_alive():
            return
        self._read = None
        try:
            if read.table is None:
                raise SdkError(read.problem)
            self._load(sandbox, read.table)
            self._loaded_at, pause = read.finished_at, self._refresh_s
        except SdkError as error:
            self._failed(str(error))
            pause = min(self._refresh_s, REFRESH_RETRY_S) if self.columns else FIRST_RETRY_S
        self._due_at = read.finished_at + pause

    def _load(self, sandbox: Sandbox, table: pa.Table) -> None:
        if not (columns := [name.lower() for name in table.column_names]):
            raise SdkError("it is empty and has no columns")
        for name in self.columns:
            if name not in columns and re.search(rf"(?<!\w){re.escape(name)}(?!\w)", self._query):
                raise SdkError(f"it no longer has the column {name!r}")
        sandbox.load(self.name, table)
        level = logging.INFO if self.problem else logging.DEBUG
        if self._has_rows and not len(table):
            level = logging.WARNING
        _log.log(level, "loaded %d rows of reference table %s", len(table), self.name)
        self.columns, self.problem, self._has_rows = columns, "", bool(len(table))

    def _failed(self, problem: str) -> None:
        self.problem = problem or "the read failed"
        if self.columns:
            _log.warning(
                "cannot refresh reference table %s, so the query uses the copy from %.0fs ago: %s",
                self.name,
                self._clock() - self._loaded_at,
                self.problem,
            )
