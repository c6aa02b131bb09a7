"""The transactions of one call of a transform whose state other processes may use, too.

As a rule there is one. Beside others in PostgreSQL it is optimistic (`optimistic_states`), and

* after a conflict the call is made again, with the turn from its beginning;
* where a record needs the turn, as to close windows, the transaction ends after it, so that others
  do not wait for the rest of the call. That follows in a second one.

Each gets the whole call: what a former one has committed, it finds noted. None is committed after a
checkpoint or a restore that has come since the first one began (`Fence`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

from conveyor_sdk.carrier.end_of_input import HIGHEST_WATERMARK_US
from conveyor_sdk.destinations.database import Database, Transaction
from conveyor_sdk.destinations.postgresql.database import PostgresTransaction
from conveyor_sdk.errors import Outcome
from conveyor_sdk.handlers.calls.call_time import CallTime
from conveyor_sdk.handlers.calls.failures import NotBegun
from conveyor_sdk.state.backends.contention import Conflict, Fence
from conveyor_sdk.wire import record_pb2

T = TypeVar("T")


class _TransactionTime(CallTime):
    """The time of a call, which for an optimistic transaction may be over earlier.

    Attributes:
        has_left_some: Records were not begun, though the call has time for them.
    """

    def __init__(self, time: CallTime, transaction: PostgresTransaction, *, is_first: bool) -> None:
        super().__init__()
        self._time, self._transaction, self._is_first = time, transaction, is_first
        self.has_left_some = False

    @property
    def over(self) -> bool:
        """See `CallTime`."""
        states = self._transaction.optimistic
        return self._time.over or (
            states is not None
            and (states.conflict is not None or (self._is_first and states.has_turn))
        )

    def given_back(self) -> Outcome:
        """See `CallTime`."""
        if self._time.over:
            return self._time.given_back()
        self.has_left_some = True
        return NotBegun()


async def committed(
    database: Database,
    call: record_pb2.Call,
    time: CallTime,
    work: Callable[[Transaction, CallTime], Awaitable[T]],
) -> list[T]:
    """Have a call worked on; return what has come of each transaction that is committed.

    The last one is about all of its records.

    Raises:
        Busy: See `Database.transaction` and `Fence`.
        BaseException: Whatever the work raises.
    """
    watermark = call.watermark.ToMicroseconds() if call.HasField("watermark") else None
    may_dare = watermark != HIGHEST_WATERMARK_US
    found: list[T] = []
    fence = Fence()
    while True:
        own: _TransactionTime | None = None
        try:
            with database.transaction() as transaction:
                if isinstance(transaction, PostgresTransaction):
                    transaction.fence = fence
                    if may_dare:
                        transaction.allow_optimism(watermark)
                        own = _TransactionTime(time, transaction, is_first=not found)
                result = await work(transaction, own or time)
        except Conflict:
            if own is None or time.over:  # then the sidecar makes it again, and counts no attempt
                raise
            may_dare = False
            continue
        found.append(result)
        if own is None or not own.has_left_some:
            return found
