"""Runs one call of a transform whose state other processes may share.

A call normally uses one transaction. When the state is contended in PostgreSQL, that transaction is
optimistic (`optimistic_states.py`), and:

- After a conflict, the call is repeated with the stage lock held from the start.
- If a record needs the lock, for example to close windows, the transaction ends after that record,
  so that other processes need not wait for the rest. A second transaction handles the rest.

Each transaction gets the whole call and skips the committed records as duplicates. None can commit
after a checkpoint or restore that happened since the first one began (`Fence`).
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
    """A call's deadline, which expires early when an optimistic transaction should end.

    Attributes:
        has_left_some: Whether records were left unstarted although the call had time for them.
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
    """Run `work` in as many transactions as needed. Return the result of each committed one.

    The last result covers all records of the call.

    Raises:
        Busy: See `Database.transaction` and `Fence`.
        BaseException: Whatever `work` raises.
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
            # The sidecar retries the call without counting an attempt.
            if own is None or time.over:
                raise
            may_dare = False
            continue
        found.append(result)
        if own is None or not own.has_left_some:
            return found
