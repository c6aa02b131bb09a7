"""How a process goes about a state that others may use: in turns, or optimistically."""

from __future__ import annotations

from conveyor_sdk.errors import Busy

SHARED_CALLS = 100
"""For so many calls after the last sign of others a process reckons with them."""
TURNS_MAX = 63
"""So many further calls take turns after a conflict at most."""


class Conflict(Busy):
    """An optimistic transaction cannot be committed; one that has the turn all the time can."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason, after=0)


class Contention:
    """What one process has seen of others that have the same stage."""

    def __init__(self) -> None:
        self._shared = 0
        """Calls for which others are still reckoned with."""
        self._turns = 0
        """Calls that are still to take turns."""
        self._penalty = 0
        """Calls that take turns after the next conflict."""

    @property
    def is_shared(self) -> bool:
        """Whether others seem to be there."""
        return self._shared > 0

    def noticed(self) -> None:
        """Somebody else has changed the state, or has had the turn."""
        self._shared = SHARED_CALLS

    def dares(self) -> bool:
        """Count a call, and return whether it is to be optimistic."""
        dares = self.is_shared and not self._turns
        self._shared, self._turns = max(0, self._shared - 1), max(0, self._turns - 1)
        return dares

    def succeeded(self) -> None:
        """An optimistic call is committed."""
        self._penalty //= 2

    def conflicted(self) -> None:
        """One has had a conflict."""
        self._turns = 1 + self._penalty  # the first one is the same call once more
        self._penalty = min(2 * self._penalty + 1, TURNS_MAX)
