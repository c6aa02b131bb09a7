"""`NumberedObjects`: a row of objects, each written once, of which the newest one counts.

What for: a lease, an assignment, a register all need *replace what I have read, unless somebody was
faster*. Object stores promise no such thing everywhere; *create if absent* they do. So what comes
next has the next number, and of two writers one finds it taken.

Old objects have to go some day, and then *create if absent* would succeed at a number that was
used before. Three rules keep that from harm, none of which compares the clocks of two machines:

1. The first object of a row is never deleted. A store that shows an empty row although there is a
   first object is behind, and nobody begins anew.
2. An object is deleted only when its successor has been there for `keep_seconds`, by the clock of
   the one who deletes, and never one of the newest `keep_newest`.
3. Who reads or writes does so within `write_seconds`, by its own clock, or does not believe what it
   saw, and looks again. A process that was frozen for an hour therefore never takes a number that
   was deleted for a new one, nor an old object for the newest.

So a store's lists may be behind by almost `keep_seconds`. What does not belong to the row is left
alone.
"""

from __future__ import annotations

import asyncio
import logging
import re
from itertools import pairwise
from typing import NamedTuple

from conveyor_control.clock import SYSTEM_CLOCK, Clock
from conveyor_control.errors import StoreError, StoreUnavailable, UnknownOutcome
from conveyor_control.store.base import ControlStore

_log = logging.getLogger(__name__)

NUMBER_MAX = 10**16 - 1
_LOOKS = 3
_PRUNE_TIMEOUT = 10.0


class NumberedObject(NamedTuple):
    """An object and its number in the row, from 1."""

    number: int
    body: bytes


class NumberedObjects:
    """One row in a store, at `PREFIX/v0000000000000001.json` and so on.

    Bodies must differ from writer to writer (a token, a name, a random word): after an unclear
    outcome that is how a writer knows its own.
    """

    def __init__(
        self,
        store: ControlStore,
        prefix: str,
        *,
        clock: Clock = SYSTEM_CLOCK,
        keep_newest: int = 10,
        keep_seconds: float = 600.0,
        write_seconds: float = 30.0,
        auto_prune: bool = False,
    ) -> None:
        """Look at a row; `keep_seconds` must be far longer than `write_seconds`.

        With `auto_prune`, `append` also prunes, at most four times in `keep_seconds`.
        """
        if keep_newest < 2 or keep_seconds < 2 * write_seconds:
            raise ValueError("keep_newest is at least 2, keep_seconds at least twice write_seconds")
        self.store = store
        self.prefix = prefix.rstrip("/")
        self._clock = clock
        self._keep_newest = keep_newest
        self._keep_seconds = keep_seconds
        self._write_seconds = write_seconds
        self._name = re.compile(re.escape(self.prefix) + r"/v(\d{1,16})\.json")
        self._known_since: dict[int, float] = {}  # what is listed → when this process saw it first
        self._auto_prune = auto_prune
        self._pruned_at = clock.elapsed()
        self._last = 0
        self._free_at = 0.0  # when the number after `_last` was surely free

    def key(self, number: int) -> str:
        """Return where an object is."""
        return f"{self.prefix}/v{number:016}.json"

    async def read(self, number: int) -> bytes | None:
        """Return one object; None if it was never written, or is deleted."""
        return await self.store.read(self.key(number))

    async def newest(self) -> NumberedObject | None:
        """Return the newest object, or None if the row has never begun.

        Raises:
            StoreUnavailable: the store does not answer, or what it lists is behind what it holds.
        """
        for _ in range(_LOOKS):
            began = self._clock.elapsed()
            numbers = await self._numbers()
            body = await self.read(numbers[-1] if numbers else 1)
            if numbers and body is not None:
                newest = await self._last_from(NumberedObject(numbers[-1], body))
                if self._clock.elapsed() - began < self._write_seconds:
                    return newest
                self._last = 0  # what came after it may have been deleted meanwhile
            if not numbers and body is None:
                self._last, self._free_at = 0, self._clock.elapsed()
                return None
        raise StoreUnavailable(f"the store's list of {self.prefix} is behind; try again later")

    async def append(self, after: int, body: bytes) -> NumberedObject | None:
        """Write the object after number `after`, which is the newest that the writer has acted on.

        Returns None when it is written, else the newest object, which the writer has to look at
        first: somebody was faster, or `after` was not the newest any more.

        Raises:
            StoreUnavailable: surely nothing was written.
            UnknownOutcome: the body may be in force, or may have been; read the newest object.
        """
        if self._auto_prune and after > self._keep_newest:
            await self._prune_if_due()  # First, so that it never delays the result of a write.
        if after != self._last or self._late():
            newest = await self.newest()
            if newest is not None and newest.number != after:
                return newest
            if newest is None and after:
                raise StoreUnavailable(f"{self.prefix} has lost its objects; restore the store")
        free_at, began = self._free_at, self._clock.elapsed()
        written = await self._create(after + 1, body)
        if written and (not after or self._clock.elapsed() - free_at < self._write_seconds):
            self._last, self._free_at = after + 1, began
            return None
        newest = await self.newest()
        if written and newest != NumberedObject(after + 1, body):
            raise UnknownOutcome(f"writing {self.key(after + 1)} took too long, and others went on")
        return None if written else newest

    async def prune(self, before: int = NUMBER_MAX) -> int:
        """Delete objects below `before` that nobody can need, and return how many went.

        Raises:
            StoreUnavailable: some may be left; the next call takes them.
        """
        numbers, now = await self._numbers(), self._clock.elapsed()
        old = [
            number
            for number, successor in pairwise(numbers[: -self._keep_newest + 1])
            if 1 < number < before and now - self._known_since[successor] >= self._keep_seconds
        ]
        await self.store.delete(map(self.key, old))
        return len(old)

    async def _prune_if_due(self) -> None:
        now = self._clock.elapsed()
        if now - self._pruned_at < self._keep_seconds / 4:
            return
        self._pruned_at = now
        try:
            async with asyncio.timeout(_PRUNE_TIMEOUT):
                await self.prune()
        except (StoreError, TimeoutError) as error:
            _log.warning("Cannot delete old objects in %s, will retry: %r", self.prefix, error)

    async def _create(self, number: int, body: bytes) -> bool:
        """Create an object, or find out who did."""
        key = self.key(number)
        for attempt in range(_LOOKS):
            try:
                if await self.store.create(key, body):
                    return True
                return attempt > 0 and await self.store.read(key) == body
            except UnknownOutcome:
                continue
            except StoreUnavailable as error:
                if not attempt:
                    raise
                raise UnknownOutcome(f"{key} may be written; read it later") from error
        raise UnknownOutcome(f"the store does not say whether {key} is written; read it later")

    async def _numbers(self) -> list[int]:
        """Return the numbers that the store lists, and remember since when they are known."""
        matches = map(self._name.fullmatch, await self.store.list(f"{self.prefix}/"))
        numbers = sorted(int(match[1]) for match in matches if match)
        now = self._clock.elapsed()
        self._known_since = {number: self._known_since.get(number, now) for number in numbers}
        return numbers

    async def _last_from(self, found: NumberedObject) -> NumberedObject:
        """Go on from the last object that the store lists, which may be behind, to the newest."""
        while True:
            began = self._clock.elapsed()
            body = await self.read(found.number + 1)
            if body is None:
                self._last, self._free_at = found.number, began
                return found
            found = NumberedObject(found.number + 1, body)

    def _late(self) -> bool:
        return self._clock.elapsed() - self._free_at >= self._write_seconds / 2
