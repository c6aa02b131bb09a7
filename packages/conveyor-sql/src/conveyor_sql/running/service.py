"""Plans a query, and chooses the service that runs it."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

import pyarrow as pa

from conveyor_sdk.destinations.database import Database
from conveyor_sdk.handlers.transforms import Transform
from conveyor_sql.planning import syntax
from conveyor_sql.planning.declared import by_stream, stage_plan
from conveyor_sql.references import References
from conveyor_sql.running.graph import Graph
from conveyor_sql.running.inputs import Streams
from conveyor_sql.running.lookups import LookupQuery
from conveyor_sql.running.reader import Changes, QueryReader
from conveyor_sql.running.stateful import StatefulQuery
from conveyor_sql.running.stateless import StatelessQuery
from conveyor_sql.sandbox import Sandbox

MAX_WINDOW_BYTES = 256 * 1024 * 1024


def query_service(
    name: str,
    query: str,
    *,
    sandbox: Sandbox,
    references: References | None = None,
    time: str | Mapping[str, str] | None = None,
    lateness: int = 0,
    schema: pa.Schema | Mapping[str, pa.Schema] | None = None,
    changes: Changes = "stop",
    database: Database | None = None,
    close_when_idle: bool = True,
    max_window_bytes: int = MAX_WINDOW_BYTES,
) -> Transform:
    """Return the service for the arguments of `sql`. `lateness` is in microseconds.

    Raises:
        DefinitionError: The query cannot run on a stream, or an option names an unknown stream.
    """
    references = references or References()

    plan, times = stage_plan(query, references.names, time, sandbox.time_zone)
    graph = Graph(plan, sandbox, max_window_bytes)
    names = [node.stream for node in graph.inputs.values()]
    schemas = by_stream("a schema", schema, names)
    # Giving both sides of a join all declared columns would make their names ambiguous.
    has_join = any(one.keeps_state and len(one.inputs) > 1 for one in graph.runners.values())
    is_shared = has_join and len(names) > 1 and not isinstance(schema, Mapping)
    aliases = frozenset(name for node in graph.plan.nodes for name in node.absent)
    nodes = list(graph.inputs.values())
    streams = Streams(nodes, times, schemas, is_shared, aliases, has_join, sandbox)
    filters = any(part.get("where_clause") for part in syntax.walk(syntax.parse(query)))
    reader = partial(QueryReader, changes, passes_upserts=not (graph.keeps_state or filters))
    service: StatefulQuery | StatelessQuery
    if graph.keeps_state or references.names:
        service = (StatefulQuery if graph.keeps_state else LookupQuery)(
            name,
            graph,
            streams,
            references=references,
            lateness=lateness,
            database=database,
            close_when_idle=close_when_idle,
        )
        service.reader = reader(joins_tables=True)
    else:
        service = StatelessQuery(name, graph, streams, reader(joins_tables=False))
    if isinstance(service, LookupQuery):
        service.direct = StatelessQuery(
            name, graph, streams, reader(joins_tables=False), is_stored=True
        )
    service.needs_upstream = names != ["input"]
    return service
