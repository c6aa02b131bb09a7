"""Builds the dashboard's items from the same data as `conveyor status` and `conveyor why`.

Items are small and have stable names, because only changed items are sent to browsers.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

import orjson

from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_operations.overview.cluster import ClusterView, Member, dashboard_url
from conveyor_operations.overview.data import cluster_data, service_data, sidecar_data, status_data
from conveyor_operations.overview.figures import Data, health_word, iso_of, seconds_of
from conveyor_operations.overview.silence import unknown_stages
from conveyor_operations.overview.why import Explanation, explain, stuck_findings
from conveyor_router.dashboard.flow_figures import Figures
from conveyor_router.dashboard.shared_poller import Items

SILENT_S = 12.0
"""Only heartbeats older than this are shown. Otherwise every row would change on each poll."""
CLOCK_STEP_S = 0.5


def encoded(items: Mapping[str, Data]) -> Items:
    """Serialize each item to JSON."""
    return {name: orjson.dumps(one) for name, one in items.items()}


def cluster_item(view: ClusterView, *, everything: bool) -> Data:
    """Return the cluster item. It has cross-namespace data only if `everything` is set."""
    data = cluster_data(view)
    for shown, member in zip(data["members"], view.members, strict=True):
        shown.update(_more_of(member))
    if not everything:
        data["held_expiries"] = []
    hindrance = view.hindrance
    return {**data, "hindrance": hindrance, "remedy": view.remedy if hindrance else ""}


def _more_of(member: Member) -> Data:
    """Return the details of a router that `conveyor status` omits."""
    answer = member.answer
    if answer is None:
        return {}
    return {
        "disk_free_bytes": answer.disk_free_bytes,
        "disk_bytes": answer.disk_bytes,
        "flush_ms": answer.flush_ms,
        "clock_ahead_s": _whole_steps(member.clock_ahead_s),
        "certificate_expires": iso_of(answer.certificate_expires),
        "dashboard": answer.dashboard_address,
        "dashboard_url": dashboard_url(answer),
    }


def _whole_steps(ahead_s: float | None) -> float | None:
    """Round a clock offset to steps that are large enough to hide network latency."""
    return None if ahead_s is None else round(ahead_s / CLOCK_STEP_S) * CLOCK_STEP_S


def changes_item(events: Sequence[wire.Event]) -> Data:
    """Return the item for the recent changes."""
    return {
        "changes": [
            {
                "at": iso_of(event.at),
                "kind": event.kind,
                "name": event.name,
                "what": wire.EventType.Name(event.type).removeprefix("EVENT_TYPE_").lower(),
                "reason": event.reason,
            }
            for event in events
        ]
    }


def pipeline_row(status: wire.PipelineStatusResponse) -> Data:
    """Return a pipeline's row in the list."""
    found = explain(status)
    sources = [stage for stage in status.stages if stage.kind == "Source"]
    unknown = unknown_stages(status)
    is_known = unknown.isdisjoint(one.stage for one in sources)
    rates = [one.records_per_second for one in sources if one.HasField("records_per_second")]
    # Sources retain a record until it is acknowledged.
    in_flight = sum(one.total.open_records for one in sources)
    return {
        "name": status.pipeline,
        "state": state_of(status, found),
        "since": iso_of(status.summary.changed_at),
        "rate": sum(rates) if rates and is_known else None,
        "open": in_flight if is_known else None,
        "dead": status.dead_letters_kept,
        "dead_known": not status.silent_sidecars,
        "says": found.sentence if found.culprit else status.summary.reason,
    }


def state_of(status: wire.PipelineStatusResponse, found: Explanation) -> str:
    """Return the pipeline's phase or, for a running pipeline with a problem, its severity.

    `Stuck` means that no records flow or that some never will. `Degraded` means that the pipeline
    is slowed down or does not deliver all records. `Unknown` means that a sidecar is not reporting.
    """
    if status.summary.phase != "Running" or not found.culprit:
        return status.summary.phase
    return "Unknown" if found.unknown else "Stuck" if found.blocks else "Degraded"


def explanation_item(found: Explanation) -> Data:
    """Return the item for the diagnosis that `conveyor why` prints."""
    return {
        "sentence": found.sentence,
        "evidence": found.evidence,
        "culprit": found.culprit,
        "others": [
            {
                "place": one.place,
                "sentence": one.sentence,
                "evidence": one.evidence,
                "blocks": one.blocks,
            }
            for one in found.others
        ],
    }


def pipeline_items(
    status: wire.PipelineStatusResponse, found: Explanation, figures: Figures
) -> Iterator[tuple[str, Data]]:
    """Yield the pipeline's item, and a separate item for the instances of each stage."""
    inputs = Counter(edge.edge.partition("->")[2] for edge in status.edges)
    into = {
        stage.stage: stage.records_per_second
        for stage in status.stages
        if stage.HasField("records_per_second") and inputs[stage.stage] == 1
    }
    data = status_data(status)
    waiting, unknown = waiting_on(status), unknown_stages(status)
    for shown, edge in zip(data["edges"], status.edges, strict=True):
        producer, _, consumer = edge.edge.partition("->")
        is_known = shown["known"] = producer not in unknown
        rate = into.get(consumer, figures.rates.get(edge.edge))
        shown["records_per_second"] = rate if is_known else None
        shown["waiting"] = waiting[edge.edge] if is_known else None
        shown["oldest_ms"] = max(edge.oldest_outstanding_ms, edge.unconfirmed_ms) if is_known else 0
        shown["to_the_end_s"] = _steadily(figures.to_the_end_s.get(consumer))
        shown["trouble"] = edge.spill_refused or edge.problem or None
    stuck = {finding.place for finding in stuck_findings(status)}
    for shown, stage in zip(data["stages"], status.stages, strict=True):
        shown["known"] = stage.stage not in unknown
        shown["stuck"] = stage.stage in stuck
        shown["put_off"] = stage.total.put_off
        shown["to_the_end_s"] = _steadily(figures.to_the_end_s.get(stage.stage))
    silent = {one.sidecar_id for one in status.silent_sidecars}
    yield "pipeline", {**data, "state": state_of(status, found)}
    for stage in status.stages:
        yield (
            f"instances {stage.stage}",
            {"instances": [_instance(one, silent) for one in stage.instances]},
        )


def _steadily(seconds: float | None) -> float | None:
    """Round to two significant digits, so that noise does not change the item."""
    return None if seconds is None else float(f"{seconds:.2g}")


def waiting_on(status: wire.PipelineStatusResponse) -> Mapping[str, int | None]:
    """Return by edge how many records are not acknowledged yet; None if that is unknown.

    Sidecars before 0.3.0 do not report it. It then follows from the producer's open records, unless
    several edges leave that stage.
    """
    opened = {stage.stage: stage.total.open_records for stage in status.stages}
    ways_out = Counter(edge.edge.partition("->")[0] for edge in status.edges)
    found: dict[str, int | None] = {}
    for edge in status.edges:
        producer = edge.edge.partition("->")[0]
        if edge.HasField("outstanding"):
            found[edge.edge] = edge.outstanding
        else:
            held = opened.get(producer, 0)
            found[edge.edge] = held if ways_out[producer] == 1 or not held else None
    return found


def _instance(held: wire.InstanceStatus, silent: Collection[str]) -> Data:
    instance, counters = held.instance, held.counters
    is_current = instance.sidecar_id not in silent
    is_counted = is_current or held.HasField("counters")
    return {
        "index": instance.index,
        "sidecar": instance.sidecar_id,
        "service": instance.service_id,
        "endpoint": instance.service_endpoint,
        "health": health_word(instance.health) if is_current else "Unknown",
        "partitions": held.partitions,
        "records_in": counters.records_in if is_counted else None,
        "records_out": counters.records_out if is_counted else None,
        "open": counters.open_records if is_current else None,
        "dead_lettered": counters.dead_lettered if is_counted else None,
        "last_error": counters.last_error,
    }


def sidecar_items(
    sidecars: Sequence[wire.Resource], services: Sequence[wire.Resource], now: float
) -> Iterator[tuple[str, Data]]:
    """Yield the items for sidecars and services."""
    for resource in sidecars:
        heard = seconds_of(resource.sidecar.last_heartbeat)
        yield f"sidecar {resource.name}", _steady(sidecar_data(resource), heard, now)
    for resource in services:
        heard = seconds_of(resource.service.last_heartbeat)
        yield f"service {resource.name}", _steady(service_data(resource), heard, now)


_VOLATILE = ("last_heartbeat", "table_confirmed_at", "partitions", "boot_id")


def _steady(data: dict[str, Any], heard: float | None, now: float) -> Data:
    """Remove the fields that are large or change with every heartbeat."""
    kept = {key: value for key, value in data.items() if key not in _VOLATILE}
    silent = heard is not None and now - heard > SILENT_S
    return {**kept, "silent_since": data["last_heartbeat"] if silent else None}
