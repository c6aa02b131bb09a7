"""The gRPC transport for barriers: the leader's client and the participant's servicer.

Every call has a timeout, so an unresponsive node delays only its own call. A call fails with one of
three errors:

- `ConnectionError`: it is unknown whether the message arrived. It is safe to resend.
- `Fenced`: a newer leader exists.
- `BarrierRefused`: the other node rejected the message, with its own reason.
"""

from __future__ import annotations

from typing import Any, NoReturn, Protocol

import grpc

from conveyor_control.barrier.messages import BarrierAck, BarrierAnnouncement, Phase
from conveyor_control.errors import BarrierRefused, Fenced, StoreError
from conveyor_control.kv.base import ClusterKv
from conveyor_control.members import NodeId
from conveyor_control.peer_channels import PeerChannels, published_address
from conveyor_control.tls import NODE_ID_HEADER, ClusterTls, calling_node
from conveyor_control.wire import barrier_pb2 as wire
from conveyor_control.wire.barrier_pb2_grpc import (
    BarrierServicer,
    BarrierStub,
    add_BarrierServicer_to_server,
)

ERROR_TEXT_MAX = 1_000
_PHASES = {
    wire.BARRIER_PHASE_PREPARE: Phase.Prepare,
    wire.BARRIER_PHASE_ALIGNED: Phase.Aligned,
    wire.BARRIER_PHASE_COMMIT: Phase.Commit,
    wire.BARRIER_PHASE_ABORT: Phase.Abort,
}
_WIRE_PHASES = {phase: number for number, phase in _PHASES.items()}
_UNKNOWN = {
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.CANCELLED,
    grpc.StatusCode.ABORTED,
}


class BarrierListener(Protocol):
    """The receiver of barrier calls. Both methods may raise `Fenced` or `BarrierRefused`."""

    async def answer_prepare(self, sender: NodeId, said: BarrierAnnouncement) -> BarrierAck:
        """Wait for this node's response to a Prepare, and return it.

        Raises:
            TimeoutError: There is no response yet. The leader should retry.
        """
        ...

    async def hear(self, sender: NodeId, said: BarrierAnnouncement) -> None:
        """Handle an announcement of any phase other than Prepare."""
        ...


class BarrierLink(Protocol):
    """The transport from a leader to the other nodes.

    Both methods time out after `seconds`, and may raise `ConnectionError`, `Fenced` or
    `BarrierRefused`.
    """

    async def prepare(self, to: NodeId, said: BarrierAnnouncement, seconds: float) -> BarrierAck:
        """Send Prepare and return the other node's response."""
        ...

    async def announce(self, to: NodeId, said: BarrierAnnouncement, seconds: float) -> None:
        """Send an announcement of any other phase."""
        ...


class GrpcBarrierLink:
    """A `BarrierLink` that calls other nodes at their published addresses."""

    def __init__(self, me: NodeId, kv: ClusterKv, channels: PeerChannels) -> None:
        self._kv = kv
        self._channels = channels
        self._metadata = ((NODE_ID_HEADER, str(me)),)

    async def prepare(self, to: NodeId, said: BarrierAnnouncement, seconds: float) -> BarrierAck:
        """Send Prepare and return the other node's response."""
        answer = await self._call("Prepare", to, said, seconds)
        return BarrierAck(
            answer.epoch,
            answer.ok,
            answer.error if answer.HasField("error") else None,
            answer.local_watermark_ms if answer.HasField("local_watermark_ms") else None,
            answer.attempt or 1,
            answer.assignment_version,
            answer.idle,
        )

    async def announce(self, to: NodeId, said: BarrierAnnouncement, seconds: float) -> None:
        """Send an announcement of any other phase."""
        await self._call("Announce", to, said, seconds)

    async def _call(
        self, method: str, to: NodeId, said: BarrierAnnouncement, seconds: float
    ) -> Any:
        try:
            address = await published_address(self._kv, to)
        except StoreError as error:
            raise ConnectionError(f"cannot look up the address of node {to}: {error}") from error
        if address is None:
            raise ConnectionError(f"node {to} has published no address")
        message = wire.BarrierAnnouncement(
            epoch=said.epoch,
            checkpoint_id=said.checkpoint_id,
            flags=said.flags,
            min_watermark_ms=said.min_watermark_ms,
            phase=_WIRE_PHASES[said.phase],
            attempt=said.attempt,
            assignment_version=said.assignment_version,
            term=said.term,
        )
        async with self._channels.channel(to, address) as channel:
            call = getattr(BarrierStub(channel), method)
            try:
                return await call(message, timeout=seconds, metadata=self._metadata)
            except grpc.aio.AioRpcError as error:
                if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
                    await self._channels.evict(to)  # Only this connection may be broken.
                _raise(to, address, error)


def _raise(to: NodeId, address: str, error: grpc.aio.AioRpcError) -> NoReturn:
    details = error.details() or error.code().name
    if error.code() in _UNKNOWN:
        raise ConnectionError(f"node {to} at {address} is not responding: {details}") from error
    if error.code() is grpc.StatusCode.FAILED_PRECONDITION:
        raise Fenced(f"node {to}: {details}") from error
    raise BarrierRefused(f"node {to}: {details}") from error


class _Servicer(BarrierServicer):
    def __init__(self, listener: BarrierListener, tls: ClusterTls | None) -> None:
        self._listener = listener
        self._tls = tls

    async def Prepare(  # noqa: N802 - gRPC's name
        self,
        request: wire.BarrierAnnouncement,
        context: grpc.aio.ServicerContext[wire.BarrierAnnouncement, wire.BarrierAck],
    ) -> wire.BarrierAck:
        sender = await calling_node(context, self._tls)
        said = await _read(request, context)
        try:
            ack = await self._listener.answer_prepare(sender, said)
        except (Fenced, BarrierRefused, TimeoutError) as error:
            await _refuse(context, error)
        return wire.BarrierAck(
            epoch=ack.epoch,
            ok=ack.ok,
            error=None if ack.error is None else ack.error[:ERROR_TEXT_MAX],
            local_watermark_ms=ack.local_watermark_ms,
            attempt=ack.attempt,
            assignment_version=ack.assignment_version,
            idle=ack.idle,
        )

    async def Announce(  # noqa: N802 - gRPC's name
        self,
        request: wire.BarrierAnnouncement,
        context: grpc.aio.ServicerContext[wire.BarrierAnnouncement, wire.BarrierReceipt],
    ) -> wire.BarrierReceipt:
        sender = await calling_node(context, self._tls)
        said = await _read(request, context)
        try:
            await self._listener.hear(sender, said)
        except (Fenced, BarrierRefused, TimeoutError) as error:
            await _refuse(context, error)
        return wire.BarrierReceipt()


def serve_barriers(
    server: grpc.aio.Server, listener: BarrierListener, tls: ClusterTls | None = None
) -> None:
    """Add the barrier service to a server that has not been started yet."""
    add_BarrierServicer_to_server(_Servicer(listener, tls), server)


async def _read(
    request: wire.BarrierAnnouncement, context: grpc.aio.ServicerContext[Any, Any]
) -> BarrierAnnouncement:
    if request.phase not in _PHASES:
        await context.abort(
            grpc.StatusCode.INVALID_ARGUMENT, f"phase {request.phase} is unknown to this release"
        )
    return BarrierAnnouncement(
        request.epoch,
        request.checkpoint_id,
        _PHASES[request.phase],
        request.flags,
        request.min_watermark_ms if request.HasField("min_watermark_ms") else None,
        request.attempt or 1,
        request.assignment_version,
        request.term,
    )


async def _refuse(context: grpc.aio.ServicerContext[Any, Any], error: Exception) -> NoReturn:
    code = grpc.StatusCode.PERMISSION_DENIED
    if isinstance(error, Fenced):
        code = grpc.StatusCode.FAILED_PRECONDITION
    elif isinstance(error, TimeoutError):
        code = grpc.StatusCode.UNAVAILABLE
    await context.abort(code, str(error)[:ERROR_TEXT_MAX])
