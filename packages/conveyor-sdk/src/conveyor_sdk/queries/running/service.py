"""Plans a query, and chooses the service that runs it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TypeVar

import pyarrow as pa

from conveyor_sdk.destinations.database import Database
from conveyor_sdk.errors import DefinitionError
from conveyor_sdk.handlers.transforms import Transform
from conveyor_sdk.queries.plan import Input, Plan
from conveyor_sdk.queries.planning.planner import plan_query
from conveyor_sdk.queries.references import References
from conveyor_sdk.queries.running.graph import Graph
from conveyor_sdk.queries.running.inputs import Streams
from conveyor_sdk.queries.running.names import spelled
from conveyor_sdk.queries.running.stateful import StatefulQuery
from conveyor_sdk.queries.running.stateless import StatelessQuery
from conveyor_sdk.queries.sandbox import Sandbox

MAX_WINDOW_BYTES = 256 * 1024 * 1024
T = TypeVar("T")


def query_service(
    name: str,
    query: str,
    *,
    sandbox: Sandbox,
    references: References | None = None,
    time: str | Mapping[str, str] | None = None,
    lateness: int = 0,
    schema: pa.Schema | Mapping[str, pa.Schema] | None = None,
    database: Database | None = None,
    close_when_idle: bool = True,
    max_window_bytes: int = MAX_WINDOW_BYTES,
) -> Transform:
    """Return the service for the arguments of `sql`. `lateness` is in microseconds.

    Raises:
        DefinitionError: The query cannot run on a stream, or an option names an unknown stream.
    """
    references = references or References()

    def planned(times: Mapping[str, str]) -> Plan:
        zone = sandbox.time_zone
        return plan_query(query, references=references.names, event_times=times, time_zone=zone)

    plan = planned({"input": time} if isinstance(time, str) else time or {})
    names = [node.stream for node in plan.nodes if isinstance(node, Input)]
    times = _by_stream("the event time", time, names)
    graph = Graph(planned(times) if times else plan, sandbox, max_window_bytes)
    schemas = _by_stream("a schema", schema, names)
    is_shared = len(names) > 1 and not isinstance(schema, Mapping)
    aliases = frozenset(name for node in graph.plan.nodes for name in node.absent)
    streams = Streams(list(graph.inputs.values()), times, schemas, is_shared, aliases)
    service: Transform
    if graph.keeps_state or references.names:
        service = StatefulQuery(
            name,
            graph,
            streams,
            references=references,
            lateness=lateness,
            database=database,
            close_when_idle=close_when_idle,
        )
    else:
        service = StatelessQuery(name, graph, streams)
    service.needs_upstream = names != ["input"]
    return service


def _by_stream(what: str, option: T | Mapping[str, T] | None, names: Sequence[str]) -> dict[str, T]:
    if not isinstance(option, Mapping):
        return {} if option is None else dict.fromkeys(names, option)
    for stream in option:
        if not spelled(stream, names):
            raise DefinitionError(
                f"{what} is declared for {stream}, but the query reads only {', '.join(names)}"
            )
    return {spelled(stream, names): value for stream, value in option.items()}
