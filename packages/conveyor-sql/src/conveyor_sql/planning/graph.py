"""The nodes planned so far, and what is known about their columns without a schema."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

from conveyor_sql.plan import Input, Node, Time
from conveyor_sql.planning.syntax import Rejection, fold

UNKNOWN = "*"
"""In a list of column names, any number of columns whose names depend on the data."""

_NODES_MAX = 200


@dataclass(frozen=True, slots=True)
class Clock:
    """A value that can follow event time. `Graph.use` makes the plan depend on it.

    Attributes:
        width: The approximate length of its buckets in seconds, or 0 if it is not a bucket.
        assumed: Whether it comes from an input whose event-time column is not declared. Any
            column of such an input has a clock, until one of them is used.
        absent: The nodes and columns to pass to `Graph.forbid` if it is used.
    """

    time: Time
    width: float = 0
    assumed: bool = False
    absent: tuple[tuple[str, str], ...] = ()


Follows = Callable[[str], tuple[Clock, ...]]
"""Returns the clocks, in a node's inputs, from which a lower-case output column is computed."""


@dataclass(slots=True)
class Relation:
    """The output of a node.

    Attributes:
        columns: The lower-case column names in order, which may include `UNKNOWN`.
        upsert_key: The columns by which a row replaces an earlier one, or None if rows are final.
    """

    name: str
    columns: tuple[str, ...]
    follows: Follows
    upsert_key: tuple[str, ...] | None = None

    def clock(self, column: str) -> Clock | None:
        """Return the clock of a lower-case column, if it can follow event time."""
        origins = self.follows(column)
        if not origins:
            return None
        width = min(origin.width for origin in origins)
        return Clock(Time(self.name, column), width, any(origin.assumed for origin in origins))


@dataclass(slots=True)
class Graph:
    """A plan under construction.

    Attributes:
        event_times: The event-time column of all streams, or of each by its lower-case name.
        declared_times: The lower-case event-time columns of the streams that are read so far.
    """

    event_times: str | Mapping[str, str]
    time_zone: str
    declared_times: dict[str, str] = field(default_factory=dict)
    nodes: dict[str, Node] = field(default_factory=dict)
    relations: dict[str, Relation] = field(default_factory=dict)
    _counts: Counter[str] = field(default_factory=Counter)
    _followed: dict[tuple[str, str], tuple[Clock, ...]] = field(default_factory=dict)

    def name(self, kind: str) -> str:
        """Return a new node name. Each kind counts separately, so a new filter renames no state."""
        self._counts[kind] += 1
        return f"${kind}{self._counts[kind]}"

    def add(
        self,
        node: Node,
        columns: tuple[str, ...],
        follows: Follows = lambda _: (),
        upsert_key: tuple[str, ...] | None = None,
    ) -> Relation:
        """Append a node. `use` fills in its `times` when a later node needs them."""
        if len(self.nodes) >= _NODES_MAX:
            raise Rejection(None, f"the query has over {_NODES_MAX} steps; split it into stages")

        def cached(column: str) -> tuple[Clock, ...]:
            if (node.name, column) not in self._followed:
                self._followed[node.name, column] = follows(column)
            return self._followed[node.name, column]

        self.nodes[node.name] = node
        self.relations[node.name] = Relation(node.name, columns, cached, upsert_key)
        return self.relations[node.name]

    def input(self, stream: str) -> Relation:
        """Return the rows of an upstream stage."""
        name = f"$input_{stream}"
        times = self.event_times
        if declared := fold(times if isinstance(times, str) else times.get(stream, "")):
            self.declared_times[stream] = declared

        def follows(column: str) -> tuple[Clock, ...]:
            node = self.nodes[name]
            assert isinstance(node, Input)
            if column != (declared or node.event_time or column):
                return ()
            return (Clock(Time(name, column), assumed=not declared),)

        if name not in self.nodes:
            self.add(
                Input(name=name, stream=stream, event_time=None, columns=None), (UNKNOWN,), follows
            )
        return self.relations[name]

    def use(self, clock: Clock) -> Time:
        """Make the nodes upstream of `clock` track its frontier, and return its `Time`."""
        for name, absent in clock.absent:
            self.forbid(name, absent)
        node, column = self.nodes[clock.time.node], clock.time.column
        origins = self.relations[node.name].follows(column)
        if not origins:
            raise Rejection(
                None, "the query uses two columns of one stream as its event time; set eventTime"
            )
        if isinstance(node, Input):
            self.nodes[node.name] = replace(node, event_time=column)
            self._followed.clear()
        elif column not in node.times:
            times = tuple(self.use(origin) for origin in origins)
            node = self.nodes[node.name]
            self.nodes[node.name] = replace(node, times={**node.times, column: times})
        return clock.time

    def bucket_advice(self) -> str:
        """Return what a rejection calls a window, with the event-time columns if they are known."""
        columns = " or ".join(dict.fromkeys(self.declared_times.values()))
        return f"a bucket of event time ({columns})" if columns else "a bucket of event time"

    def forbid(self, name: str, column: str) -> None:
        """Record that the plan is only right if the node `name` has no such column."""
        node = self.nodes[name]
        self.nodes[name] = replace(node, absent=node.absent | {column})
