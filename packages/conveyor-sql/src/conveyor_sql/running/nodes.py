"""The interface that runs one node of a plan, and the runner of nodes without state.

A runner keeps nothing between calls, because a call may be rolled back and the next one may go to
another instance. Its state is in `Flow.shelf` and `Flow.step.store.facts`.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Generic, TypeVar

import pyarrow as pa

from conveyor_sdk.errors import Reject
from conveyor_sql.errors import DataError, LimitError
from conveyor_sql.plan import Node, Rowwise, Time

if TYPE_CHECKING:
    from conveyor_sql.running.flow import Flow

FAILURES = (DataError, LimitError, Reject)
"""The errors that particular rows cause."""
Tables = Mapping[str, pa.Table]
N_co = TypeVar("N_co", bound=Node, covariant=True)


class Runner(ABC, Generic[N_co]):
    """Runs one node, which passes its results to `Flow.emit`.

    Attributes:
        inputs: The names of the nodes that it reads, each once.
        keeps_state: Whether it stores rows.
        needs_time: Whether it depends on the watermark.
        upserts: Whether its results replace earlier ones.
    """

    keeps_state = True
    needs_time = True
    upserts = False

    def __init__(self, node: N_co, inputs: Iterable[str]) -> None:
        self.node = node
        self.inputs = tuple(dict.fromkeys(inputs))

    @abstractmethod
    def empty(self, flow: Flow, inputs: Tables) -> pa.Table:
        """Return the output's columns without rows, given those of every input."""

    @abstractmethod
    def add(self, flow: Flow, source: str, table: pa.Table) -> None:
        """Process new rows of the input `source`, of which there is at least one.

        One of `FAILURES` blames these rows, and the caller then tries parts of them. It must
        therefore be raised before anything is stored or emitted.
        """

    def advance(self, flow: Flow) -> None:
        """Emit what the inputs' frontiers have completed, while `Flow.has_room`.

        Rows that fail here go to `Flow.set_aside`, because no input row is to blame.
        """

    def pending(self, flow: Flow, time: Time) -> int:
        """Return the least value of the input column of `time` in any future result."""
        return flow.frontier(time.node, time.column)

    def frontier(self, flow: Flow, column: str) -> int:
        """Return the value below which no future result falls in a time column of the output."""
        return min(flow.bound(time, self.pending(flow, time)) for time in self.node.times[column])

    def retry(self, flow: Flow, tables: Tables) -> None:
        """Emit the results of what was passed to `Flow.set_aside`, or raise the error again."""
        raise NotImplementedError


class RowwiseRunner(Runner[Rowwise]):
    """Runs SQL on each batch."""

    keeps_state = needs_time = False

    def __init__(self, node: Rowwise) -> None:
        super().__init__(node, node.inputs)

    def empty(self, flow: Flow, inputs: Tables) -> pa.Table:
        """See `Runner`."""
        return flow.columns(self.node.sql, inputs)

    def add(self, flow: Flow, source: str, table: pa.Table) -> None:
        """See `Runner`."""
        tables = {name: table if name == source else flow.empty(name) for name in self.inputs}
        flow.emit(self, flow.run(self.node.sql, tables))
