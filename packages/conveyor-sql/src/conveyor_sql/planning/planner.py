"""Turns the text of a query into a plan, or rejects it with a position, a reason and a rewrite."""

from __future__ import annotations

import functools
from collections.abc import Iterable, Mapping
from dataclasses import replace

import duckdb

from conveyor_sql.errors import QueryError
from conveyor_sql.plan import Input, Node, Plan, Rowwise
from conveyor_sql.planning import admission, mistakes, scopes, syntax
from conveyor_sql.planning.fusion import fuse
from conveyor_sql.planning.graph import UNKNOWN, Graph, Relation
from conveyor_sql.planning.panes import use_panes
from conveyor_sql.planning.relations import Relations
from conveyor_sql.planning.spelling import spell_out
from conveyor_sql.planning.syntax import Rejection

_QUERY_CHARACTERS_MAX = 200_000


def plan_query(
    query: str,
    *,
    references: Iterable[str] = (),
    event_times: str | Mapping[str, str] | None = None,
    time_zone: str = "UTC",
) -> Plan:
    """Plan a query without knowing the columns of its tables.

    Args:
        query: One SELECT statement in DuckDB's dialect.
        references: The names of the reference tables. Every other table is a stream.
        event_times: The event-time column of all streams, or of each. For a stream without one,
            the plan assumes the column that the query buckets; see `Input.event_time`.
        time_zone: The zone in which the query runs.

    Raises:
        QueryError: The query is invalid, or needs unbounded state or retractions.
    """
    if not isinstance(times := event_times or "", str):
        times = {stream.lower(): column for stream, column in times.items() if column}
    try:
        return _plan(query, references, Graph(times, time_zone))
    except Rejection as rejection:
        position, length = rejection.span(query)
        rewrite = rejection.rewrite and f"For example: {rejection.rewrite}"
        raise QueryError(
            str(rejection), query=query, position=position, length=length, rewrite=rewrite
        ) from None
    except RecursionError:
        raise QueryError("the query is nested too deeply; split it into stages") from None
    except (duckdb.Error, UnicodeError) as error:
        raise QueryError(f"cannot parse the query: {error}", query=query) from error


def _plan(query: str, references: Iterable[str], graph: Graph) -> Plan:
    if len(query) > _QUERY_CHARACTERS_MAX:
        raise Rejection(
            None,
            f"the query has over {_QUERY_CHARACTERS_MAX:,} characters; "
            "move long lists of values to a reference table",
        )
    if (null := query.encode().find(0)) >= 0:
        raise Rejection({"query_location": null}, "the query contains a null character; use chr(0)")
    written = syntax.bounded(syntax.parse(query))
    admission.check_lambdas(written)
    tree = spell_out(written)
    admission.check_expressions(tree)
    mistakes.check_query(tree)
    relations = Relations(graph)
    tables = {syntax.fold(name): functools.partial(syntax.table, name) for name in references}
    result = relations.stream(relations.query(tree, tables, outermost=True))
    if result is None:
        raise Rejection(
            tree,
            "the query reads no stream; select from `input`, or from an upstream stage by its ID",
            "SELECT * FROM input",
        )
    relations.usage.read(result, [UNKNOWN])
    if isinstance(graph.nodes[result.name], Input):
        result = scopes.rowwise(graph, syntax.statement(f"FROM {syntax.quote(result.name)}"))
    event_time = _event_time(graph, result)
    use_panes(graph)
    fuse(graph.nodes)
    nodes = tuple(
        _with_columns(node, relations.usage.columns(name)) if isinstance(node, Input) else node
        for name, node in graph.nodes.items()
    )
    key = result.upsert_key
    record_key = key[0].lower() if key and len(key) == 1 else ""
    return Plan(query, nodes, record_key, event_time, key, graph.declared_times)


def _with_columns(node: Input, used: frozenset[str] | None) -> Input:
    """Complete an input. The stage compares its event time in lower case, also beyond ASCII."""
    return replace(node, columns=used, event_time=node.event_time and node.event_time.lower())


def _event_time(graph: Graph, result: Relation) -> str:
    """Choose a time column of the result that asks nothing more of the input."""
    before = dict(graph.nodes)
    stateless = all(isinstance(node, Input | Rowwise) for node in before.values())
    used = [node.event_time for node in before.values() if isinstance(node, Input)]
    for column in (*result.columns, *filter(None, used)):
        clock = result.clock(column) if column != UNKNOWN else None
        if clock is None or (clock.assumed and not all(used)):
            continue
        graph.use(clock)
        # A stage without state cannot hold the watermark back for a time that it moved.
        moved = stateless and any(map(_moves_time, graph.nodes.values()))
        if not moved and all(graph.nodes[name].absent == before[name].absent for name in before):
            return column
        graph.nodes.update(before)
    return ""


def _moves_time(node: Node) -> bool:
    return any(time.value != "t" for times in node.times.values() for time in times)
