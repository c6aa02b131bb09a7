"""Simulates crashes of the services in the middle of calls, within one process.

A crash either rolls a transaction back or loses its response, and then discards everything that the
databases have not committed. A handler's own variables survive. They therefore include the effects
of rolled-back calls, which shows the test that such data belongs in state.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from enum import Enum, auto
from unittest.mock import patch

from conveyor_sdk.destinations.database import Database, Transaction
from conveyor_sdk.handlers.transactional.database_service import DatabaseService
from conveyor_sdk.handlers.transactional.database_transforms import DatabaseTransform
from conveyor_sdk.testing.scenario import Scenario
from conveyor_sdk.testing.topology import Stage

IN_A_ROW_MAX = 2
"""The maximum number of consecutive crashes of a stage before records must be acknowledged."""


class Crashed(Exception):  # noqa: N818 - internal signal
    """The services have crashed. All unacknowledged records are redelivered."""


class _Moment(Enum):
    BEFORE_COMMIT = auto()
    BEFORE_ANSWER = auto()


class Crashes:
    """Decides in which calls the services crash."""

    def __init__(self, stages: Sequence[Stage], scenario: Scenario) -> None:
        self._services = [stage.service for stage in stages]
        self._share = scenario.crashes
        self._chance = scenario.chance("crashes")
        self._owed = {stage: list(_Moment) for stage in stages}
        """Each stage first gets one crash of each kind, so that even a small test has them."""
        self._in_a_row: Counter[Stage] = Counter()

    async def answer(self, stage: Stage, call: Callable[[], Awaitable[bytes]]) -> bytes:
        """Make a call and return its response, unless it is chosen to crash.

        Raises:
            Crashed: The services crashed during the call.
        """
        moment = self._moment(stage)
        if moment is None:
            return await call()
        if moment is _Moment.BEFORE_COMMIT and isinstance(stage.service, DatabaseService):
            with _without_commits(stage.service.database):
                await call()
        else:
            await call()
        self._in_a_row[stage] += 1
        for one in self._services:
            if isinstance(one, DatabaseService):
                one.database.abandon()
            if isinstance(one, DatabaseTransform):
                one.abandon()
        raise Crashed

    def ended(self) -> None:
        """Record that records were acknowledged."""
        self._in_a_row.clear()

    def _moment(self, stage: Stage) -> _Moment | None:
        if not self._share or self._in_a_row[stage] >= IN_A_ROW_MAX:
            return None
        if self._owed[stage]:
            return self._owed[stage].pop(0)
        return self._chance.choice(list(_Moment)) if self._chance.random() < self._share else None


def _without_commits(database: Database) -> AbstractContextManager[object]:
    """Make every transaction roll back just before its commit."""
    real = database.transaction

    @contextmanager
    def taken_back() -> Iterator[Transaction]:
        with real() as transaction:
            yield transaction
            raise Crashed

    return patch.object(database, "transaction", taken_back)
