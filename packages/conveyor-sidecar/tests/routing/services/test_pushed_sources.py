"""Pushed batches between applications and the engine, which the test simulates."""

from __future__ import annotations

import asyncio

import pytest

from conveyor_registry.model import ServiceKind
from conveyor_sdk.wire import source_pb2
from conveyor_sidecar.core.effects import OpenSource
from conveyor_sidecar.core.events import Event, SourceBatchRead
from conveyor_sidecar.core.table import InstanceKey
from conveyor_sidecar.data_plane.push_clients import PushingClient
from conveyor_sidecar.routing.routing_table import LocalService, Routes, RoutingTable, StageFacts
from conveyor_sidecar.routing.services import pushed_sources
from conveyor_sidecar.routing.services.pushed_sources import PushedBatch, PushedSources

OPEN = source_pb2.ReadRequest(open=source_pb2.OpenPartition(partition="me/0"))
CREDIT = source_pb2.ReadRequest()
CREDIT.credit.records_limit = CREDIT.credit.bytes_limit = 1_000


class Bench:
    """Push sources that the pipelines `p` and `q` read."""

    def __init__(self) -> None:
        self.events: list[Event] = []
        self.stages = {(name, "src") for name in "pq"}
        facts = StageFacts(ServiceKind.SOURCE, "orders")
        table = RoutingTable()
        services = {"me/orders": LocalService("me/orders", "", "orders", ServiceKind.SOURCE)}
        table.swap(Routes(services=services, stages=dict.fromkeys(self.stages, facts)))
        self.sources = PushedSources(table, self.events.append, lambda *_: b"")

    def begin(self, pipeline: str, stream: int) -> InstanceKey:
        """Open a source with credit, as the engine would."""
        source = InstanceKey(pipeline, "src", 0)
        self.sources.open(OpenSource(source, stream, 1, "me/orders"))
        self.sources.send(source, stream, OPEN)
        self.sources.send(source, stream, CREDIT)
        return source

    def push(self, client: PushingClient, sequence: int, stages: set[tuple[str, str]]) -> None:
        """Push a batch, as an application would."""
        assert not client.has_ended(sequence)
        batch = client.open[sequence] = PushedBatch(client, sequence, b"a", bytes([1, 0, 0, 0]))
        self.sources.add(batch, stages)

    @property
    def given(self) -> list[str]:
        """The pipelines that received batches."""
        return [one.source.pipeline for one in self.events if isinstance(one, SourceBatchRead)]


@pytest.mark.virtual_time
@pytest.mark.asyncio
async def test_a_pipeline_that_is_replaced_twice_in_a_row_misses_nothing(monkeypatch) -> None:
    """Only a pipeline's current absence counts toward the time after which it is skipped."""
    monkeypatch.setattr(pushed_sources, "ABSENT_MAX_S", 0.4)
    bench = Bench()
    bench.begin("q", 1)
    bench.sources.close_source(bench.begin("p", 2), 2)
    await asyncio.sleep(0.3)
    bench.sources.close_source(bench.begin("p", 3), 3)
    bench.push(PushingClient(), 1, bench.stages)
    await asyncio.sleep(0.2)
    bench.begin("p", 4)
    assert bench.given == ["q", "p"]


@pytest.mark.asyncio
async def test_an_application_that_leaves_leaves_nothing_that_waits() -> None:
    """A disconnected client's queued batches are dropped, or a stuck sink would leak memory."""
    bench, client = Bench(), PushingClient()
    bench.begin("q", 1)
    bench.push(client, 1, {("q", "src")})
    bench.push(client, 2, {("p", "src")})
    client.gone(bench.sources.take_back)
    assert list(client.open) == [1]
    bench.begin("p", 2)
    assert bench.given == ["q"]
    # The client reconnects and resends its unconfirmed batch.
    bench.push(client, 2, {("p", "src")})
    assert bench.given == ["q", "p"]
