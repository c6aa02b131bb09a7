"""A target that commits in two phases, and does all that its contract allows, however awkward."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from sdk_harness.processes import Process


@dataclass
class Warehouse:
    """What outlives the processes.

    Attributes:
        staged: Rows that are prepared, by token.
        shown: Those that are committed.
        late: Prepared by callers that were told of a time-out; they are staged some time.
    """

    staged: dict[str, Sequence[str]] = field(default_factory=dict)
    shown: dict[str, Sequence[str]] = field(default_factory=dict)
    late: dict[str, Sequence[str]] = field(default_factory=dict)

    def catch_up(self) -> None:
        """Stage what is late."""
        self.staged.update(self.late)
        self.late.clear()


class Target:
    """How one process reaches a warehouse; see `TwoPhaseTarget`."""

    def __init__(self, warehouse: Warehouse, process: Process) -> None:
        self._warehouse = warehouse
        self._process = process

    def prepare(self, token: str, rows: Sequence[str]) -> None:
        """Stage rows, perhaps long after the caller has given up."""
        self._process.step()
        if self._process.happens("the target times out"):
            self._warehouse.late[token] = list(rows)
            raise TimeoutError("no answer")
        self._do(lambda: self._warehouse.staged.update({token: list(rows)}))

    def commit(self, token: str) -> None:
        """Show the rows of a token, if it has them."""
        warehouse = self._warehouse

        def show() -> None:
            if token in warehouse.staged and token not in warehouse.shown:
                warehouse.shown[token] = warehouse.staged.pop(token)

        self._do(show)

    def abort(self, token: str) -> None:
        """Forget them."""
        self._do(lambda: self._warehouse.staged.pop(token, None))

    def prepared(self) -> list[str]:
        """Return tokens; the list may be an old one, which lacks some and has some that ended."""
        self._do(lambda: None)
        if self._process.happens("the target lies"):
            return [*list(self._warehouse.staged)[:-1], *list(self._warehouse.shown)[-1:]]
        return list(self._warehouse.staged)

    def _do(self, work: Callable[[], object]) -> None:
        """Do it; a time-out does not tell whether it was done."""
        for part in (work, lambda: None):
            self._process.step()
            if self._process.happens("the target times out"):
                raise TimeoutError("no answer")
            part()


class ForgetfulTarget(Target):
    """One that says that it commits where it does not, gives rows up, and tells when asked."""

    def commit(self, token: str) -> None:
        """Perhaps."""
        self._process.step()
        if not self._process.happens("the target lies"):
            super().commit(token)
        elif self._process.happens("it has given the rows up"):
            self._warehouse.staged.pop(token, None)

    def committed(self, token: str) -> bool:
        """Whether its rows can be seen."""
        self._do(lambda: None)
        return token in self._warehouse.shown
