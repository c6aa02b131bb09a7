"""Runs a handler on batches, and finds the records and rows that make it fail.

A failure is *final* if the handler rejects its input or the attempt is the last. Any other failure
fails the whole batch, which the sidecar retries. After a final failure:

1. A batch of several inputs is handled again in halves.
2. A single table is bisected in a trial whose effects are rolled back. Within the trial, the parts
   that succeed stay in effect, so a row that conflicts with an earlier row is found too.
3. If the first rows and a sample of the others all fail, the fault lies with the table as a whole.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Protocol

import numpy as np

from conveyor_sdk.destinations.server_trouble import ServerTrouble
from conveyor_sdk.errors import Busy, CodecError, Outcome, Partial, Reject
from conveyor_sdk.handlers.calls.call_time import CallTime, halved
from conveyor_sdk.handlers.calls.failures import NotBegun, handler_errors, meant
from conveyor_sdk.handlers.tabular.batches import Batch, Indexes

BAD_ROWS_MAX = 256
"""The number of bad rows after which bisection reports them. It continues on redelivery."""
SAMPLE_ROWS = 64
"""The number of evenly spaced rows that must all fail before the whole table is blamed."""


class TableRejected(Reject):
    """A table cannot be handled for a reason that no row causes."""


class BadRows(Outcome):
    """Some rows of a table have failed.

    Attributes:
        batch: The failed rows.
        errors: The error of each.
    """

    def __init__(self, batch: Batch, errors: Sequence[BaseException]) -> None:
        super().__init__(f"{len(errors)} rows failed")
        self.batch, self.errors = batch, errors


class Work(Protocol):
    """Calls a handler. If a method raises, the batch has had no effect."""

    is_reversible: bool
    """Whether `trial` undoes the probes."""

    async def handle(self, batch: Batch) -> None:
        """Handle whole inputs."""

    async def probe(self, batch: Batch) -> None:
        """Handle some rows of one table, within `trial`."""

    def trial(self) -> AbstractContextManager[object]:
        """Return a context whose effects are rolled back, where that is possible."""
        return nullcontext()


class Isolation:
    """Handles the batches of one call.

    Args:
        work: Calls the handler.
        errors: The errors by input index, to which it adds.
        time: The call's deadline.
        is_last: Whether this is the inputs' last attempt.
        turn: Returns an input's ordering group, if later inputs must wait for a failed one.

    Attributes:
        failed: The batch in which each input failed.
        blamed: The tables of which every probed row failed.
        partly_good: The tables of which some rows are known to succeed.
    """

    def __init__(
        self,
        work: Work,
        errors: dict[int, BaseException],
        time: CallTime,
        *,
        is_last: bool,
        turn: Callable[[int], Hashable] | None = None,
    ) -> None:
        self.errors = errors
        self.failed: dict[int, Batch] = {}
        self.blamed: set[int] = set()
        self.partly_good: set[int] = set()
        self._work, self._time, self._is_last, self._turn = work, time, is_last, turn
        self._waiting: dict[Hashable, int] = {}
        """For each ordering group, the first input that will be redelivered."""

    async def run(self, batch: Batch) -> None:
        """Handle a batch, and record the errors of its inputs."""
        if self._time.over:
            self.errors.update(dict.fromkeys(batch.inputs, self._time.given_back()))
        elif (free := self._without_held(batch)) is not None:
            error = await _outcome(self._work, free, is_probe=False)
            if error is not None:
                await self._isolate(free, error)

    async def _isolate(self, batch: Batch, error: BaseException) -> None:
        inputs, cause = batch.inputs, meant(error)
        is_slow = isinstance(cause, ServerTrouble) and cause.is_statement_timeout
        if isinstance(cause, Partial):
            await self._partial(batch, cause)
        elif len(inputs) > 1 and (is_slow or self._is_final(error)):
            if self._time.over:  # Smaller calls follow, so that the next one gets further.
                later = cause if isinstance(cause, Busy) else Busy("isolating a failure", after=0)
                self.errors.update(zip(inputs, halved(len(inputs), later, self._time), strict=True))
                return
            await self.run(batch.of_inputs(inputs[: len(inputs) // 2]))
            await self.run(batch.of_inputs(inputs[len(inputs) // 2 :]))
        elif not (batch.is_of_tables and self._is_final(error)) or isinstance(cause, TableRejected):
            self._fail(batch, error)
        elif len(batch) == 1:
            self._fail(batch, BadRows(batch, [error]))
        elif (found := await self._bisected(batch, error)) is not None:
            self._fail(batch, found)

    async def _bisected(self, batch: Batch, error: BaseException) -> BaseException | None:
        """Return the outcome of a table whose failure is final, or None if it has succeeded."""
        place = batch.inputs[0]
        search = _Search(
            self._work,
            batch,
            self._is_final,
            has_good=place in self.partly_good,
            may_sample=self._work.is_reversible or self._turn is None,
        )
        with self._work.trial():
            await search.run(self._time)
        if search.is_hopeless:
            self.blamed.add(place)
            return error
        if search.bad:
            indexes = sorted(search.bad)
            return BadRows(batch.take(np.array(indexes)), [search.bad[one] for one in indexes])
        if search.interruption is not None or not self._work.is_reversible:
            return search.interruption
        # No row fails alone, so the failure may have been transient.
        return await _outcome(self._work, batch, is_probe=False)

    async def _partial(self, batch: Batch, partial: Partial) -> None:
        """Fail the rows that the handler has named, and handle the inputs that have none."""
        if not _lists_rows(partial, len(batch)):
            why = f"Partial must list rows of the table, which has {len(batch)}"
            self._fail(batch, TableRejected(why))
            return
        listed = np.array(sorted(map(int, partial.failures)))
        for place in np.unique(batch.places[listed]).tolist():
            rows = listed[batch.places[listed] == place]
            errors = [partial.failures[row] for row in rows.tolist()]
            retried = next((one for one in errors if not self._is_final(one)), None)
            part = batch.take(rows)
            self._fail(part, retried or (BadRows(part, errors) if part.is_of_tables else errors[0]))
        rest = [place for place in batch.inputs if place not in self.errors]
        if rest and self._work.is_reversible:
            await self.run(batch.of_inputs(rest))

    def _is_final(self, error: BaseException) -> bool:
        cause = meant(error)
        if isinstance(cause, Busy | NotBegun):
            return False
        return self._is_last or isinstance(cause, Reject | CodecError | Partial)

    def _fail(self, batch: Batch, error: BaseException) -> None:
        for place in batch.inputs:
            self.errors[place], self.failed[place] = error, batch
            if self._turn is not None and not isinstance(meant(error), Reject | CodecError):
                self._waiting.setdefault(self._turn(place), place)

    def _without_held(self, batch: Batch) -> Batch | None:
        """Hold back the inputs that must not overtake one that will be redelivered."""
        if not self._waiting or self._turn is None:
            return batch
        held = [one for one in batch.inputs if self._waiting.get(self._turn(one), one) < one]
        why = "an earlier record with the same key must be retried first"
        self.errors.update(dict.fromkeys(held, Busy(why, after=0)))
        free = [place for place in batch.inputs if place not in self.errors]
        return batch.of_inputs(free) if free else None


class _Search:
    """The bisection of one table that is known to fail.

    If `may_sample` is False, no row is tried before an earlier one, because it would be written out
    of order. The table is then blamed if its first `BAD_ROWS_MAX` rows fail.

    Attributes:
        bad: The error of each bad row, by its index in the batch.
        interruption: A failure that was not final, such as `Busy`, and that stopped the search.
        is_hopeless: Whether every probed row has failed.
    """

    def __init__(
        self,
        work: Work,
        batch: Batch,
        is_final: Callable[[BaseException], bool],
        *,
        has_good: bool,
        may_sample: bool,
    ) -> None:
        self.bad: dict[int, BaseException] = {}
        self.interruption: BaseException | None = None
        self.is_hopeless = False
        self._work, self._batch, self._is_final = work, batch, is_final
        self._has_good, self._may_sample = has_good, may_sample
        self._open = np.ones(len(batch), bool)

    async def run(self, time: CallTime) -> None:
        """Probe ever smaller parts, in the order of the rows."""
        pending = _halves(np.arange(len(self._batch)))
        while pending and self.interruption is None:
            if len(self.bad) >= BAD_ROWS_MAX or (self.bad and self._has_good and time.over):
                break
            if len(self.bad) > 1 and not self._has_good and self._may_sample:
                await self._sample()
                if not self._has_good:
                    self.is_hopeless = self.interruption is None
                    return
            part = pending.pop()
            part = part[self._open[part]]
            if len(part) and not await self._probe(part) and len(part) > 1:
                pending += _halves(part)
        self.is_hopeless = not self._has_good and self.interruption is None

    async def _sample(self) -> None:
        """Probe single rows from all over the table, until one succeeds."""
        rows = np.flatnonzero(self._open)
        spaced = np.linspace(0, len(rows) - 1, min(SAMPLE_ROWS, len(rows))).round().astype(int)
        for at in spaced.tolist():
            with self._work.trial():
                is_good = await self._probe(rows[at : at + 1])
            if is_good:  # If it is undone, it is retried in its turn: it may then conflict.
                self._open[rows[at]] = self._work.is_reversible
            if is_good or self.interruption is not None:
                return

    async def _probe(self, part: Indexes) -> bool:
        error = await _outcome(self._work, self._batch.take(part), is_probe=True)
        if error is None:
            self._has_good, self._open[part] = True, False
        elif not self._is_final(error):
            self.interruption = error
        elif isinstance(cause := meant(error), Partial) and _lists_rows(cause, len(part)):
            self._note_partial(part, cause)
        elif len(part) == 1:
            self.bad[int(part[0])], self._open[part] = error, False
        return error is None

    def _note_partial(self, part: Indexes, partial: Partial) -> None:
        """Note the listed rows. Without a rollback the others are written, and must not recur."""
        for row, error in partial.failures.items():
            if self._is_final(error):
                self.bad[int(part[row])], self._open[part[row]] = error, False
            else:
                self.interruption = error
        if not self._work.is_reversible:
            self._open[part] = False
            self._has_good |= len(partial.failures) < len(part)


def _lists_rows(partial: Partial, count: int) -> bool:
    return bool(partial.failures) and all(0 <= row < count for row in partial.failures)


def _halves(part: Indexes) -> list[Indexes]:
    """Split indexes for a stack, from which the first half is popped first."""
    return [part[len(part) // 2 :], part[: len(part) // 2]]


async def _outcome(work: Work, batch: Batch, *, is_probe: bool) -> BaseException | None:
    """Return the handler's exception, so that it does not become the context of the next one."""
    try:
        await (work.probe(batch) if is_probe else work.handle(batch))
    except handler_errors() as error:
        return error
    return None
