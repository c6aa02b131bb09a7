"""Compare-and-set on top of create-if-absent, as a sequence of numbered objects.

Leases, assignments and registers all need to replace a value only if it is unchanged since it was
read. Not every object store offers that, but all offer create-if-absent. Each new version therefore
takes the next number, and of two concurrent writers one finds the number taken.

Old objects must eventually be deleted, after which create-if-absent would succeed on a used number.
Three rules make this safe without comparing the clocks of two machines:

1. The first object of a sequence is never deleted. If a listing is empty but the first object
exists, the listing is stale, and no writer restarts the sequence.
2. An object is deleted only after its successor has existed for `keep_seconds` on the deleting
process's clock. The newest `keep_newest` objects are never deleted.
3. A read or write must complete within `write_seconds` on its own clock, or its result is discarded
and checked again. A process that was frozen for an hour therefore never mistakes a deleted number
for a new one, or an old object for the newest.

A store's listings may therefore lag by almost `keep_seconds`. Objects that do not belong to the
sequence are ignored.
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
    """An object and its number in the sequence, starting at 1."""

    number: int
    body: bytes


class NumberedObjects:
    """A sequence of write-once objects, stored as `PREFIX/v0000000000000001.json` and so on.

    The newest object is the current value, and `append` is a compare-and-set. Bodies must be unique
    to their writer, for example by including a token or random string, so that a writer can
    recognise its own object after an unknown outcome.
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
        """Open a sequence. `keep_seconds` should be much longer than `write_seconds`.

        With `auto_prune`, `append` also prunes, at most four times per `keep_seconds`.
        """
        if keep_newest < 2 or keep_seconds < 2 * write_seconds:
            raise ValueError(
                "keep_newest must be at least 2, and keep_seconds at least twice write_seconds"
            )
        self.store = store
        self.prefix = prefix.rstrip("/")
        self._clock = clock
        self._keep_newest = keep_newest
        self._keep_seconds = keep_seconds
        self._write_seconds = write_seconds
        self._name = re.compile(re.escape(self.prefix) + r"/v(\d{1,16})\.json")
        self._known_since: dict[int, float] = {}  # When each listed number was first seen.
        self._auto_prune = auto_prune
        self._pruned_at = clock.elapsed()
        self._last = 0
        self._free_at = 0.0  # When the number after `_last` was last known to be free.

    def key(self, number: int) -> str:
        """Return the key of the object with this number."""
        return f"{self.prefix}/v{number:016}.json"

    async def read(self, number: int) -> bytes | None:
        """Return an object's contents, or None if it was never written or has been pruned."""
        return await self.store.read(self.key(number))

    async def newest(self) -> NumberedObject | None:
        """Return the newest object, or None if the sequence is empty.

        Raises:
            StoreUnavailable: The store is unavailable, or its listing is too stale.
        """
        for _ in range(_LOOKS):
            began = self._clock.elapsed()
            numbers = await self._numbers()
            body = await self.read(numbers[-1] if numbers else 1)
            if numbers and body is not None:
                newest = await self._last_from(NumberedObject(numbers[-1], body))
                if self._clock.elapsed() - began < self._write_seconds:
                    return newest
                self._last = 0  # Its successor may have been pruned in the meantime.
            if not numbers and body is None:
                self._last, self._free_at = 0, self._clock.elapsed()
                return None
        raise StoreUnavailable(f"the store's listing of {self.prefix} is stale; retry later")

    async def append(self, after: int, body: bytes) -> NumberedObject | None:
        """Write object number `after + 1`, if `after` is still the newest.

        Returns:
            None if the object was written, otherwise the newest object.

        Raises:
            StoreUnavailable: Nothing was written.
            UnknownOutcome: The body may be, or may have been, the current value. Read the newest
                object.
        """
        if self._auto_prune and after > self._keep_newest:
            await self._prune_if_due()  # First, so that it never delays the result of a write.
        if after != self._last or self._late():
            newest = await self.newest()
            if newest is not None and newest.number != after:
                return newest
            if newest is None and after:
                raise StoreUnavailable(
                    f"the objects in {self.prefix} have disappeared; restore the store"
                )
        free_at, began = self._free_at, self._clock.elapsed()
        written = await self._create(after + 1, body)
        if written and (not after or self._clock.elapsed() - free_at < self._write_seconds):
            self._last, self._free_at = after + 1, began
            return None
        newest = await self.newest()
        if written and newest != NumberedObject(after + 1, body):
            raise UnknownOutcome(
                f"writing {self.key(after + 1)} took too long, and newer objects exist"
            )
        return None if written else newest

    async def prune(self, before: int = NUMBER_MAX) -> int:
        """Delete the unneeded objects below number `before`, and return their count.

        Raises:
            StoreUnavailable: Pruning is incomplete. The next call deletes the rest.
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
            _log.warning("cannot delete old objects in %s, will retry: %r", self.prefix, error)

    async def _create(self, number: int, body: bytes) -> bool:
        """Create an object, resolving unknown outcomes. Return whether this writer won."""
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
                raise UnknownOutcome(f"{key} may have been written; read it later") from error
        raise UnknownOutcome(f"cannot determine whether {key} was written; read it later")

    async def _numbers(self) -> list[int]:
        """Return the listed numbers, and record when each was first seen."""
        matches = map(self._name.fullmatch, await self.store.list(f"{self.prefix}/"))
        numbers = sorted(int(match[1]) for match in matches if match)
        now = self._clock.elapsed()
        self._known_since = {number: self._known_since.get(number, now) for number in numbers}
        return numbers

    async def _last_from(self, found: NumberedObject) -> NumberedObject:
        """Read forward from the last listed object, which may be stale, to the newest."""
        while True:
            began = self._clock.elapsed()
            body = await self.read(found.number + 1)
            if body is None:
                self._last, self._free_at = found.number, began
                return found
            found = NumberedObject(found.number + 1, body)

    def _late(self) -> bool:
        return self._clock.elapsed() - self._free_at >= self._write_seconds / 2
