"""Registrations of sidecars that come at the same time share log entries.

What for: a deployment, or routers that come back, let all sidecars register at one moment. The
first registration is proposed at once; what comes while an entry is on its way, and for a pause
after it, goes into the next one, in the order of arrival. Each sidecar has its own outcome, as if
it had been alone. Each entry is told to all sidecars in the end, so the pause grows with their
number: that work has a bounded share of the time, however many there are.

Rules kept: what is still being worked on is not done twice, so a registration that is repeated with
the same words waits with the first one and keeps its place. Who waits here is alive, which the
leader's memory is told. Entries are bounded in sidecars, services and bytes: an entry holds up
everybody's heartbeats while it is applied, and watchers catch up by whole entries. A registration
that the log would refuse is proposed by itself, because a batch is refused as a whole. Where
not all routers are known to read what services say of their databases, it is recorded without that,
and the sidecar is told to repeat it later.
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
from conveyor_raft.router import Outcome, RouterCommand, RouterState, ServiceHealth
from conveyor_raft.router.commands import RegisterSidecar
from conveyor_raft.router.outcome import Refusal, RefusalCode
from conveyor_raft.router.sidecars import check_registration
from conveyor_registry.core.quotas import Quotas
from conveyor_router.control_plane import ControlPlane

PAUSE_PER_SIDECAR_S, PAUSE_MAX_S = 0.0002, 0.2
SIDECARS_MAX, SERVICES_MAX = 128, 512
BYTES_MAX = 256 * 1024
"""Of the requests; what the log's JSON adds to them is bounded by their number."""
WAITING_MAX = 10_000


@dataclass(slots=True)
class _Waiting:
    """One registration with everybody who asked for it."""

    command: RegisterSidecar
    bytes: int
    answer: asyncio.Future[Outcome]
    context: contextvars.Context
    """The trace of who asked first."""
    left_out: tuple[Refusal, ...] = ()
    """Services for which the namespace has no room."""

    def end(self, outcome: Outcome) -> None:
        """Tell everybody who waits what was recorded."""
        self.answer.set_result(replace(outcome, refused=outcome.refused + self.left_out))


class Registrations:
    """One router's; for its event loop only."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane = plane
        self._waiting: dict[bytes, _Waiting] = {}
        self._proposed: dict[bytes, _Waiting] = {}
        self._working: asyncio.Task[None] | None = None

    async def register(self, request: wire.RegisterSidecarRequest) -> Outcome:
        """Have a registration agreed and applied; `refused` holds the services of others.

        Who stops waiting takes nothing back: the registration keeps its place.

        Raises:
            ControlError: as `ControlPlane.require_leading`; `BusyError` when too many wait;
                `ConflictError` if the sidecar has deregistered since.
            RaftError: as `RaftNode.propose`.
            pydantic.ValidationError: something is outside its bounds.
        """
        self._plane.require_leading()
        words = request.SerializeToString(deterministic=True)
        waiting = self._proposed.get(words) or self._waiting.get(words)
        if waiting is None:
            if len(self._waiting) >= WAITING_MAX:
                raise BusyError(f"{WAITING_MAX} registrations are waiting", retry_after_s=1.0)
            command = register_command(request, self._plane.options.sidecar_lease_ms)
            answer: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
            waiting = _Waiting(command, len(words), answer, contextvars.copy_context())
            self._waiting[words] = waiting
            if self._working is None or self._working.done():
                self._working = asyncio.create_task(self._work(), name="registrations")
        await self._hear([waiting])
        return await asyncio.shield(waiting.answer)

    async def withdraw(self, sidecar_id: str, boot_id: str) -> None:
        """Let no registration of this life follow: drop what waits, await what is proposed."""
        who = sidecar_id, boot_id
        for words, one in list(self._waiting.items()):
            if (one.command.sidecar_id, one.command.boot_id) == who:
                del self._waiting[words]
                _fail([one], ConflictError(f"sidecar {sidecar_id!r} has deregistered since"))
        proposed = [
            one.answer
            for one in self._proposed.values()
            if (one.command.sidecar_id, one.command.boot_id) == who
        ]
        if proposed:
            await asyncio.wait(proposed)

    async def _work(self) -> None:
        """Propose until nobody waits."""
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
        """Take as many as one entry holds, at least one."""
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
        """Have each registration agreed, most of them in one entry."""
        async with self._plane.quotas() as quotas:
            if quotas:
                state = await self._plane.node.state()
                batch = [one for one in batch if _has_room(quotas, state, one)]
            await self._propose_admitted(batch)

    async def _propose_admitted(self, batch: Sequence[_Waiting]) -> None:
        """Propose those for which their namespaces have room."""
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
                alone = list(batch)  # the log overtook the check, or a router cannot read one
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
        """Tell the leader's memory who lives, unless a newer life of the sidecar is registered."""
        state, now_ms = await self._plane.node.state(), self._plane.now_ms()
        for one in speaking:
            known = state.sidecars.get(one.command.sidecar_id)
            if known is not None and one.command.boot_id not in known.replaced_boots:
                self._plane.liveness.beat_sidecar(known.sidecar_id, now_ms)


def is_incomplete(request: wire.RegisterSidecarRequest, state: RouterState) -> bool:
    """Whether a registration was recorded without some of what its services say."""
    return any(
        record.sidecar_id == request.sidecar_id
        and (said.database, said.prepared_timeout.ToMilliseconds(), said.no_partitions)
        != (record.database, record.prepared_timeout_ms, record.no_partitions)
        for one in request.services
        for said in [one.description]
        if (record := state.services.get(one.service_id)) is not None
    )


def _for_each_release(command: RegisterSidecar) -> list[RegisterSidecar]:
    """Return a registration, followed by the versions of it that older routers can read."""
    waiting = {
        "no_partitions": False,
        "health": ServiceHealth.UNHEALTHY,
        "health_reason": NO_PARTITIONS,
    }
    second = [s.model_copy(update=waiting) if s.no_partitions else s for s in command.services]
    first = [s.model_copy(update={"database": "", "prepared_timeout_ms": 0}) for s in second]
    versions = [command]
    for services in map(tuple, (second, first)):
        if services != versions[-1].services:
            versions.append(command.model_copy(update={"services": services}))
    return versions


def _has_room(quotas: Quotas, state: RouterState, one: _Waiting) -> bool:
    """Whether the namespace may have a sidecar; tell those who wait if not.

    Of its services those are left out that would be too many: the others go on.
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
            one.answer.exception()  # nobody may be waiting any more
