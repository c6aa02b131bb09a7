"""Builds heartbeats, which carry counters, load and dead-letter counts.

Heartbeats are not written to the routers' Raft log. Counters are cumulative since this boot, so a
lost heartbeat loses no information.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from conveyor_grpc.convert.call_tallies import tally_message
from conveyor_grpc.convert.latency import packed_latency
from conveyor_grpc.convert.policy_reports import policy_messages
from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_sidecar.cluster_client.registration import SidecarIdentity
from conveyor_sidecar.core.account.statistics import EngineStatistics, StageCounters, StageWatermark
from conveyor_sidecar.data_plane.lane_codec import WATERMARK_STATUS

_STAGES_MAX = 1_024
_EDGES_MAX = 1_024
_ERROR_MAX = 512
"""Long enough for the remedy at the end of a connector's message."""
_SET_ASIDE_MAX = 16


def heartbeat_request(
    identity: SidecarIdentity,
    *,
    revision_applied: int,
    statistics: EngineStatistics | None,
    records_max: int,
    dead_letters: Iterable[wire.DeadLetterCount],
    last_errors: Mapping[tuple[str, str], str],
    table_age_s: float = 0.0,
) -> wire.SidecarHeartbeatRequest:
    """Build a heartbeat from the current state.

    Args:
        identity: The sidecar's identity.
        revision_applied: The revision of the current routing table.
        statistics: The engine's statistics, or None before the engine exists.
        records_max: The engine's record limit, against which load is measured.
        dead_letters: The dead letters on this sidecar, by pipeline.
        last_errors: The reason for the latest failure, by (pipeline, stage).
        table_age_s: The time since a router last confirmed the routing table.
    """
    request = wire.SidecarHeartbeatRequest(
        sidecar_id=identity.sidecar_id,
        boot_id=identity.boot_id,
        revision_applied=revision_applied,
        table_age_ms=round(table_age_s * 1000),
        dead_letters=dead_letters,
    )
    if statistics is not None:
        request.load = min(1.0, statistics.records / max(1, records_max))
        for (pipeline, stage), counters in list(statistics.stages.items())[:_STAGES_MAX]:
            reported = _stage(pipeline, stage, counters)
            reported.last_error = last_errors.get((pipeline, stage), "")[:_ERROR_MAX]
            held = statistics.open.get((pipeline, stage))
            if held is not None:
                reported.unread = held.unread
                reported.policies.extend(policy_messages(held.policies))
                reported.last_error = held.problem[:_ERROR_MAX] or reported.last_error
                reported.open_records, reported.open_bytes = held.records, held.bytes
                reported.uncommitted = held.uncommitted
                reported.released.extend(held.released)
                reported.put_off, reported.letters_refused = held.put_off, held.refused
                reported.calls_open, reported.deserted = held.calls, held.deserted
                if held.since_ms is not None:
                    reported.oldest_open_ms = max(0, statistics.now_ms - held.since_ms)
                if held.call_since_ms is not None:
                    reported.oldest_call_ms = max(0, statistics.now_ms - held.call_since_ms)
                if held.stalled_since_ms is not None:
                    reported.stalled_ms = max(0, statistics.now_ms - held.stalled_since_ms)
                if held.source_backlog is not None:
                    reported.backlog = held.source_backlog
                if held.cut_since_ms is not None:
                    reported.cut_wait_ms = max(0, statistics.now_ms - held.cut_since_ms)
            watermark = statistics.watermarks.get((pipeline, stage))
            if watermark is not None:
                reported.watermark.CopyFrom(_watermark(watermark))
            request.stages.append(reported)
        request.edges.extend(_edges(statistics))
        request.edges.extend(_within_stages(statistics))
    return request


def _within_stages(statistics: EngineStatistics) -> list[wire.EdgeAccount]:
    """Check that each record a stage received is either settled or still held."""
    found: list[wire.EdgeAccount] = []
    for (pipeline, stage), counters in list(statistics.stages.items())[:_STAGES_MAX]:
        if not counters.received:
            continue
        held = statistics.open.get((pipeline, stage))
        lost = counters.received - counters.settled - (held.in_hand if held else 0)
        account = wire.EdgeAccount(
            pipeline=pipeline, edge=stage, sent=counters.received, confirmed=counters.settled
        )
        if lost:
            account.disagreements = 1
            account.missing, account.surplus = max(0, lost), max(0, -lost)
            account.problem = (
                f"{counters.received} records were received, but {counters.received - lost} are "
                "accounted for"
            )
        found.append(account)
    return found


def _edges(statistics: EngineStatistics) -> list[wire.EdgeAccount]:
    """Return the ledger and the lane states of each edge."""
    found: dict[tuple[str, str], wire.EdgeAccount] = {}
    for (pipeline, edge), account in list(statistics.edges.items())[:_EDGES_MAX]:
        found[pipeline, edge] = wire.EdgeAccount(
            pipeline=pipeline,
            edge=edge.replace(">", "->"),  # The spelling used in manifests.
            sent=account.sent,
            confirmed=account.confirmed,
            returned=account.returned,
            given_up=account.given_up,
            unproven=account.unproven,
            missing=account.missing,
            surplus=account.surplus,
            disagreements=account.disagreements,
            problem=account.problem[:256],
            outstanding=0,
            spill_refused=statistics.spills_refused.get((pipeline, edge), "")[:256],
        )
        if account.since_ms is not None:
            found[pipeline, edge].unconfirmed_ms = max(1, statistics.now_ms - account.since_ms)
    for (pipeline, edge), backlog in statistics.backlogs.items():
        if backlog.since_ms is None or ((pipeline, edge) not in found and len(found) >= _EDGES_MAX):
            continue
        # An edge whose consumer has never had an instance has a backlog and no account.
        empty = wire.EdgeAccount(pipeline=pipeline, edge=edge.replace(">", "->"))
        waiting = found.setdefault((pipeline, edge), empty)
        waiting.outstanding = backlog.records
        waiting.oldest_outstanding_ms = max(0, statistics.now_ms - backlog.since_ms)
    for lane in statistics.lanes:
        reported = found.get((lane.pipeline, lane.edge))
        if reported is not None:
            reported.lanes += 1
            reported.lanes_open += lane.ready
            reported.lanes_starved += lane.starved
            if lane.set_aside and len(reported.set_aside) < _SET_ASIDE_MAX:
                who = f"instance {lane.consumer} on sidecar {lane.peer}"
                reported.set_aside.append(f"{who}: {lane.set_aside}"[:256])
    return list(found.values())


def _watermark(found: StageWatermark) -> wire.StageWatermark:
    reported = wire.StageWatermark(
        status=WATERMARK_STATUS[found.watermark.flow],
        holder=found.holder,
        quiet_ms=found.quiet_ms,
    )
    if found.watermark.time_us is not None:
        reported.event_time.FromMicroseconds(found.watermark.time_us)
    return reported


def _stage(pipeline: str, stage: str, counters: StageCounters) -> wire.StageCounters:
    return wire.StageCounters(
        pipeline=pipeline,
        stage=stage,
        records_in=counters.read + counters.received - counters.ticks,
        records_out=counters.written + counters.emitted,
        filtered=counters.filtered + counters.unrouted,
        consumed=counters.consumed,
        dead_lettered=counters.dead,
        dropped=counters.dropped,
        retried=counters.retried,
        duplicates=counters.duplicates,
        credit_wait_ms=counters.credit_wait_ms,
        busy_ms=int(counters.busy_ms),
        settled=counters.settled,
        calls_failed=counters.calls_failed,
        trial=None if counters.trial is None else tally_message(counters.trial),
        latency=packed_latency(counters.latency.records),
    )
