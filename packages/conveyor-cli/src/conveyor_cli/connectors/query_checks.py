"""Checks the query of a SQL stage, alone and against the stages around it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from textwrap import indent

from conveyor_connectors.files.row_settings import RowSettings
from conveyor_operations.pipelines.queries import StageQuery, query_in
from conveyor_registry.model import Edge, Graph, Pipeline, Problem, StageConnector, nearest
from conveyor_registry.model.nested_config import path_of
from conveyor_sdk.errors import DefinitionError
from conveyor_sql.description import describe, inputs
from conveyor_sql.errors import QueryError
from conveyor_sql.plan import Input, Plan
from conveyor_sql.planning import syntax
from conveyor_sql.text_columns import null_tested_columns, ordered_columns

_DATABASES = ("postgres", "mysql", "sqlite", "duckdb")
_QUERY = ("query",)


def query_problems(
    pipeline: Pipeline, stage: str, connectors: Mapping[str, StageConnector]
) -> Iterator[Problem]:
    """Yield the problems of a stage whose config is otherwise valid, with paths in that config.

    Args:
        pipeline: The pipeline.
        stage: The ID of the SQL stage.
        connectors: The connectors of the pipeline's stages, by stage ID.
    """
    query, graph = query_in(connectors[stage].config), Graph.of(pipeline)
    if query is None:
        return
    upstream = [edge.from_stage for edge in graph.incoming(stage)]
    try:
        check_tables(query, upstream, "an upstream stage or an entry of `tables`")
        plan = query.plan()
        streams = {node.stream: node for node in inputs(plan)}
        for name in upstream:
            node = streams.get(name.lower()) or streams.get("input")
            if node is None:
                text = f"the query does not read upstream stage {name!r}; read it, or drop its edge"
                yield Problem.error(_QUERY, text)
            elif node.event_time and name in connectors:
                yield from _event_time(query, node, name, connectors[name])
        if len(upstream) == 1 and not query.references and upstream[0] in connectors:
            yield from _text_columns(query, connectors[stage], upstream[0], connectors[upstream[0]])
        if "input" in streams and all(name in streams.keys() - {"input"} for name in upstream):
            text = "`input` would be empty, because the query reads every upstream stage by its ID"
            yield Problem.error(_QUERY, f"{text}; use one name for each")
    except DefinitionError as error:
        yield _error(error)
        return
    if plan.upsert_key is not None:
        for edge in graph.outgoing(stage):
            yield from _upserts(plan.upsert_key, edge.to_stage, connectors.get(edge.to_stage))
            reader = connectors.get(edge.to_stage)
            if reader and reader.name in _DATABASES:
                yield from _order(graph, edge)
            if edge.when or edge.slow == "drop":
                text = f"the edge to {edge.to_stage!r} may skip the latest upsert of a key"
                yield Problem.warning(_QUERY, f"{text}; remove its `when` or `slow: drop`")


def check_tables(query: StageQuery, streams: list[str], expected: str) -> None:
    """Raise `QueryError` for a table that the planner would mistake for another stream."""
    known = list(dict.fromkeys(["input", *streams, *query.references]))
    parts, names = _parts(query), []
    with suppress(DefinitionError):  # Only the plan has the streams that are arguments of macros.
        names = [node.stream for node in inputs(query.plan())]
    tables = [part for part in parts if part.get("type") == "BASE_TABLE"]
    places = {part["table_name"].lower(): part for part in reversed(tables)}
    defined = [
        one["key"] for part in filter(syntax.is_query, parts) for one in part["cte_map"]["map"]
    ]
    for name in names or [one for one in places if one not in map(str.lower, defined)]:
        if name not in map(str.lower, known):
            meant = f"Did you mean {syntax.quote(one)}?" if (one := nearest(name, known)) else ""
            text = f"table {name!r} is not {expected}; the query can read {', '.join(known)}"
            raise _at(query, places.get(name) or _column(query, name), text, meant)


def _event_time(
    query: StageQuery, node: Input, name: str, upstream: StageConnector
) -> Iterator[Problem]:
    """Compare the column that a query takes for the event time with that of an upstream stage."""
    wanted, actual = node.event_time or "", upstream.config.get("eventTime", "")
    needs = f"the query needs {wanted!r} to be the event time"
    if upstream.kind == "Source" and upstream.name in ("files", *_DATABASES):
        remedy = f"Set `eventTime: {wanted}` on stage {name!r}"
        if not actual:
            text = f"{needs}, but the watermark of source {name!r} follows the time of reading"
            yield _error(_at(query, _column(query, wanted), text, f"{remedy}."))
    elif upstream.kind == "Source" and upstream.name == "kafka":
        remedy = f"Set `eventTime: {wanted}` on stage {name!r}"
        if not actual and not query.event_time:
            text = f"{needs}, but the watermark of source {name!r} follows message timestamps"
            yield Problem.warning(_QUERY, f"{text}. {remedy}")
    elif plan := _plan_of(upstream):
        remedy, actual = f"Select {wanted} first in stage {name!r}", plan.event_time
    else:
        return
    if actual.lower() in ("", wanted) or "${" in actual:
        return
    text = f"{needs}, but the watermark of stage {name!r} follows {actual!r}"
    if query.event_time:
        yield Problem.warning(_QUERY, f"{text}; set `lateness` to cover the difference")
    else:
        remedy += f", or use {actual}. To make {wanted} an ordinary column, set"
        yield _error(
            _at(query, _column(query, wanted), text, f"{remedy} `eventTime: {actual}` here.")
        )


def _text_columns(
    query: StageQuery, own: StageConnector, name: str, upstream: StageConnector
) -> Iterator[Problem]:
    """Warn where the undeclared columns of the only input behave unlike those of `read_csv`."""
    config = upstream.config
    form = config.get("format") or RowSettings().format_of(config.get("path", ""))
    if upstream.name != "files" or form not in ("csv", "excel"):
        return
    paths = [path_of(key) for key in (*config, *own.config)]
    typed = {str(one).lower() for path in paths if path[0] == "types" for one in path[1:]}
    typed |= {config.get(key, "").lower() for key in ("eventTime", "lineColumn")}
    typed |= {"window_start", "window_end"}
    for column in sorted(ordered_columns(query.query) - typed):
        yield Problem.warning(
            _QUERY,
            f"column {column!r} is text, so the query orders '10' before '9'; declare it under "
            f"`types` of stage {name!r}, as `text` if that is intended",
        )
    nulls = [one for key, one in config.items() if path_of(key)[0] == "nullValues"]
    if form == "csv" and "" not in nulls:
        for column in sorted(null_tested_columns(query.query) - typed):
            yield Problem.warning(
                _QUERY,
                f"an empty cell of column {column!r} is '', not NULL; give stage {name!r} "
                '`nullValues: [""]`, or declare the column under its `types`',
            )


def _upserts(key: tuple[str, ...], name: str, reader: StageConnector | None) -> Iterator[Problem]:
    emits = "the query aggregates without a window, so each result replaces an earlier one"
    if reader and reader.kind == "Sink" and reader.name in _DATABASES:
        its_key = {
            one.lower() for k, one in reader.config.items() if one and path_of(k)[0] == "key"
        }
        if reader.config.get("mode") != "upsert" or its_key != set(map(str.lower, key)):
            remedy = f"give sink {name!r} `mode: upsert` and `key: [{', '.join(key)}]`"
            yield Problem.error(_QUERY, f"{emits}; {remedy}, or also group by a time_bucket")
    elif reader and reader.name == "sql" and reader.config.get("changes") == "append":
        return
    elif (plan := _plan_of(reader)) and (
        describe(plan)[0].kind != "stateless"
        or any(part.get("where_clause") for part in syntax.walk(syntax.parse(plan.query)))
    ):
        text = f"{emits}, which stage {name!r} cannot retract; run its query on the sink's table"
        yield Problem.error(_QUERY, text)
    else:
        rule = "the greatest `conveyor-upsert-version` header of a key is current"
        yield Problem.warning(_QUERY, f"{emits}; stage {name!r} receives them all, and {rule}")


def _order(graph: Graph, last: Edge) -> Iterator[Problem]:
    edges = [last]
    for edge in edges:  # The list grows until it has every edge from the sources.
        edges += [one for one in graph.incoming(edge.from_stage) if one not in edges]
    missing = [
        f"{{from: {one.from_stage}, to: {one.to_stage}, order: key}}"
        for one in reversed(edges)
        if one.order not in ("key", "partition")
    ]
    if missing:
        text = "a sink that upserts starts only if its records arrive in order"
        yield Problem.warning(_QUERY, f"{text}; under `edges`, write {', '.join(missing)}")


def _plan_of(connector: StageConnector | None) -> Plan | None:
    if connector and connector.name == "sql" and (query := query_in(connector.config)):
        with suppress(DefinitionError):  # It is reported for its own stage.
            return query.plan()
    return None


def _parts(query: StageQuery) -> list[syntax.Ast]:
    with suppress(syntax.Rejection, RecursionError):  # The planner reports it.
        return [] if "\0" in query.query else list(syntax.walk(syntax.parse(query.query)))
    return []


def _column(query: StageQuery, name: str) -> syntax.Ast | None:
    return next((part for part in _parts(query) if syntax.path(part)[-1:] == (name,)), None)


def _at(query: StageQuery, part: syntax.Ast | None, message: str, rewrite: str) -> QueryError:
    position, length = syntax.Rejection(part, message).span(query.query)
    return QueryError(message, query=query.query, position=position, length=length, rewrite=rewrite)


def _error(error: DefinitionError) -> Problem:
    return Problem.error(_QUERY, indent(str(error), "  ").lstrip())
