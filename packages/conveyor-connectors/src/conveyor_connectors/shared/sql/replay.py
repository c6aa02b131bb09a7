"""A transaction that can be rolled back and applied again.

MySQL commits implicitly before a schema change, and DuckDB cannot alter a table that the
transaction has written to, and has no savepoints. Both therefore log their writes: to do something
outside the transaction, or to undo its latest part, they roll it back and replay the log.
"""

from __future__ import annotations

from collections.abc import Callable

from conveyor_sdk.destinations.server_trouble import ServerTrouble

Step = Callable[[], object]


class WriteLog:
    """The writes of one open transaction.

    Args:
        begin: Begins a transaction.
        rollback: Rolls it back.
    """

    def __init__(self, begin: Step, rollback: Step) -> None:
        self.steps: list[Step] = []
        self._begin, self._rollback = begin, rollback
        self._failure: ServerTrouble | None = None

    def write(self, step: Step) -> None:
        """Run a step in the transaction."""
        self.check()
        step()
        self.steps.append(step)

    def restart(self, between: Step | None = None) -> None:
        """Roll back, run `between` outside any transaction, and replay the steps."""
        self.check()
        self.attempt(self._rollback)
        try:
            if between is not None:
                between()
        finally:
            self.attempt(self._begin, *self.steps)

    def attempt(self, *steps: Step) -> None:
        """Run steps without which the transaction is incomplete, and must never be committed."""
        try:
            for step in steps:
                step()
        except Exception as error:
            self._failure = ServerTrouble(f"the transaction was rolled back: {error}")
        self.check()

    @property
    def is_intact(self) -> bool:
        """Whether the transaction still holds all logged writes."""
        return self._failure is None

    def check(self) -> None:
        """Raise `ServerTrouble` if the transaction has lost writes."""
        if self._failure is not None:
            raise self._failure
