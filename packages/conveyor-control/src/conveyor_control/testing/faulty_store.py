"""`FaultyStore`: a store wrapper that injects faults.

Each fault is an attribute that a test can switch on and off. Two of them often expose bugs in code
that looks correct: a write that succeeds but loses its response, and a stale listing.
"""

from __future__ import annotations

import asyncio
import builtins
from collections.abc import Awaitable, Callable, Iterable, Sequence

from conveyor_control.errors import StoreUnavailable, UnknownOutcome
from conveyor_control.store.base import ControlStore


class FaultyStore:
    """Delegates to another store, unless a fault is enabled."""

    def __init__(self, inner: ControlStore) -> None:
        self.inner = inner
        self.writes_fail = False
        self.reads_fail = False
        self.lists_fail = False
        self.answers_lost = 0
        """The number of upcoming writes that take effect but raise `UnknownOutcome`."""
        self.listed: builtins.list[str] | None = None
        """The stale keys that `list` returns. Set by `freeze_lists`."""
        self.before: Callable[[str, str], Awaitable[None]] | None = None
        """A hook that receives each call's name and key, and may delay or fail the call."""
        self.calls = 0

    async def freeze_lists(self) -> None:
        """Make `list` return the current keys until `listed` is reset to None."""
        self.listed = list(await self.inner.list(""))

    async def create(self, key: str, body: bytes) -> bool:
        """Create an object unless it exists."""
        await self._begin("create", key, fails=self.writes_fail)
        created = await self.inner.create(key, body)
        if self.answers_lost:
            self.answers_lost -= 1
            raise UnknownOutcome(f"the answer to the write of {key} was lost")
        return created

    async def read(self, key: str) -> bytes | None:
        """Return an object, or None."""
        await self._begin("read", key, fails=self.reads_fail)
        return await self.inner.read(key)

    async def list(self, prefix: str) -> Sequence[str]:
        """Return the keys with a prefix, which may be stale."""
        await self._begin("list", prefix, fails=self.lists_fail)
        if self.listed is not None:
            return [key for key in self.listed if key.startswith(prefix)]
        return await self.inner.list(prefix)

    async def delete(self, keys: Iterable[str]) -> None:
        """Remove objects."""
        await self._begin("delete", "", fails=self.writes_fail)
        await self.inner.delete(keys)

    def watch(self, prefix: str) -> asyncio.Event | None:
        """Return the inner store's event."""
        return self.inner.watch(prefix)

    async def _begin(self, call: str, key: str, *, fails: bool) -> None:
        self.calls += 1
        if self.before is not None:
            await self.before(call, key)
        if fails:
            raise StoreUnavailable(f"the store refuses to {call} {key}")
