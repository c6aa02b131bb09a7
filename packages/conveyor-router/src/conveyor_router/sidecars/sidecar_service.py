"""`SidecarService`: registration and heartbeats; `table_watch` has its tables.

Registrations go through the log, those that come together in one entry (`registrations`);
heartbeats stay in the leader's memory, and only a change of a service's health that one reports is
proposed. A router that does not lead passes both on (`relay`).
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
from conveyor_router.identity.reach import require_sidecar
from conveyor_router.identity.removed_routers import revocations
from conveyor_router.sidecars.registrations import Registrations, is_incomplete
from conveyor_router.sidecars.relay import Relay
from conveyor_router.sidecars.table_watch import TableWatchServicer

_log = logging.getLogger(__name__)

PLACES_MAX = 1_024
RELAYED_MAX_S = 2.0
"""For so long relayed requests are worked on before those that have ended are answered."""

Request = TypeVar("Request")


class SidecarServicer(TableWatchServicer):
    """The leader registers and listens; every router serves tables."""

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
        """Say whether sidecars may listen to the network."""
        is_open = self._plane.options.open_links
        security = wire.LINK_SECURITY_OPEN if is_open else wire.LINK_SECURITY_UNSPECIFIED
        return wire.DescribeLinksResponse(security=security)

    async def RegisterSidecar(  # noqa: N802
        self, request: wire.RegisterSidecarRequest, context: Context
    ) -> wire.RegisterSidecarResponse:
        """Replace all that is known of the sidecar."""
        await require_sidecar(self._plane, request.sidecar_id)
        if not self._plane.leading:
            answer = await self._registration_relay.ask(request, context)
            if answer is not None:
                return answer
        return await self._register(request)

    async def Heartbeat(  # noqa: N802
        self, request: wire.SidecarHeartbeatRequest, context: Context
    ) -> wire.SidecarHeartbeatResponse:
        """Note that the sidecar lives; answer with what it should do."""
        await require_sidecar(self._plane, request.sidecar_id)
        if not self._plane.leading:
            answer = await self._heartbeat_relay.ask(request, context)
            if answer is not None:
                return answer
        return await self._hear(request)

    async def RelayRegistrations(  # noqa: N802
        self, request: wire.RelayRegistrationsRequest, context: Context
    ) -> wire.RelayRegistrationsResponse:
        """Answer registrations that came to another router."""
        self._plane.require_leading()
        made = wire.RelayRegistrationsResponse.Answer
        answers = await _answers(self._register, request.requests)
        state, now_ms = await self._plane.node.state(), self._plane.now_ms()
        for one in request.requests:  # the first have waited for the last, and live
            record = state.sidecars.get(one.sidecar_id)
            if record is not None and record.boot_id == one.boot_id:
                self._plane.liveness.beat_sidecar(one.sidecar_id, now_ms)
        return wire.RelayRegistrationsResponse(answers=[made(**one) for one in answers])

    async def RelayHeartbeats(  # noqa: N802
        self, request: wire.RelayHeartbeatsRequest, context: Context
    ) -> wire.RelayHeartbeatsResponse:
        """Answer heartbeats that came to another router."""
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
        stranger = _stranger(record, request)
        if record is None or stranger:
            command = wire.SidecarCommand(
                re_register=wire.SidecarCommand.ReRegister(reason=stranger)
            )
            response.commands.append(command)
            return response
        now_ms = plane.now_ms()
        plane.liveness.beat_sidecar(record.sidecar_id, now_ms)
        report = plane.counters.take(request, now_ms, plane.wall_ms())
        if question := report.vitals.take(request, now_ms):
            response.vitals_question = question
        for imbalance in plane.audit.take(request, plane.wall_ms(), record.registered_ms):
            _log.warning("the ledger does not balance: %s", imbalance)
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
        """Take the sidecar's assignments away, or let it have some again."""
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
        """Remove the sidecar with its services."""
        self._plane.require_leading()
        await require_sidecar(self._plane, request.sidecar_id)
        await self._registrations.withdraw(request.sidecar_id, request.boot_id)
        state = await self._plane.leader_state()
        record = state.sidecars.get(request.sidecar_id)
        if record is not None and record.boot_id == request.boot_id:
            self._plane.audit.leave(request.sidecar_id, self._plane.wall_ms())
            self._plane.counters.leave(request.sidecar_id)
        await self._plane.propose(
            RouterCommand.DeregisterSidecar(sidecar_id=request.sidecar_id, boot_id=request.boot_id)
        )
        return wire.DeregisterSidecarResponse(existed=record is not None)

    async def QuarantineRecords(  # noqa: N802
        self, request: wire.QuarantineRecordsRequest, context: Context
    ) -> wire.QuarantineRecordsResponse:
        """Let every sidecar know records that kill a service."""
        await self._plane.propose(quarantine_command(request))
        state = await self._plane.node.state()
        return wire.QuarantineRecordsResponse(revision=state.table_revision)

    async def ReleaseRecords(  # noqa: N802
        self, request: wire.ReleaseRecordsRequest, context: Context
    ) -> wire.ReleaseRecordsResponse:
        """Let such records reach their services again."""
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
    """Answer requests side by side, begun in their order; return the fields of each answer.

    Those that take longer than the others may wait have none, and are asked again.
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
    """Return what the caller hears of an error; log what nobody expected."""
    known = to_control_error(error)
    if known is None:
        _log.error("a relayed request failed unexpectedly", exc_info=error)
        known = InternalError(f"{type(error).__name__}; the log of the leading router says more")
    return known


def _to_leader(
    method: Callable[[SidecarServiceStub], Any], message: Callable[..., Any]
) -> Callable[[LeaderChannel, str, Sequence[Any], float], Awaitable[list[Any]]]:
    """Return what sends requests in one message, and reads the answers (see `Relay`)."""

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
    """Find whom a sidecar must not believe any more, of those who may call it at all."""
    for path, before_ms in revoked.items():
        if not path.startswith("/ns/") or path.startswith(f"/ns/{record.namespace}/"):
            yield wire.RevokedIdentity(identity=path, issued_before=timestamp(before_ms))


def _stranger(record: SidecarRecord | None, request: wire.SidecarHeartbeatRequest) -> str:
    """Return why the sidecar has to register again; empty: it has not."""
    if record is None:
        return "the routers do not know this sidecar (it was silent for too long, or never came)"
    if record.boot_id != request.boot_id:
        return f"another start of this sidecar is registered: {record.boot_id}"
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
            f"the table in force has revision {request.revision_applied}, the routers are at"
            f" {state.table_revision}: it comes from a past that they do not share"
        )
        commands.append(wire.SidecarCommand(resync=wire.SidecarCommand.Resync(reason=reason)))
    return commands


def _gone(request: wire.SidecarHeartbeatRequest, state: RouterState) -> Iterator[wire.FormerPlace]:
    """Yield the stages and edges that a sidecar still counts and no pipeline has any more."""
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
    """Return the stages and edges of a pipeline; None: another release wrote it, in other words."""
    try:
        pipeline = parsed_pipeline(manifest)
    except model.DocumentRefused:
        return None
    return frozenset([*(s.id for s in pipeline.stages), *(e.id for e in pipeline.edges)])


def _health_changes(
    request: wire.SidecarHeartbeatRequest, state: RouterState
) -> list[SingleCommand]:
    """Return what the sidecar reports of its own services and is not recorded yet."""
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
