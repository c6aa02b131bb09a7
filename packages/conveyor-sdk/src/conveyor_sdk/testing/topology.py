"""The stages and edges of a test run, which come from a list of services or from a manifest."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from conveyor_sdk.carrier import Frame
from conveyor_sdk.errors import SdkError
from conveyor_sdk.handlers.calls.called_service import CalledService
from conveyor_sdk.handlers.definition import Service
from conveyor_sdk.handlers.sinks import Sink
from conveyor_sdk.handlers.sources import Source
from conveyor_sdk.wire.tables_pb2 import (
    TABLE_OUTPUT_BY_KEY,
    TABLE_OUTPUT_UNSPECIFIED,
    TABLE_OUTPUT_WHOLE,
    TableOutput,
)

CLOCK = "conveyor.clock"
"""The name of the stage that `tick=` adds, which no source can have."""


@dataclass(eq=False, slots=True)
class Stage:
    """One stage of a test run. Durations are in microseconds.

    Attributes:
        name: The stage's ID. Empty for the collector after a last transform.
        service: None for a clock, and for a sink that only collects its records.
        config: The configuration, with its secrets resolved.
        attempts: The number of attempts before a record is dead-lettered.
        batch: The maximum number of records and of bytes in a call, if there is one.
        miss: For a lookup, `pass`, `retry` or `dead-letter`.
        out_of_order_us: For a source, how far its watermark stays behind its event time.
        idle_us: For a source, the silence after which it no longer holds back the watermark.
        tick_us: For a clock, its interval.
        table_output: What the service emits for a table.
        follows_routes: Whether `Record.to` selects an edge. A list of services has no stage IDs.
        edges: The outgoing edges.
        upstream: All stages from which records can reach this one.
    """

    name: str
    service: Service | None
    config: Mapping[str, str] = field(default_factory=dict, repr=False)
    attempts: int = 1
    batch: tuple[int, int] | None = None
    miss: str = "pass"
    out_of_order_us: int = 0
    idle_us: int = 0
    tick_us: int = 0
    table_output: TableOutput.ValueType = TABLE_OUTPUT_UNSPECIFIED
    follows_routes: bool = False
    edges: list[Edge] = field(default_factory=list, init=False, repr=False)
    upstream: set[Stage] = field(default_factory=set, init=False, repr=False)

    def connect(self, edge: Edge) -> None:
        """Add an outgoing edge. The stage's incoming edges must already exist."""
        self.edges.append(edge)
        edge.to.upstream |= {self, *self.upstream}


@dataclass(frozen=True, slots=True)
class Edge:
    """An edge to a stage. `condition` returns the indexes of a frame's matching records."""

    to: Stage
    order: str = "none"
    condition: Callable[[Frame], Sequence[int]] | None = None

    @property
    def consumer(self) -> str:
        """The ID of the downstream stage."""
        return self.to.name


def in_line(
    sources: Sequence[Source], services: Sequence[Service], like: Stage, order: str, tick_us: int
) -> list[Stage]:
    """Return stages in which all sources feed the first service, and each service the next.

    Args:
        sources: The sources.
        services: The transforms and lookups, optionally followed by a sink.
        like: The settings of every stage.
        order: The order of every edge.
        tick_us: The interval of an additional clock, or 0 for none.

    Raises:
        SdkError: The services do not form a pipeline, or an argument is invalid.
    """
    _check_line(sources, services)
    if order not in ("none", "key", "partition"):
        raise SdkError(f'order={order!r}: use "none", "key" or "partition"')
    if 0 < tick_us < 1000:
        raise SdkError("tick is too short; the minimum is 1ms")
    producers = [replace(like, name=one.name, service=one) for one in sources]
    if tick_us:
        producers.append(replace(like, name=CLOCK, tick_us=tick_us))
    consumers = [replace(like, name=one.name, service=one) for one in services]
    if not (services and isinstance(services[-1], Sink)):
        consumers.append(Stage("", None))
    stages = [*producers, *consumers]
    for consumer in consumers:
        by_key = order == "key" and consumer.service is not None
        for producer in producers:
            producer.connect(Edge(consumer, order))
            if takes_tables(consumer.service):
                producer.table_output = TABLE_OUTPUT_BY_KEY if by_key else TABLE_OUTPUT_WHOLE
        producers = [consumer]
    return stages


def takes_tables(service: Service | None) -> bool:
    """Return whether a service accepts tables. A sink that only collects does."""
    return not isinstance(service, CalledService) or service.input.table is not None


def _check_line(sources: Sequence[Source], services: Sequence[Service]) -> None:
    for place, service in enumerate(services, 1):
        if not isinstance(service, CalledService):
            raise SdkError(f"{service!r} is not a transform, a lookup or a sink")
        if isinstance(service, Sink) and place < len(services):
            raise SdkError(f"sink {service.name} must be the last stage of the pipeline")
    if not sources:
        raise SdkError("the list of sources is empty")
    names = [one.name for one in sources]
    for name in names:
        if names.count(name) > 1:
            raise SdkError(
                f"several sources are named {name}; give each its own name, for example with "
                "source_of(values, name=...)"
            )
