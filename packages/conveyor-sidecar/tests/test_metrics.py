"""Metrics and readiness over real HTTP, including bad requests."""

from __future__ import annotations

import asyncio

import pytest

from conveyor_sidecar.core.account.ledger import EdgeAccount
from conveyor_sidecar.core.account.statistics import (
    EngineStatistics,
    LaneStatistics,
    OpenRecords,
    StageCounters,
    StageWatermark,
)
from conveyor_sidecar.core.event_time.watermark import UNKNOWN, Watermark
from conveyor_sidecar.errors import BindError
from conveyor_sidecar.metrics import EngineCollector, serve_status_pages

STATISTICS = EngineStatistics(
    records=7,
    open={("default/p", "in"): OpenRecords(source_backlog=0), ("default/p", "work"): OpenRecords()},
    edges={("default/p", "a>b"): EdgeAccount(sent=9, confirmed=8, disagreements=1)},
    lanes=[LaneStatistics("default/p", "a>b", 0, 1, "peer", True, False, 2, 99)],
    stages={("default/p", "work"): StageCounters(called=12, dead=1)},
    watermarks={
        ("default/p", "work"): StageWatermark(Watermark(1_500_000)),
        ("default/p", "new"): StageWatermark(UNKNOWN),
    },
)


async def ask(port: int, request: bytes) -> bytes:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(request)
    answer = await reader.read()
    writer.close()
    return answer


@pytest.mark.asyncio
async def test_metrics_health_and_readiness() -> None:
    """The metrics page has the engine's statistics, and `/readyz` follows readiness."""
    collector = EngineCollector(lambda: STATISTICS, lambda: {"links_in": 3, "x_total": 1})
    ready = [False]
    pages, port = await serve_status_pages(collector, lambda: ready[0], "127.0.0.1", 0)
    page = (await ask(port, b"GET /metrics HTTP/1.1\r\n\r\n")).decode()
    assert "conveyor_sidecar_records 7.0" in page
    assert "conveyor_sidecar_links_in 3.0" in page
    assert 'conveyor_stage_records_called_total{pipeline="default/p",stage="work"} 12.0' in page
    assert 'conveyor_edge_disagreements_total{edge="a>b",pipeline="default/p"} 1.0' in page
    assert 'conveyor_lane_retained_bytes{consumer="1",edge="a>b"' in page
    assert 'conveyor_stage_watermark_seconds{pipeline="default/p",stage="work"} 1.5' in page
    assert page.count("conveyor_stage_watermark_seconds{") == 1
    assert 'conveyor_source_backlog_records{pipeline="default/p",stage="in"} 0.0' in page
    assert page.count("conveyor_source_backlog_records{") == 1
    assert b"503" in await ask(port, b"GET /readyz HTTP/1.1\r\n\r\n")
    ready[0] = True
    assert b"200 OK" in await ask(port, b"GET /readyz HTTP/1.1\r\n\r\n")
    assert b"200 OK" in await ask(port, b"GET /healthz?x=1 HTTP/1.1\r\n\r\n")
    assert b"404" in await ask(port, b"GET /secret HTTP/1.1\r\n\r\n")
    assert b"405" in await ask(port, b"POST /metrics HTTP/1.1\r\n\r\n")
    assert await ask(port, b"GET /" + b"x" * 20_000 + b"\r\n\r\n") == b""
    with pytest.raises(BindError, match="METRICS_PORT"):
        await serve_status_pages(collector, lambda: True, "127.0.0.1", port)
    await pages.stop()


def test_series_end_with_their_stage_and_edge() -> None:
    """The series of removed stages and edges disappear, and the others remain."""
    statistics = EngineStatistics(
        stages={
            (pipeline, stage): StageCounters(read=1)
            for pipeline, stage in (("default/p", "a"), ("default/p", "b"), ("default/gone", "a"))
        },
        edges={("default/p", "a>b"): EdgeAccount(), ("default/gone", "a>b"): EdgeAccount()},
    )
    gone = {("default/gone", "a"), ("default/gone", "a->b"), ("default/p", "b")}
    collector = EngineCollector(lambda: statistics, dict, lambda: gone)
    labels = {
        tuple(sample.labels.values())[:2]
        for metric in collector.collect()
        for sample in metric.samples
    }
    assert labels - {()} == {("default/p", "a"), ("default/p", "a>b")}


def test_without_an_engine_there_are_only_the_shells_numbers() -> None:
    """Before the first registration, there are no metrics about records."""
    collector = EngineCollector(lambda: None, lambda: {"registered": 0})
    assert [metric.name for metric in collector.collect()] == ["conveyor_sidecar_registered"]


def test_latency_buckets_are_cumulative_and_exact_at_their_bounds() -> None:
    counters, latencies = StageCounters(read=1), [*range(30_000), 100_000, 500_000, 10**12]
    for latency_ms in latencies:
        counters.latency.add(latency_ms, 2)
    statistics = EngineStatistics(stages={("p", "in"): counters, ("p", "out"): StageCounters()})
    metrics = {one.name: one for one in EngineCollector(lambda: statistics, dict).collect()}
    *buckets, count, total = metrics["conveyor_source_latency_seconds"].samples
    for bucket in buckets:
        limit_ms = float(bucket.labels["le"]) * 1000
        assert bucket.value == 2 * sum(one <= limit_ms for one in latencies)
    assert (count.value, total.value) == (2 * len(latencies), 2 * sum(latencies) / 1000)
