"""A node's measurements appear in `statistics()` and in OpenTelemetry metrics."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from conveyor_raft import KeyValueCommand, KeyValueStateMachine
from conveyor_raft.observability import metrics as measures
from conveyor_raft.testing.cluster import memory_cluster, wait_for_leader

sdk = pytest.importorskip("opentelemetry.sdk.metrics", reason="needs opentelemetry-sdk")
export = pytest.importorskip("opentelemetry.sdk.metrics.export")


@pytest.fixture
def reader(monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """Yield a reader for a private meter that replaces the global one."""
    reader = export.InMemoryMetricReader()
    provider = sdk.MeterProvider(metric_readers=[reader])
    monkeypatch.setattr(measures, "_histograms", {})
    monkeypatch.setattr(measures._readers, "present", False)
    monkeypatch.setattr(
        "conveyor_raft.observability.metrics.metrics.get_meter_provider",
        lambda: provider,
        raising=True,
    )
    monkeypatch.setattr(
        "conveyor_raft.observability.metrics.metrics.get_meter",
        lambda name: provider.get_meter(name),
    )
    yield reader
    provider.shutdown()


def points(reader: Any) -> dict[str, list[Any]]:
    data = reader.get_metrics_data()
    return {
        metric.name: list(metric.data.data_points)
        for resource in data.resource_metrics
        for scope in resource.scope_metrics
        for metric in scope.metrics
    }


@pytest.mark.long
@pytest.mark.asyncio
async def test_every_metric_that_can_have_a_value_has_one(reader: Any) -> None:
    """One commit on three nodes produces the latency, level and peer-lag metrics."""
    async with memory_cluster(3, KeyValueStateMachine) as nodes:
        leader = await wait_for_leader(nodes)
        await leader.propose(KeyValueCommand.put("a", b"1"))
        for node in nodes:
            await node.wait_applied(leader.commit_index, 10)
        found = points(reader)
        own = [p for p in found["raft.leader"] if p.attributes["raft.node_id"] == leader.node_id]
        assert [p.value for p in own] == [1]
        assert {p.value for p in found["raft.log.last_index"]} == {leader.commit_index}
        assert {p.attributes["raft.peer"] for p in found["raft.peer.lag"]} == (
            {1, 2, 3} - {leader.node_id}
        )
        assert sum(p.count for p in found["raft.commit.duration"]) >= 1
        assert sum(p.count for p in found["raft.flush.duration"]) >= 3
        seldom = {name for name in measures.COUNTERS if "snapshot" in name or "lost" in name}
        seldom |= {"raft.snapshot.duration", "raft.proposals.refused"}
        seldom |= {"raft.messages.dropped", "raft.messages.overrun"}
        every = {*measures.HISTOGRAMS, *measures.GAUGES, *measures.COUNTERS, *measures.PEER_GAUGES}
        assert every - seldom <= found.keys() <= every


@pytest.mark.asyncio
async def test_statistics_have_the_same_numbers() -> None:
    """Counts, sums and maxima are in `statistics()`, even without a metrics reader."""
    async with memory_cluster(1, KeyValueStateMachine) as (node,):
        for _ in range(5):
            await node.propose(KeyValueCommand.put("a", b"1"))
        numbers = node.statistics()
    for name in ("commit_duration_us", "apply_duration_us", "flush_duration_us", "flush_size"):
        assert 0 < numbers[f"{name}_count"] <= numbers["flushes"] + 5
        assert numbers[f"{name}_max"] <= numbers[f"{name}_sum"]


@pytest.mark.asyncio
async def test_a_node_that_has_stopped_is_not_shown(reader: Any) -> None:
    """A stopped node's metrics disappear."""
    async with memory_cluster(1, KeyValueStateMachine) as (node,):
        await node.propose(KeyValueCommand.put("a", b"1"))
        assert points(reader)["raft.term"]
    assert not points(reader).get("raft.term")


@pytest.mark.asyncio
async def test_a_reader_that_comes_later_is_served(monkeypatch: pytest.MonkeyPatch) -> None:
    """An SDK that is configured after startup gets measurements from its first collection on."""
    late = export.InMemoryMetricReader()
    provider = sdk.MeterProvider(metric_readers=[late])
    monkeypatch.setattr(measures, "_histograms", {})
    monkeypatch.setattr(measures._readers, "present", False)
    monkeypatch.setattr(
        "conveyor_raft.observability.metrics.metrics.get_meter",
        lambda name: provider.get_meter(name),
    )
    async with memory_cluster(1, KeyValueStateMachine) as (node,):
        await node.propose(KeyValueCommand.put("a", b"1"))
        assert "raft.commit.duration" not in points(late)
        await node.propose(KeyValueCommand.put("a", b"2"))
        assert sum(p.count for p in points(late)["raft.commit.duration"]) >= 1
    provider.shutdown()
