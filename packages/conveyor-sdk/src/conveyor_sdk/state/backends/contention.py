"""Chooses between locking and optimistic access to state that processes may share."""

from __future__ import annotations

from conveyor_sdk.errors import Busy

SHARED_CALLS = 100
"""The number of calls for which state counts as shared after another process was seen."""
TURNS_MAX = 63
"""The maximum number of additional calls that use the lock after a conflict."""


class Conflict(Busy):
    """An optimistic transaction cannot commit. A retry under the stage lock can."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason, after=0)


class Fence:
    """Prevents a call from committing after a checkpoint or restore has paused its stage.

    The sidecar has cancelled such a call and will redeliver its records. All transactions of a call
    share one fence; see `SqlTransaction.fence_calls`.

    Attributes:
        is_closed: Whether the call has been fenced.
    """

    def __init__(self) -> None:
        self._first: int | None = None
        self.is_closed = False

    def see(self, rests: int) -> None:
        """Update the fence with the number of times that the stage has been fenced."""
        if self._first is None:
            self._first = rests
        self.is_closed = rests != self._first

    def check(self) -> None:
        """Raise `Busy` if the call has been fenced."""
        if self.is_closed:
            raise Busy("the state was saved or restored since the call began", after=0)


class Contention:
    """One process's estimate of the contention for a stage's state."""

    def __init__(self) -> None:
        self._shared = 0
        """The remaining calls for which the state counts as shared."""
        self._turns = 0
        """The remaining calls that must use the lock."""
        self._penalty = 0
        """The additional calls that must use the lock after the next conflict."""

    @property
    def is_shared(self) -> bool:
        """Whether other processes have used the state recently."""
        return self._shared > 0

    def noticed(self) -> None:
        """Record that another process has changed the state or held the lock."""
        self._shared = SHARED_CALLS

    def dares(self) -> bool:
        """Count a call, and return whether it should be optimistic."""
        dares = self.is_shared and not self._turns
        self._shared, self._turns = max(0, self._shared - 1), max(0, self._turns - 1)
        return dares

    def succeeded(self) -> None:
        """Record that an optimistic call has committed."""
        self._penalty //= 2

    def conflicted(self) -> None:
        """Record that an optimistic call has had a conflict."""
        self._turns = 1 + self._penalty  # The first is the retry of this call.
        self._penalty = min(2 * self._penalty + 1, TURNS_MAX)
