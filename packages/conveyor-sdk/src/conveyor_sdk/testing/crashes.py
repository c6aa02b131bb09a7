"""Kills the services of a run in the middle of calls, as far as one process can do that to itself.

A transaction is taken back, or its answer is lost; then nothing is known of any database but what
it has. What handlers keep in variables of their own stays: so it counts what was taken back, too,
and the test sees that it does not belong there.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from enum import Enum, auto
from unittest.mock import patch

from conveyor_sdk.destinations.database import Database, Transaction
from conveyor_sdk.handlers.calls.called_service import CalledService
from conveyor_sdk.handlers.transactional.database_service import DatabaseService
from conveyor_sdk.handlers.transactional.database_transforms import DatabaseTransform
from conveyor_sdk.testing.scenario import Scenario

IN_A_ROW_MAX = 2
"""Crashes of one stage, after which records have to end before it has another one."""


class Crashed(Exception):  # noqa: N818 - internal signal
    """The services were killed: all records that have not ended come again."""


class _Moment(Enum):
    BEFORE_COMMIT = auto()
    BEFORE_ANSWER = auto()


class Crashes:
    """Decides in which calls the services die."""

    def __init__(self, stages: Sequence[CalledService], scenario: Scenario) -> None:
        self._stages = stages
        self._share = scenario.crashes
        self._chance = scenario.chance("crashes")
        self._owed = {stage: list(_Moment) for stage in stages}
        """They come first, so that no test is too small to have them."""
        self._in_a_row: Counter[CalledService] = Counter()

    async def answer(self, stage: CalledService, call: Callable[[], Awaitable[bytes]]) -> bytes:
        """Return the answer to a call, unless it is one in which the services die.

        Raises:
            Crashed: It is.
        """
        moment = self._moment(stage)
        if moment is None:
            return await call()
        if moment is _Moment.BEFORE_COMMIT and isinstance(stage, DatabaseService):
            with _without_commits(stage.database):
                await call()
        else:
            await call()
        self._in_a_row[stage] += 1
        for one in self._stages:
            if isinstance(one, DatabaseService):
                one.database.abandon()
            if isinstance(one, DatabaseTransform):
                one.abandon()
        raise Crashed

    def ended(self) -> None:
        """Take note that records have ended."""
        self._in_a_row.clear()

    def _moment(self, stage: CalledService) -> _Moment | None:
        if not self._share or self._in_a_row[stage] >= IN_A_ROW_MAX:
            return None
        if self._owed[stage]:
            return self._owed[stage].pop(0)
        return self._chance.choice(list(_Moment)) if self._chance.random() < self._share else None


def _without_commits(database: Database) -> AbstractContextManager[object]:
    """Have each transaction taken back when all but its commit is done."""
    real = database.transaction

    @contextmanager
    def taken_back() -> Iterator[Transaction]:
        with real() as transaction:
            yield transaction
            raise Crashed

    return patch.object(database, "transaction", taken_back)
