"""The `SidecarService`: registrations and heartbeats. Tables are in `table_watch`.

Registrations are batched into the log (`registrations`). Heartbeats stay in the leader's memory,
and only changes in a service's health are proposed. Followers relay both to the leader (`relay`).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Any, TypeVar

from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.convert.failures import to_control_error
from conveyor_grpc.convert.services import duration, health_of, timestamp
from conveyor_grpc.convert.sidecars import quarantine_command
from conveyor_grpc.errors import ControlError, InternalError, detail_of, from_detail
from conveyor_grpc.interceptors import Context
from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_grpc.wire.sidecar_pb2_grpc import SidecarServiceStub
from conveyor_grpc.wire.table_pb2 import BufferLimits
from conveyor_raft.router import RouterCommand, RouterState, SidecarRecord
from conveyor_raft.router.commands import SingleCommand
from conveyor_registry import model, parsed_pipeline
from conveyor_router.control_plane import ControlPlane
from conveyor_router.identity.removed_routers import revocations
from conveyor_router.identity.visibility import require_sidecar
from conveyor_router.sidecars.registrations import Registrations, is_incomplete
from conveyor_router.sidecars.relay import Relay
from conveyor_router.sidecars.table_watch import TableWatchServicer

_log = logging.getLogger(__name__)

PLACES_MAX = 1_024
RELAYED_MAX_S = 2.0
"""How long a relayed batch is processed before the finished requests are returned."""

Request = TypeVar("Request")


class SidecarServicer(TableWatchServicer):
    """Serves `SidecarService`. The leader handles changes, and every router serves tables."""

    def __init__(self, plane: ControlPlane) -> None:
        super().__init__(plane)
        self._registrations = Registrations(plane)
        self._registration_relay: Relay[
            wire.RegisterSidecarRequest, wire.RegisterSidecarResponse
        ] = Relay(
            plane, _to_leader(lambda one: one.RelayRegistrations, wire.RelayRegistrationsRequest)
        )
        self._heartbeat_relay: Relay[
            wire.SidecarHeartbeatRequest, wire.SidecarHeartbeatResponse
        ] = Relay(plane, _to_leader(lambda one: one.RelayHeartbeats, wire.RelayHeartbeatsRequest))

    async def DescribeLinks(  # noqa: N802
        self, request: wire.DescribeLinksRequest, context: Context
    ) -> wire.DescribeLinksResponse:
        """Report whether sidecars may listen on the network in plaintext."""
        is_open = self._plane.options.open_links
        security = wire.LINK_SECURITY_OPEN if is_open else wire.LINK_SECURITY_UNSPECIFIED
        return wire.DescribeLinksResponse(security=security)

    async def RegisterSidecar(  # noqa: N802
        self, request: wire.RegisterSidecarRequest, context: Context
    ) -> wire.RegisterSidecarResponse:
        """Replace the sidecar's registration."""
        await require_sidecar(self._plane, request.sidecar_id)
        if not self._plane.leading:
            answer = await self._registration_relay.ask(request, context)
            if answer is not None:
                return answer
        return await self._register(request)

    async def Heartbeat(  # noqa: N802
        self, request: wire.SidecarHeartbeatRequest, context: Context
    ) -> wire.SidecarHeartbeatResponse:
        """Renew the sidecar's lease, and return any commands for it."""
        await require_sidecar(self._plane, request.sidecar_id)
        if not self._plane.leading:
            answer = await self._heartbeat_relay.ask(request, context)
            if answer is not None:
                return answer
        return await self._hear(request)

    async def RelayRegistrations(  # noqa: N802
        self, request: wire.RelayRegistrationsRequest, context: Context
    ) -> wire.RelayRegistrationsResponse:
        """Handle registrations that a follower relays."""
        self._plane.require_leading()
        made = wire.RelayRegistrationsResponse.Answer
        answers = await _answers(self._register, request.requests)
        state, now_ms = await self._plane.node.state(), self._plane.now_ms()
        for one in request.requests:  # Early ones waited for the batch; renew their leases.
            record = state.sidecars.get(one.sidecar_id)
            if record is not None and record.boot_id == one.boot_id:
                self._plane.liveness.beat_sidecar(one.sidecar_id, now_ms)
        return wire.RelayRegistrationsResponse(answers=[made(**one) for one in answers])

    async def RelayHeartbeats(  # noqa: N802
        self, request: wire.RelayHeartbeatsRequest, context: Context
    ) -> wire.RelayHeartbeatsResponse:
        """Handle heartbeats that a follower relays."""
        self._plane.require_leading()
        made = wire.RelayHeartbeatsResponse.Answer
        answers = await _answers(self._hear, request.requests)
        return wire.RelayHeartbeatsResponse(answers=[made(**one) for one in answers])

    async def _register(self, request: wire.RegisterSidecarRequest) -> wire.RegisterSidecarResponse:
        plane, options = self._plane, self._plane.options
        outcome = await self._registrations.register(request)
        plane.liveness.beat_sidecar(request.sidecar_id, plane.now_ms())
        state = await plane.node.state()
        endpoints = {service.service_id: service.endpoint for service in request.services}
        return wire.RegisterSidecarResponse(
            revision=state.table_revision,
            lease=duration(options.sidecar_lease_ms),
            heartbeat_interval=duration(options.sidecar_heartbeat_ms),
            cluster_id=plane.node.cluster_id,
            buffer=BufferLimits(
                total_records_max=options.buffer_total_records_max,
                stage_records_max=options.buffer_stage_records_max,
                backpressure_threshold=options.buffer_backpressure_threshold,
            ),
            conflicts=[
                wire.ServiceConflict(
                    service_id=refusal.item,
                    endpoint=endpoints[refusal.item],
                    held_by_sidecar_id=refusal.holder,
                    reason="" if refusal.holder else refusal.message,
                )
                for refusal in outcome.refused
            ],
            member_addresses=plane.member_addresses(),
            incomplete=is_incomplete(request, state),
        )

    async def _hear(self, request: wire.SidecarHeartbeatRequest) -> wire.SidecarHeartbeatResponse:
        plane = self._plane
        state = await plane.leader_state()
        response = wire.SidecarHeartbeatResponse(
            revision=state.table_revision,
            lease=duration(plane.options.sidecar_lease_ms),
            member_addresses=plane.member_addresses(),
            cluster_id=plane.node.cluster_id,
        )
        record = state.sidecars.get(request.sidecar_id)
        stranger = _re_register_reason(record, request)
        if record is None or stranger:
            command = wire.SidecarCommand(
                re_register=wire.SidecarCommand.ReRegister(reason=stranger)
            )
            response.commands.append(command)
            return response
        now_ms = plane.now_ms()
        plane.liveness.beat_sidecar(record.sidecar_id, now_ms)
        report = plane.counters.take(request, now_ms, plane.wall_ms())
        plane.recorder.take(request, state, plane.wall_ms())
        if question := report.vitals.take(request, now_ms):
            response.vitals_question = question
        for imbalance in plane.audit.take(request, plane.wall_ms(), record.registered_ms):
            _log.warning("record counts do not balance: %s", imbalance)
        response.commands.extend(_commands(record, request, state))
        response.gone.extend(_gone(request, state))
        response.revoked.extend(_revoked(record, revocations(state, plane.node)))
        changes = _health_changes(request, state)
        if changes:
            await plane.propose(RouterCommand.Batch(commands=tuple(changes)))
        return response

    async def DrainSidecar(  # noqa: N802
        self, request: wire.DrainSidecarRequest, context: Context
    ) -> wire.DrainSidecarResponse:
        """Start or cancel the drain of a sidecar."""
        self._plane.require_leading()
        await require_sidecar(self._plane, request.sidecar_id)
        await self._plane.propose(
            RouterCommand.DrainSidecar(
                sidecar_id=request.sidecar_id, draining=not request.cancel, reason=request.reason
            )
        )
        state = await self._plane.node.state()
        return wire.DrainSidecarResponse(revision=state.table_revision)

    async def DeregisterSidecar(  # noqa: N802
        self, request: wire.DeregisterSidecarRequest, context: Context
    ) -> wire.DeregisterSidecarResponse:
        """Remove the sidecar and its services."""
        self._plane.require_leading()
        await require_sidecar(self._plane, request.sidecar_id)
        await self._registrations.withdraw(request.sidecar_id, request.boot_id)
        state = await self._plane.leader_state()
        record = state.sidecars.get(request.sidecar_id)
        if record is not None and record.boot_id == request.boot_id:
            self._plane.audit.leave(request.sidecar_id, self._plane.wall_ms())
            self._plane.counters.leave(request.sidecar_id)
            self._plane.recorder.leave(request.sidecar_id, request.boot_id)
        await self._plane.propose(
            RouterCommand.DeregisterSidecar(sidecar_id=request.sidecar_id, boot_id=request.boot_id)
        )
        return wire.DeregisterSidecarResponse(existed=record is not None)

    async def QuarantineRecords(  # noqa: N802
        self, request: wire.QuarantineRecordsRequest, context: Context
    ) -> wire.QuarantineRecordsResponse:
        """Quarantine records that crash a service."""
        await self._plane.propose(quarantine_command(request))
        state = await self._plane.node.state()
        return wire.QuarantineRecordsResponse(revision=state.table_revision)

    async def ReleaseRecords(  # noqa: N802
        self, request: wire.ReleaseRecordsRequest, context: Context
    ) -> wire.ReleaseRecordsResponse:
        """Release records from quarantine."""
        await self._plane.propose(
            RouterCommand.ReleaseRecords(
                pipeline_id=request.pipeline,
                fingerprints=tuple(one.hex() for one in request.fingerprints),
                reason=request.reason,
            )
        )
        state = await self._plane.node.state()
        return wire.ReleaseRecordsResponse(revision=state.table_revision)


async def _answers(
    answer: Callable[[Request], Awaitable[Any]], requests: Iterable[Request]
) -> list[dict[str, Any]]:
    """Handle requests concurrently, started in order, and return the fields of each answer.

    A request that exceeds `RELAYED_MAX_S` gets an empty answer, and the follower resends it.
    """
    tasks = [asyncio.ensure_future(answer(one)) for one in requests]
    if not tasks:
        return []
    try:
        await asyncio.wait(tasks, timeout=RELAYED_MAX_S)
    finally:
        late = {task for task in tasks if task.cancel()}
    return [{} if task in late else _fields(task) for task in tasks]


def _fields(answered: asyncio.Future[Any]) -> dict[str, Any]:
    error = answered.exception()
    if error is None:
        return {"response": answered.result()}
    return {"error": detail_of(_expected(error))}


def _expected(error: BaseException) -> ControlError:
    """Return the error for the caller, and log it if it is unexpected."""
    known = to_control_error(error)
    if known is None:
        _log.error("a relayed request failed unexpectedly", exc_info=error)
        known = InternalError(f"{type(error).__name__}; see the leader's log for details")
    return known


def _to_leader(
    method: Callable[[SidecarServiceStub], Any], message: Callable[..., Any]
) -> Callable[[LeaderChannel, str, Sequence[Any], float], Awaitable[list[Any]]]:
    """Return the `send` function for a `Relay`."""

    async def send(
        channel: LeaderChannel, leader: str, requests: Sequence[Any], timeout_s: float
    ) -> list[Any]:
        response = await channel.call_any(
            lambda one: method(SidecarServiceStub(one)),
            message(requests=requests),
            endpoint=leader,
            timeout_s=timeout_s,
        )
        return [_answer_in(one) for one in response.answers]

    return send


def _answer_in(fields: Any) -> Any:
    if fields.HasField("error"):
        return from_detail(fields.error)
    return fields.response if fields.HasField("response") else None


def _revoked(record: SidecarRecord, revoked: Mapping[str, int]) -> Iterator[wire.RevokedIdentity]:
    """Yield the revocations of the identities that could call a sidecar."""
    for path, before_ms in revoked.items():
        if not path.startswith("/ns/") or path.startswith(f"/ns/{record.namespace}/"):
            yield wire.RevokedIdentity(identity=path, issued_before=timestamp(before_ms))


def _re_register_reason(record: SidecarRecord | None, request: wire.SidecarHeartbeatRequest) -> str:
    """Return why the sidecar must register again, or "" if it need not."""
    if record is None:
        return "this sidecar is not registered: its lease has expired, or it never registered"
    if record.boot_id != request.boot_id:
        return f"another boot of this sidecar is registered: {record.boot_id}"
    return ""


def _commands(
    record: SidecarRecord, request: wire.SidecarHeartbeatRequest, state: RouterState
) -> list[wire.SidecarCommand]:
    commands = []
    if record.draining:
        drain = wire.SidecarCommand.Drain(reason=record.health_reason)
        commands.append(wire.SidecarCommand(drain=drain))
    if request.revision_applied > state.table_revision:
        reason = (
            f"the sidecar's table has revision {request.revision_applied}, but the routers are at "
            f"{state.table_revision}: the table comes from a different cluster history"
        )
        commands.append(wire.SidecarCommand(resync=wire.SidecarCommand.Resync(reason=reason)))
    return commands


def _gone(request: wire.SidecarHeartbeatRequest, state: RouterState) -> Iterator[wire.FormerPlace]:
    """Yield the stages and edges that a sidecar still reports but that no longer exist."""
    present: dict[str, Collection[str] | None] = {}
    counted = [(one.pipeline, one.stage) for one in request.stages]
    counted += [(one.pipeline, one.edge) for one in request.edges]
    for pipeline_id, place in dict.fromkeys(counted):
        if pipeline_id not in present:
            record = state.pipelines.get(pipeline_id)
            present[pipeline_id] = () if record is None else places_of(record.manifest)
        places = present[pipeline_id]
        if places is not None and place not in places:
            yield wire.FormerPlace(pipeline=pipeline_id, place=place)


@lru_cache(maxsize=PLACES_MAX)
def places_of(manifest: bytes) -> frozenset[str] | None:
    """Return a pipeline's stages and edges, or None if this release cannot parse it."""
    try:
        pipeline = parsed_pipeline(manifest)
    except model.DocumentRefused:
        return None
    return frozenset([*(s.id for s in pipeline.stages), *(e.id for e in pipeline.edges)])


def _health_changes(
    request: wire.SidecarHeartbeatRequest, state: RouterState
) -> list[SingleCommand]:
    """Return the commands for the reported health changes of a sidecar's own services."""
    changes: list[SingleCommand] = []
    for report in request.services:
        service = state.services.get(report.service_id)
        if service is None or service.sidecar_id != request.sidecar_id:
            continue
        health = health_of(report.health)
        if (service.health, service.health_reason) != (health, report.reason):
            changes.append(
                RouterCommand.UpdateServiceHealth(
                    service_id=report.service_id, health=health, reason=report.reason[:1024]
                )
            )
    return changes
