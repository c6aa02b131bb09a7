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


class Fence:
    """Keeps a call from committing once its stage was taken to rest, by a checkpoint or a restore.

    Its sidecar has given such a call up, and its records come again. All transactions of a call
    share one; see `SqlTransaction.fence_calls`.

    Attributes:
        is_closed: The call is too late.
    """

    def __init__(self) -> None:
        self._first: int | None = None
        self.is_closed = False

    def see(self, rests: int) -> None:
        """Learn how often the stage was taken to rest so far."""
        if self._first is None:
            self._first = rests
        self.is_closed = rests != self._first

    def check(self) -> None:
        """Raise `Busy` if it is closed."""
        if self.is_closed:
            raise Busy("the state was saved or restored since the call began", after=0)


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
