"""The numbers of a router for Prometheus, and the pages that show them (`status_pages`).

Only processes know Prometheus: the libraries count in plain integers, and a collector reads them
when it is asked. A router is ready when it knows a leader, itself or another.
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
from conveyor_raft.observability.metrics import description_of, is_level
from conveyor_router.control_plane import ControlPlane


class RouterCollector(Collector):
    """Reads a router's numbers at the moment of a scrape."""

    def __init__(self, plane: ControlPlane, calls: CallStatistics) -> None:
        self._plane = plane
        self._calls = calls

    def collect(self) -> Iterator[Metric]:
        """Yield all metrics."""
        plane, status = self._plane, self._plane.node.status()
        gauges: dict[str, tuple[str, float]] = {
            "conveyor_router_has_leader": ("Whether a leader is known", has_leader(plane)),
            "conveyor_router_is_leader": ("Whether this router leads", plane.leading),
            "conveyor_router_disk_hindered": (
                "Whether the disk cannot finish a write, because it is full or does not answer",
                bool(status.disk_obstacle),
            ),
            "conveyor_raft_term": ("Raft term", status.term),
            "conveyor_raft_last_log_index": ("Index of the last log entry", status.last_index),
            "conveyor_raft_commit_index": ("Index up to which is agreed", status.commit_index),
            "conveyor_raft_applied_index": ("Index up to which is applied", status.applied_index),
            "conveyor_raft_snapshot_index": ("Index of the snapshot", status.snapshot_index),
            "conveyor_raft_members": ("Members of the cluster", len(status.members)),
            "conveyor_router_revision": ("State revision", plane.feed.revision.value),
            "conveyor_router_held_expiries": (
                "Sidecar expiries held back by the guard",
                len(plane.liveness.held),
            ),
        }
        if plane.backup_s is not None:
            gauges["conveyor_router_backup_age_seconds"] = (
                "Since when the state that is saved outside of the cluster is not the newest",
                time.monotonic() - plane.backup_s,
            )
        if plane.documents_s is not None:
            gauges["conveyor_router_documents_age_seconds"] = (
                "Since when the documents that are saved outside of the cluster are not the newest",
                time.monotonic() - plane.documents_s,
            )
        for name, (text, value) in gauges.items():
            yield GaugeMetricFamily(name, text, value=float(value))
        for name, number in sorted(plane.node.statistics().items()):
            full, text = f"conveyor_raft_{name}", description_of(name)
            if is_level(name):
                yield GaugeMetricFamily(full, text, value=float(number))
                # Under this name it was served as a counter first.
                yield GaugeMetricFamily(f"{full}_total", f"As {full}", value=float(number))
            else:
                yield CounterMetricFamily(full, text, value=float(number))
        yield CounterMetricFamily(
            "conveyor_router_log_lines_dropped",
            "Lines of the log that nobody read in time",
            value=float(dropped_lines()),
        )
        yield CounterMetricFamily(
            "conveyor_router_refused_saves",
            "Saves outside of the cluster that were refused, because a newer leader saves there",
            value=float(plane.refused_saves),
        )
        yield from self._state_metrics()
        yield from self._call_metrics()

    def _state_metrics(self) -> Iterator[Metric]:
        state = self._plane.feed.state
        counted = {
            ("pipelines", "phase"): Counter(one.phase.value for one in state.pipelines.values()),
            ("sidecars", "health"): Counter(one.health.value for one in state.sidecars.values()),
            ("services", "health"): Counter(one.health.value for one in state.services.values()),
        }
        for (what, label), counts in counted.items():
            text = f"Recorded {what} by {label}"
            gauge = GaugeMetricFamily(f"conveyor_router_{what}", text, labels=[label])
            for value, count in sorted(counts.items()):
                gauge.add_metric([value], count)
            yield gauge

    def _call_metrics(self) -> Iterator[Metric]:
        calls = CounterMetricFamily(
            "conveyor_grpc_calls", "Calls answered, by method and code", labels=["method", "code"]
        )
        for (method, code), count in sorted(self._calls.calls.items()):
            calls.add_metric([method, code], count)
        yield calls
        seconds = CounterMetricFamily(
            "conveyor_grpc_call_seconds", "Time spent in unary calls", labels=["method"]
        )
        for method, spent in sorted(self._calls.seconds.items()):
            seconds.add_metric([method], spent)
        yield seconds


def has_leader(plane: ControlPlane) -> bool:
    """Tell whether this router can serve: it leads and has caught up, or knows who leads."""
    node = plane.node
    return plane.leading if node.is_leader else node.leader_id is not None


def no_leader(plane: ControlPlane) -> str:
    """Say what a router lacks that is not ready, and whom it waits for."""
    said = ["no leader is known", *plane.node.status().waiting_for]
    if "KUBERNETES_SERVICE_HOST" in os.environ:
        said.append("a StatefulSet must start all routers at once (podManagementPolicy: Parallel)")
    return "; ".join(said)


async def serve_status_pages(
    listen_address: str, plane: ControlPlane, calls: CallStatistics
) -> tuple[StatusPages, str]:
    """Start the pages of a router; return them and where they are.

    Raises:
        ListenError: The address is taken, or not ours.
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
