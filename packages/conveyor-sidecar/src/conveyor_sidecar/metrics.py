"""The sidecar's Prometheus metrics.

Values are read from the existing statistics of the engine and its surrounding components at scrape
time, so metrics add no counting to the data path.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container, Iterable, Mapping, Sequence

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.exposition import CONTENT_TYPE_LATEST
from prometheus_client.registry import Collector

from conveyor_grpc.status_pages import StatusPages
from conveyor_sdk.carrier.policy_report import merge_reports
from conveyor_sidecar.core.account.statistics import EngineStatistics, StageCounters
from conveyor_sidecar.errors import BindError
from conveyor_sidecar.worker_pages import merged

_STAGE_COUNTERS = {
    "read": "Records read from the source.",
    "received": "Records received on lanes, excluding duplicate frames.",
    "called": "Records passed to the service, including retries.",
    "emitted": "Records emitted to outgoing edges.",
    "written": "Records accepted by the sink.",
    "filtered": "Records for which a transform emitted no output.",
    "dead": "Records stored as dead letters.",
    "dropped": "Records dropped by an edge's policy because the consumer was too slow.",
    "spilled": "Records spilled to disk because an outgoing edge was full.",
    "unrouted": "Outputs that matched no outgoing edge.",
    "retried": "Deliveries that were scheduled for a retry.",
    "duplicates": "Records recognized as already written or in flight.",
    "superseded": "Records from a previous owner of their partition.",
    "calls_failed": "Calls that returned no usable response.",
    "calls_late": "Calls that timed out.",
}
_EDGE_COUNTERS = {
    "sent": "Records sent on lanes, including resends.",
    "confirmed": "Records whose receipt the producer's and consumer's counts both confirm.",
    "returned": "Records that were resent because their lane closed before receipt was confirmed.",
    "missing": "Records that were lost in transit and resent.",
    "surplus": "Records that a consumer counted but the producer did not send.",
    "disagreements": "Mismatches between the counts at the two ends of a lane. Alert if above 0.",
}
_GAUGES = {
    "records": "Unacknowledged records, plus acknowledged ones above a partition's low mark.",
    "bytes": "Bytes of frames retained until they are acknowledged.",
    "calls": "Service calls in flight.",
    "waiting_records": "Received records that are queued for a service.",
    "uncommitted": "Acknowledged records whose position is not yet committed.",
    "dead_letters_pending": "Dead letters waiting to be written to disk.",
    "table_revision": "Revision of the current routing table.",
}
_LATENCY_BOUNDS_MS = (
    1,
    5,
    10,
    25,
    50,
    100,
    250,
    500,
    1_000,
    2_500,
    5_000,
    10_000,
    25_000,
    100_000,
    500_000,
)

PROCESS_METRICS = {
    "ready": "1 if the sidecar has a routing table and is not draining.",
    "table_age_seconds": "Seconds since a router last confirmed the sidecar's routing table.",
    "registered": "1 if the sidecar is registered with the routers.",
    "registrations_total": "Registrations of the sidecar and its services with the routers.",
    "log_lines_dropped_total": "Log lines dropped because the log's reader was too slow.",
    "conflicting_services": "Local services that another sidecar registered first.",
    "processes_found": "Discovered processes that offer services.",
    "links_out": "Connections to downstream sidecars.",
    "links_out_streamed": "Connections to downstream sidecars that use the stream transport.",
    "links_out_fallbacks_total": (
        "Fallbacks of downstream connections from the stream transport to gRPC."
    ),
    "links_out_returns_total": (
        "Returns of downstream connections from gRPC to the stream transport."
    ),
    "links_in": "Connections from upstream sidecars.",
    "links_in_streamed": "Connections from upstream sidecars that use the stream transport.",
    "services_up": "Service processes that are responding.",
    "services_streamed": "Service processes that are called over the stream transport.",
    "services_fallbacks_total": (
        "Fallbacks of service connections from the stream transport to gRPC."
    ),
    "source_streams": "Open read streams to sources.",
    "lookup_cache_bytes": "Memory used by cached lookup results, in bytes.",
    "push_streams": "Open streams from applications that push records.",
    "events_total": "Events handled by the delivery engine.",
    "effects_total": "Effects performed for the delivery engine.",
    "positions_committed_total": "Source positions committed by the routers.",
    "position_commits_failed_total": "Position commits that failed and will be retried.",
    "dead_letters_stored_total": "Dead letters written to disk.",
    "dead_letters_bytes": "Disk space used by dead letters, in bytes.",
    "dead_letter_segments_expired_total": "Dead-letter segment files deleted because they expired.",
}


class EngineCollector(Collector):
    """Converts statistics to metrics on each scrape.

    The engine keeps the counters of pipelines that it no longer runs, because they may have
    completed or moved elsewhere. Their series disappear once the routers report them as deleted.

    Args:
        engine: Returns the engine's statistics, or None before the engine exists.
        shell: Returns the values counted outside the engine, by metric name.
        gone: Returns the `(pipeline, stage)` and `(pipeline, "producer->consumer")` pairs that no
            longer exist.
    """

    def __init__(
        self,
        engine: Callable[[], EngineStatistics | None],
        shell: Callable[[], dict[str, float]],
        gone: Callable[[], Container[tuple[str, str]]] = frozenset,
    ) -> None:
        self._engine = engine
        self._shell = shell
        self._gone = gone

    def collect(self) -> Iterable[Metric]:
        """Yield the current metrics."""
        for name, value in self._shell().items():
            kind = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
            yield kind(f"conveyor_sidecar_{name}", PROCESS_METRICS.get(name, ""), value=value)
        statistics = self._engine()
        if statistics is None:
            return
        for name, text in _GAUGES.items():
            yield GaugeMetricFamily(
                f"conveyor_sidecar_{name}", text, value=float(getattr(statistics, name))
            )
        gone = self._gone()
        stages = {at: found for at, found in statistics.stages.items() if at not in gone}
        edges = {
            (pipeline, edge): account
            for (pipeline, edge), account in statistics.edges.items()
            if (pipeline, edge.replace(">", "->")) not in gone
        }
        yield from _counters("stage", "stage_records", _STAGE_COUNTERS, stages)
        yield from _counters("edge", "edge", _EDGE_COUNTERS, edges)
        yield _latencies(stages)
        yield from _policies(statistics)
        watermarks = GaugeMetricFamily(
            "conveyor_stage_watermark_seconds",
            "Event time up to which all records are acknowledged, as Unix time.",
            labels=("pipeline", "stage"),
        )
        for place, found in statistics.watermarks.items():
            if found.watermark.time_us is not None:
                watermarks.add_metric(place, found.watermark.time_us / 1e6)
        yield watermarks
        backlogs = GaugeMetricFamily(
            "conveyor_source_backlog_records",
            "Records that a source has yet to read on this sidecar, if it reports them.",
            labels=("pipeline", "stage"),
        )
        for place, held in statistics.open.items():
            if held.source_backlog is not None:
                backlogs.add_metric(place, held.source_backlog)
        yield backlogs
        lanes = GaugeMetricFamily(
            "conveyor_lane_retained_bytes",
            "Bytes of unacknowledged frames on an outgoing lane.",
            labels=("pipeline", "edge", "consumer", "peer"),
        )
        for lane in statistics.lanes:
            lanes.add_metric(
                (lane.pipeline, lane.edge, str(lane.consumer), lane.peer), lane.retained_bytes
            )
        yield lanes


def _counters(
    label: str, prefix: str, texts: Mapping[str, str], counted: Mapping[tuple[str, str], object]
) -> Iterable[Metric]:
    """Yield one metric family per counter, labelled by pipeline and stage or edge."""
    for name, text in texts.items():
        family = CounterMetricFamily(f"conveyor_{prefix}_{name}", text, labels=("pipeline", label))
        for place, counters in counted.items():
            family.add_metric(place, float(getattr(counters, name)))
        yield family


def _policies(statistics: EngineStatistics) -> Iterable[Metric]:
    labels = ("pipeline", "stage", "policy", "subject")
    impact = GaugeMetricFamily(
        "conveyor_stage_policy_impact",
        "Impact of a routing policy: 0 none, 1 needs attention, 2 slows the stage, 3 blocks it.",
        labels=labels,
    )
    events = CounterMetricFamily(
        "conveyor_stage_policy_events",
        "Cumulative figures of a routing policy.",
        labels=(*labels, "figure"),
    )
    for place, held in statistics.open.items():
        for report in merge_reports(held.policies):
            impact.add_metric((*place, report.policy, report.subject), report.impact)
            for name, value in report.counters.items():
                events.add_metric((*place, report.policy, report.subject, name), value)
    return impact, events


def _latencies(stages: Mapping[tuple[str, str], StageCounters]) -> Metric:
    family = HistogramMetricFamily(
        "conveyor_source_latency_seconds",
        "End-to-end latency: the time from reading a record until it is acknowledged.",
        labels=("pipeline", "stage"),
    )
    for place, counters in stages.items():
        if counters.read:
            latency = counters.latency
            buckets = [(str(bound / 1000), latency.up_to(bound)) for bound in _LATENCY_BOUNDS_MS]
            buckets.append(("+Inf", sum(latency.records.values())))
            family.add_metric(place, buckets, latency.sum_ms / 1000)
    return family


def metrics_text(collector: Collector) -> bytes:
    """Return the current metrics in the Prometheus text format."""
    registry = CollectorRegistry()
    registry.register(collector)
    return generate_latest(registry)


async def serve_status_pages(
    collector: Collector,
    ready: Callable[[], bool],
    host: str | Sequence[str],
    port: int,
    further: Callable[[], Awaitable[Mapping[int, bytes]]] | None = None,
) -> tuple[StatusPages, int]:
    """Start the HTTP server for metrics and probes, and return it with its port.

    Args:
        collector: This process's metrics.
        ready: Returns whether the sidecar is ready.
        host: The host or hosts to listen on.
        port: The port; 0 picks a free one.
        further: Returns the metrics of the other workers, by worker number.

    Raises:
        BindError: The address is in use or does not belong to this machine.
    """

    async def all_metrics() -> bytes:
        own = metrics_text(collector)
        return own if further is None else merged({1: own, **await further()})

    pages = StatusPages(
        all_metrics,
        CONTENT_TYPE_LATEST,
        lambda: "" if ready() else "no routing table yet, or draining",
    )
    try:
        return pages, await pages.start(host, port)
    except OSError as error:
        raise BindError(
            f"cannot serve metrics on port {port}: {error.strerror}; set METRICS_PORT to a free "
            "port"
        ) from error
