"""Batches concurrent sidecar registrations into shared log entries.

After a deployment or a router outage, all sidecars register at once. The first registration is
proposed immediately. Those that arrive during a proposal, or in the pause after it, go into the
next entry in arrival order, and each still gets its own outcome. Every entry is eventually sent to
all sidecars, so the pause grows with their number to bound that work.

Invariants:

- An identical repeated registration joins the pending one and keeps its place in the queue.
- A queued registration counts as a heartbeat.
- Entries are limited in sidecars, services and bytes, because applying one delays all heartbeats
  and watchers catch up by whole entries.
- A registration that would be rejected is proposed alone, because a batch is rejected as a whole.
- Fields that some routers may be too old to read are omitted, and the sidecar is told to register
  again later.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from conveyor_grpc.convert.services import NO_PARTITIONS
from conveyor_grpc.convert.sidecars import register_command
from conveyor_grpc.errors import BusyError, ConflictError, RefusedError
from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_raft.errors import CommandRejected
from conveyor_raft.router import (
    Outcome,
    RouterCommand,
    RouterState,
    ServiceHealth,
    ServiceOffer,
    levels,
)
from conveyor_raft.router.commands import RegisterSidecar
from conveyor_raft.router.outcome import Refusal, RefusalCode
from conveyor_raft.router.records import ServiceRecord, ServiceType
from conveyor_raft.router.sidecars import check_registration
from conveyor_registry.core.quotas import Quotas
from conveyor_router.control_plane import ControlPlane
from conveyor_sdk.wire.info_pb2 import ServiceDescription

PAUSE_PER_SIDECAR_S, PAUSE_MAX_S = 0.0002, 0.2
SIDECARS_MAX, SERVICES_MAX = 128, 512
BYTES_MAX = 256 * 1024
"""Counts the requests. The log's JSON overhead is bounded by the number of requests."""
WAITING_MAX = 10_000


@dataclass(slots=True)
class _Waiting:
    """A queued registration, shared by all identical requests."""

    command: RegisterSidecar
    bytes: int
    answer: asyncio.Future[Outcome]
    context: contextvars.Context
    """The trace context of the first request."""
    left_out: tuple[Refusal, ...] = ()
    """Services that exceed the namespace's quota."""

    def end(self, outcome: Outcome) -> None:
        """Deliver the outcome to all waiting requests."""
        self.answer.set_result(replace(outcome, refused=outcome.refused + self.left_out))


class Registrations:
    """The registration queue of one router. Use it only from the router's event loop."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane = plane
        self._waiting: dict[bytes, _Waiting] = {}
        self._proposed: dict[bytes, _Waiting] = {}
        self._working: asyncio.Task[None] | None = None

    async def register(self, request: wire.RegisterSidecarRequest) -> Outcome:
        """Register a sidecar. The outcome's `refused` lists the services that were left out.

        Cancelling the call does not withdraw the registration.

        Raises:
            ControlError: As for `ControlPlane.require_leading`, `BusyError` if the queue is full,
                or `ConflictError` if the sidecar has since deregistered.
            RaftError: As for `RaftNode.propose`.
            pydantic.ValidationError: A field is out of bounds.
        """
        self._plane.require_leading()
        words = request.SerializeToString(deterministic=True)
        waiting = self._proposed.get(words) or self._waiting.get(words)
        if waiting is None:
            if len(self._waiting) >= WAITING_MAX:
                raise BusyError(
                    f"{WAITING_MAX} registrations are already queued", retry_after_s=1.0
                )
            command = register_command(request, self._plane.options.sidecar_lease_ms)
            answer: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
            waiting = _Waiting(command, len(words), answer, contextvars.copy_context())
            self._waiting[words] = waiting
            if self._working is None or self._working.done():
                self._working = asyncio.create_task(self._work(), name="registrations")
        await self._hear([waiting])
        return await asyncio.shield(waiting.answer)

    async def withdraw(self, sidecar_id: str, boot_id: str) -> None:
        """Drop this boot's queued registrations, and wait for any that are being proposed."""
        who = sidecar_id, boot_id
        for words, one in list(self._waiting.items()):
            if (one.command.sidecar_id, one.command.boot_id) == who:
                del self._waiting[words]
                _fail([one], ConflictError(f"sidecar {sidecar_id!r} has since deregistered"))
        proposed = [
            one.answer
            for one in self._proposed.values()
            if (one.command.sidecar_id, one.command.boot_id) == who
        ]
        if proposed:
            await asyncio.wait(proposed)

    async def _work(self) -> None:
        """Propose batches until the queue is empty."""
        while self._waiting:
            self._proposed = self._take()
            batch = list(self._proposed.values())
            try:
                await self._hear([*batch, *self._waiting.values()])
                await asyncio.create_task(self._propose(batch), context=batch[0].context)
            except Exception as error:
                _fail(batch, error)
            finally:
                self._proposed = {}
            if self._waiting:
                registered = len((await self._plane.node.state()).sidecars)
                await asyncio.sleep(min(registered * PAUSE_PER_SIDECAR_S, PAUSE_MAX_S))

    def _take(self) -> dict[bytes, _Waiting]:
        """Dequeue as many registrations as fit in one entry, and at least one."""
        taken: dict[bytes, _Waiting] = {}
        services = size = 0
        for words, one in self._waiting.items():
            services += len(one.command.services)
            size += one.bytes
            full = len(taken) == SIDECARS_MAX or services > SERVICES_MAX or size > BYTES_MAX
            if taken and full:
                break
            taken[words] = one
        for words in taken:
            del self._waiting[words]
        return taken

    async def _propose(self, batch: Sequence[_Waiting]) -> None:
        """Check the quotas, and propose the registrations that pass."""
        async with self._plane.quotas() as quotas:
            if quotas:
                state = await self._plane.node.state()
                batch = [one for one in batch if _has_room(quotas, state, one)]
            await self._propose_admitted(batch)

    async def _propose_admitted(self, batch: Sequence[_Waiting]) -> None:
        """Propose admitted registrations, in one entry where possible."""
        state = await self._plane.node.state()
        alone = []
        together = []
        for one in batch:
            try:
                check_registration(state, one.command)
            except CommandRejected:
                alone.append(one)
            else:
                together.append(one)
        if len(together) > 1:
            commands = tuple(one.command for one in together)
            try:
                outcome = await self._plane.propose(RouterCommand.Batch(commands=commands))
            except (CommandRejected, RefusedError):
                alone = list(batch)  # The state changed, or a router is too old for one.
            except Exception as error:
                _fail(together, error)
            else:
                for one, part in zip(together, outcome.parts, strict=True):
                    one.end(replace(part, revision=outcome.revision))
        else:
            alone = list(batch)
        await asyncio.gather(*map(self._propose_alone, alone))

    async def _propose_alone(self, one: _Waiting) -> None:
        try:
            *newer, oldest = _for_each_release(one.command)
            for command in newer:
                with contextlib.suppress(RefusedError):
                    one.end(await self._plane.propose(command))
                    return
            one.end(await self._plane.propose(oldest))
        except Exception as error:
            _fail([one], error)

    async def _hear(self, speaking: Iterable[_Waiting]) -> None:
        """Count queued registrations as heartbeats, unless a newer boot is registered."""
        state, now_ms = await self._plane.node.state(), self._plane.now_ms()
        for one in speaking:
            known = state.sidecars.get(one.command.sidecar_id)
            if known is not None and one.command.boot_id not in known.replaced_boots:
                self._plane.liveness.beat_sidecar(known.sidecar_id, now_ms)


def is_incomplete(request: wire.RegisterSidecarRequest, state: RouterState) -> bool:
    """Return whether a registration was stored without its host or some services' fields."""
    sidecar = state.sidecars.get(request.sidecar_id)
    if request.HasField("connectors") and sidecar is not None and sidecar.host is None:
        return True
    return any(
        record.sidecar_id == request.sidecar_id
        and (
            (said.database, said.prepared_timeout.ToMilliseconds(), said.no_partitions)
            != (record.database, record.prepared_timeout_ms, record.no_partitions)
            or said.accepts_tables != record.accepts_tables
            or _lacks_trait(said, record)
        )
        for one in request.services
        for said in [one.description]
        if (record := state.services.get(one.service_id)) is not None
    )


def _lacks_trait(said: ServiceDescription, record: ServiceRecord) -> bool:
    return any(
        getattr(said, trait) and not getattr(record, trait)
        for trait in levels.CONNECTOR_TRAITS
        if trait != "hears_of_end" or record.service_type is ServiceType.SINK
    )


def _for_each_release(command: RegisterSidecar) -> list[RegisterSidecar]:
    """Return a registration, followed by the versions of it that older routers can read."""
    waiting = {
        "no_partitions": False,
        "health": ServiceHealth.UNHEALTHY,
        "health_reason": NO_PARTITIONS,
    }
    second = [s.model_copy(update=waiting) if s.no_partitions else s for s in command.services]
    unset = {trait: ServiceOffer.model_fields[trait].default for trait in levels.CONNECTOR_TRAITS}
    second = [s.model_copy(update={"accepts_tables": False, **unset}) for s in second]
    first = [s.model_copy(update={"database": "", "prepared_timeout_ms": 0}) for s in second]
    versions = [command]
    for services in map(tuple, (second, first)):
        if services != versions[-1].services or versions[-1].host is not None:
            versions.append(command.model_copy(update={"services": services, "host": None}))
    return versions


def _has_room(quotas: Quotas, state: RouterState, one: _Waiting) -> bool:
    """Check a registration against its namespace's quota, and fail it if it exceeds that.

    Services over the quota are left out, and the others are registered.
    """
    command = one.command
    known = state.sidecars.get(command.sidecar_id)
    if problem := quotas.take(command.namespace, {"sidecars": int(known is None)}):
        _fail([one], RefusedError(problem))
        return False
    offered = {offer.service_id for offer in command.services}
    replaced = len(set(known.service_ids) - offered) if known else 0
    kept, left_out = [], []
    for position, offer in enumerate(command.services):
        problem = ""
        if offer.service_id not in state.services:
            problem = quotas.take(command.namespace, {"services": int(replaced <= 0)})
            replaced -= 1
        if problem:
            left_out.append(Refusal(position, offer.service_id, RefusalCode.INVALID, problem))
        else:
            kept.append(offer)
    if left_out:
        one.command = command.model_copy(update={"services": tuple(kept)})
        one.left_out = tuple(left_out)
    return True


def _fail(waiting: Iterable[_Waiting], error: Exception) -> None:
    for one in waiting:
        if not one.answer.done():
            one.answer.set_exception(error)
            one.answer.exception()  # Mark it as retrieved; there may be no waiter left.
