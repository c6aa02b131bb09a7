"""The plan of a query: which parts DuckDB runs on which rows, and when.

A plan is a list of nodes, each after the nodes that it reads. A node's SQL is a part of the user's
query in which the streams are replaced by the names of other nodes.

Some columns of a node's output follow event time. The *frontier* of such a column is a value below
which no future row falls. An input's frontier is the watermark. DuckDB computes the others from
it, by applying the query's own expressions: no future row has a bucket before that of the
watermark. A window is therefore complete when its bucket is below the frontier, whatever its
length, origin and time zone.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Time:
    """A value that follows event time.

    Attributes:
        node: The node from whose output it is computed.
        column: The time column in that output, in lower case.
        value: A SQL expression in the column `t` that computes it.
        bound: A SQL expression in `t` that is at most `value` for `t` and every later time.
            It can decrease shortly before a change of daylight saving time.
    """

    node: str
    column: str
    value: str = "t"
    bound: str = "t"


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """A relation that grows as input arrives.

    Attributes:
        name: The table name under which other nodes read it. Stored rows have this name too.
        times: The time columns of its output that are used. The frontier of each is the least
            `bound`, applied to the earliest time that the node has yet to process.
        absent: Lower-case names that its output must not have. DuckDB prefers a column to an alias,
            and the plan took these for aliases. A second column `x` counts as `x_1`.
    """

    name: str
    times: Mapping[str, tuple[Time, ...]] = field(default_factory=dict)
    absent: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class Input(Node):
    """The rows of an upstream stage.

    Attributes:
        stream: `input`, or the stage's ID.
        event_time: The column that must be the rows' event time, if the query depends on one.
        columns: The columns that the query may use, as `syntax.fold` spells them, or None for all.
    """

    stream: str
    event_time: str | None
    columns: frozenset[str] | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Rowwise(Node):
    """SQL whose result is the same however its inputs are divided, so it runs on each batch."""

    inputs: tuple[str, ...]
    sql: str


@dataclass(frozen=True, slots=True)
class Partials:
    """An aggregation in three steps. `merge` and `finish` read the table `$partials`.

    Attributes:
        start: Reduces input rows to partial results.
        merge: Reduces partial results to one for each group, with the same columns.
        finish: Computes the output from merged partial results.
        keys: The columns of the partial results that identify a group.
    """

    start: str
    merge: str
    finish: str
    keys: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Windowed(Node):
    """SQL that combines only rows of the same window, so it runs on complete windows.

    Attributes:
        windows: The value that assigns a row to its window, for each input.
        partials: Replaces `sql` and the stored rows, if all aggregates are decomposable. Its first
            key is the window.
        check: Evaluates the parts of `sql` that depend on one row, to find a bad row on arrival.
    """

    windows: tuple[Time, ...]
    sql: str
    partials: Partials | None = None
    check: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Running(Node):
    """An aggregation without a window. A group's result replaces its earlier results."""

    input: str
    partials: Partials


@dataclass(frozen=True, slots=True, kw_only=True)
class Sessions(Node):
    """The rows of complete sessions, with `window_start` and `window_end`.

    Attributes:
        time: The time column of the input.
        gap: The silence that ends a session, in microseconds.
        sql: Returns the rows or partial results to store, with the columns `keys`, and the times
            that they cover as `$first` and `$last`.
        keys: The columns with the session's key.
        merge: Reduces the partial results in the table `$spans`. Empty if rows are stored.
    """

    time: Time
    gap: int
    sql: str
    keys: tuple[str, ...]
    merge: str = ""


@dataclass(frozen=True, slots=True)
class JoinSide:
    """An input of a `Joined` node.

    Attributes:
        time: The time that the join compares.
        reach: The least and the greatest offset of a match's time from it, in microseconds.
        final: Returns the results of rows that can get no further match, given all their matches.
        check: Evaluates the join keys, to find a bad row on arrival.
    """

    time: Time
    reach: tuple[int, int]
    final: str = ""
    check: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Joined(Node):
    """A join of two streams within a time bound.

    Attributes:
        sql: Returns the results of the matching pairs. Empty for a semi or anti join.
    """

    sides: tuple[JoinSide, JoinSide]
    sql: str


@dataclass(frozen=True, slots=True)
class Plan:
    """A query as nodes. The last one is the result.

    Attributes:
        query: The user's text.
        key: The result's column that becomes the record key, if any.
        event_time: The result's column that becomes the event time, if any.
        upsert_key: The columns by which a result replaces an earlier one, or None if all are final.
        declared_times: The declared event-time column of each stream that has one.
    """

    query: str
    nodes: tuple[Node, ...]
    key: str = ""
    event_time: str = ""
    upsert_key: tuple[str, ...] | None = None
    declared_times: Mapping[str, str] = field(default_factory=dict, compare=False)


def readers(name: str, nodes: Iterable[Node]) -> list[Node]:
    """Return those of `nodes` that read the node `name`."""
    return [node for node in nodes if name in _inputs(node)]


def _inputs(node: Node) -> tuple[str, ...]:
    match node:
        case Rowwise():
            return node.inputs
        case Running():
            return (node.input,)
        case Sessions():
            return (node.time.node,)
        case Windowed():
            return tuple(time.node for time in node.windows)
        case Joined():
            return tuple(side.time.node for side in node.sides)
    return ()
