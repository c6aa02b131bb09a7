"""Record the highest fencing token outside the lease directory.

If the leases are deleted, this record shows that a leader may still be active, and keeps tokens
from starting again at 1, which every register would reject. Each token is one object that
names the process to which it was issued.
"""

from __future__ import annotations

import re

from conveyor_control.core.leader_lease import TOKEN_MAX
from conveyor_control.store.base import ControlStore

_PREFIX = "leader-tokens/"
_KEY = re.compile(re.escape(_PREFIX) + r"(\d{19})")
_KEEP = 4


class IssuedTokens:
    """The record of issued tokens in one store. Every method may raise `StoreError`."""

    def __init__(self, store: ControlStore) -> None:
        self._store = store

    async def highest(self, known: int) -> int:
        """Return the highest recorded token, or `known` if that is higher."""
        highest = max([known, *await self._tokens()])
        return await self.following(highest)  # The list may be stale.

    async def following(self, token: int) -> int:
        """Return the last of the recorded tokens that directly follow `token`, else `token`."""
        while await self._store.read(_key(token + 1)) is not None:
            token += 1
        return token

    async def claim(self, token: int, incarnation: str) -> bool:
        """Record a token as a process's own; return False if another process has it."""
        key, body = _key(token), incarnation.encode()
        return await self._store.create(key, body) or await self._store.read(key) == body

    async def prune(self) -> None:
        """Delete all but the highest few tokens."""
        if old := (await self._tokens())[:-_KEEP]:
            await self._store.delete(map(_key, old))

    async def _tokens(self) -> list[int]:
        matches = map(_KEY.fullmatch, await self._store.list(_PREFIX))
        return sorted(int(match[1]) for match in matches if match and int(match[1]) < TOKEN_MAX)


def _key(token: int) -> str:
    return f"{_PREFIX}{token:019}"
