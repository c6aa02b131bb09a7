"""The router's Prometheus metrics and readiness.

The libraries do not depend on Prometheus. They keep plain counters, which a collector reads at
scrape time. A router is ready when it is the leader or knows the leader.
"""

from __future__ import annotations

import os
import time
from collections import Counter
from collections.abc import Iterator

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.exposition import CONTENT_TYPE_LATEST
from prometheus_client.registry import Collector

from conveyor_grpc.errors import ListenError
from conveyor_grpc.interceptors import CallStatistics
from conveyor_grpc.standard_error import dropped_lines
from conveyor_grpc.status_pages import StatusPages
from conveyor_operations.overview.checkpoints import is_overdue
from conveyor_raft.observability.metrics import description_of, is_level
from conveyor_router.control_plane import ControlPlane
from conveyor_router.policy_metrics import policy_metrics


class RouterCollector(Collector):
    """Collects a router's metrics at scrape time."""

    def __init__(self, plane: ControlPlane, calls: CallStatistics) -> None:
        self._plane = plane
        self._calls = calls

    def collect(self) -> Iterator[Metric]:
        """Yield all metrics."""
        yield from self._gauges()
        yield from self._counters()
        yield from self._state_metrics()
        yield from self._checkpoint_metrics()
        yield from policy_metrics(self._plane)
        yield from self._call_metrics()

    def _gauges(self) -> Iterator[Metric]:
        plane, status = self._plane, self._plane.node.status()
        gauges: dict[str, tuple[str, float]] = {
            "conveyor_router_has_leader": ("Whether a leader is known", has_leader(plane)),
            "conveyor_router_is_leader": ("Whether this router is the leader", plane.leading),
            "conveyor_router_disk_hindered": (
                "Whether the disk cannot complete a write because it is full or unresponsive",
                bool(status.disk_obstacle),
            ),
            "conveyor_raft_term": ("Current Raft term", status.term),
            "conveyor_raft_last_log_index": ("Index of the last log entry", status.last_index),
            "conveyor_raft_commit_index": (
                "Index of the last committed log entry",
                status.commit_index,
            ),
            "conveyor_raft_applied_index": (
                "Index of the last applied log entry",
                status.applied_index,
            ),
            "conveyor_raft_snapshot_index": (
                "Index of the last log entry in the latest snapshot",
                status.snapshot_index,
            ),
            "conveyor_raft_members": ("Number of cluster members", len(status.members)),
            "conveyor_router_revision": (
                "Revision of the replicated state",
                plane.feed.revision.value,
            ),
            "conveyor_router_held_expiries": (
                "Sidecar expiries that the guard against mass expiry is delaying",
                len(plane.liveness.held),
            ),
        }
        if plane.backup_s is not None:
            gauges["conveyor_router_backup_age_seconds"] = (
                "Time since the state backup in the backup store was last known to be current",
                time.monotonic() - plane.backup_s,
            )
        if plane.documents_s is not None:
            gauges["conveyor_router_documents_age_seconds"] = (
                "Time since the documents in the backup store were last known to be current",
                time.monotonic() - plane.documents_s,
            )
        for name, (text, value) in gauges.items():
            yield GaugeMetricFamily(name, text, value=float(value))

    def _counters(self) -> Iterator[Metric]:
        plane = self._plane
        for name, number in sorted(plane.node.statistics().items()):
            full, text = f"conveyor_raft_{name}", description_of(name)
            if is_level(name):
                yield GaugeMetricFamily(full, text, value=float(number))
                # Earlier releases exposed it as a counter under this name.
                yield GaugeMetricFamily(f"{full}_total", f"Alias of {full}", value=float(number))
            else:
                yield CounterMetricFamily(full, text, value=float(number))
        yield CounterMetricFamily(
            "conveyor_router_log_lines_dropped",
            "Log lines dropped because standard error was not read in time",
            value=float(dropped_lines()),
        )
        yield CounterMetricFamily(
            "conveyor_router_refused_saves",
            "Writes to the backup store that were rejected because a newer leader writes there",
            value=float(plane.refused_saves),
        )

    def _state_metrics(self) -> Iterator[Metric]:
        state = self._plane.feed.state
        counted = {
            ("pipelines", "phase"): Counter(one.phase.value for one in state.pipelines.values()),
            ("sidecars", "health"): Counter(one.health.value for one in state.sidecars.values()),
            ("services", "health"): Counter(one.health.value for one in state.services.values()),
        }
        for (what, label), counts in counted.items():
            text = f"Registered {what} by {label}"
            gauge = GaugeMetricFamily(f"conveyor_router_{what}", text, labels=[label])
            for value, count in sorted(counts.items()):
                gauge.add_metric([value], count)
            yield gauge

    def _checkpoint_metrics(self) -> Iterator[Metric]:
        age, failing, overdue = (
            GaugeMetricFamily(f"conveyor_router_checkpoint_{name}", text, labels=["pipeline"])
            for name, text in (
                ("age_seconds", "Time since the last scheduled checkpoint was stored"),
                ("failing", "Whether the last attempt at a scheduled checkpoint failed"),
                ("overdue", "Whether an active pipeline has missed two scheduled checkpoints"),
            )
        )
        for pipeline, status in sorted(self._plane.checkpoints.scheduled.items()):
            report = status()
            if report.HasField("stored_ago_ms"):
                age.add_metric([pipeline], report.stored_ago_ms / 1_000)
            failing.add_metric([pipeline], bool(report.failure))
            overdue.add_metric([pipeline], is_overdue(report))
        yield from (age, failing, overdue)

    def _call_metrics(self) -> Iterator[Metric]:
        calls = CounterMetricFamily(
            "conveyor_grpc_calls",
            "Completed gRPC calls, by method and result code",
            labels=["method", "code"],
        )
        for (method, code), count in sorted(self._calls.calls.items()):
            calls.add_metric([method, code], count)
        yield calls
        seconds = CounterMetricFamily(
            "conveyor_grpc_call_seconds", "Total time spent in unary gRPC calls", labels=["method"]
        )
        for method, spent in sorted(self._calls.seconds.items()):
            seconds.add_metric([method], spent)
        yield seconds


def has_leader(plane: ControlPlane) -> bool:
    """Return whether this router is a leader that has caught up, or knows the leader."""
    node = plane.node
    return plane.leading if node.is_leader else node.leader_id is not None


def no_leader(plane: ControlPlane) -> str:
    """Describe why a router is not ready, and which members it is waiting for."""
    said = ["no leader is known", *plane.node.status().waiting_for]
    if "KUBERNETES_SERVICE_HOST" in os.environ:
        said.append("a StatefulSet must start all routers at once (podManagementPolicy: Parallel)")
    return "; ".join(said)


async def serve_status_pages(
    listen_address: str, plane: ControlPlane, calls: CallStatistics
) -> tuple[StatusPages, str]:
    """Start the metrics and probe server, and return it with its address.

    Raises:
        ListenError: The port is in use, or the address is not local.
    """
    registry = CollectorRegistry()
    registry.register(RouterCollector(plane, calls))
    ProcessCollector(registry=registry)
    pages = StatusPages(
        lambda: generate_latest(registry),
        CONTENT_TYPE_LATEST,
        lambda: "" if has_leader(plane) else no_leader(plane),
    )
    host, _, port = listen_address.rpartition(":")
    try:
        return pages, f"{host}:{await pages.start(host.strip('[]'), int(port))}"
    except OSError as error:
        raise ListenError(
            f"cannot serve metrics on {listen_address}: {error.strerror or error};"
            " choose another metrics.listen_addr"
        ) from error
