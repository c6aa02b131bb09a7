"""A two-phase destination that behaves as badly as its contract allows."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from sdk_harness.processes import Process


@dataclass
class Warehouse:
    """The destination's data, which survives process crashes.

    Attributes:
        staged: The prepared rows by token.
        shown: The committed rows.
        late: Rows whose prepare timed out and that will be staged later.
    """

    staged: dict[str, Sequence[str]] = field(default_factory=dict)
    shown: dict[str, Sequence[str]] = field(default_factory=dict)
    late: dict[str, Sequence[str]] = field(default_factory=dict)

    def catch_up(self) -> None:
        """Stage the late rows."""
        self.staged.update(self.late)
        self.late.clear()


class Target:
    """One process's connection to a warehouse. See `TwoPhaseTarget`."""

    def __init__(self, warehouse: Warehouse, process: Process) -> None:
        self._warehouse = warehouse
        self._process = process

    def prepare(self, token: str, rows: Sequence[str]) -> None:
        """Stage rows, possibly long after the caller has timed out."""
        self._process.step()
        if self._process.happens("the target times out"):
            self._warehouse.late[token] = list(rows)
            raise TimeoutError("no answer")
        self._do(lambda: self._warehouse.staged.update({token: list(rows)}))

    def commit(self, token: str) -> None:
        """Make the rows of a token visible, if they are staged."""
        warehouse = self._warehouse

        def show() -> None:
            if token in warehouse.staged and token not in warehouse.shown:
                warehouse.shown[token] = warehouse.staged.pop(token)

        self._do(show)

    def abort(self, token: str) -> None:
        """Discard the rows of a token."""
        self._do(lambda: self._warehouse.staged.pop(token, None))

    def prepared(self) -> list[str]:
        """Return the prepared tokens, possibly from a stale listing."""
        self._do(lambda: None)
        if self._process.happens("the target lies"):
            return [*list(self._warehouse.staged)[:-1], *list(self._warehouse.shown)[-1:]]
        return list(self._warehouse.staged)

    def _do(self, work: Callable[[], object]) -> None:
        """Perform an operation that may time out before or after it takes effect."""
        for part in (work, lambda: None):
            self._process.step()
            if self._process.happens("the target times out"):
                raise TimeoutError("no answer")
            part()


class ForgetfulTarget(Target):
    """A destination that may report a commit but discard the rows."""

    def commit(self, token: str) -> None:
        """Commit, or only pretend to."""
        self._process.step()
        if not self._process.happens("the target lies"):
            super().commit(token)
        elif self._process.happens("it has given the rows up"):
            self._warehouse.staged.pop(token, None)

    def committed(self, token: str) -> bool:
        """Return whether the rows of a token are visible."""
        self._do(lambda: None)
        return token in self._warehouse.shown
