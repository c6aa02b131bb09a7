"""The checks of a process's health status and of its shutdown."""

from __future__ import annotations

import asyncio
import os
import signal
from contextlib import suppress
from pathlib import Path

import grpc
import grpc.aio
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from grpc_health.v1.health_pb2_grpc import HealthStub

from conveyor_sdk.wire.info_pb2 import DescribeRequest
from conveyor_sdk.wire.info_pb2_grpc import ServiceInfoStub
from conveyor_sidecar.core.events import CallFailureKind
from conveyor_sidecar.discovery.reflection import DESCRIBE_METHOD
from conveyor_sidecar.routing.services.call_failures import Status, kind_of
from conveyor_sidecar.service_check.target import Options
from conveyor_sidecar.service_check.verdicts import Skipped, Tolerated, Violation

_POLL_S = 0.05


async def check_health(channel: grpc.aio.Channel, options: Options) -> str:
    """Read the first status of `Health.Watch`, which a sidecar waits for before any call."""
    watch = HealthStub(channel).Watch(HealthCheckRequest(), timeout=options.timeout_s)
    remedy = 'send SERVING for the service "" as soon as the process can work'
    response = None
    try:
        response = await watch.read()
    except grpc.aio.AioRpcError as error:
        if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
            raise Violation("Health.Watch sends no status, so a sidecar waits", remedy) from None
    finally:
        watch.cancel()
    if not response:
        raise Skipped("the optional Health.Watch is not implemented")
    if response.status == HealthCheckResponse.NOT_SERVING:
        raise Violation("the process reports NOT_SERVING, so a sidecar does not call it", remedy)
    return "ready for calls"


async def check_shutdown(channel: grpc.aio.Channel, options: Options) -> str:
    """Send SIGTERM during a call, which stays in flight because its request is withheld."""
    if options.stop is None:
        raise Skipped("it would stop the process", "pass its process ID with --stop")
    held: grpc.aio.StreamUnaryCall[bytes, bytes]
    held = channel.stream_unary(DESCRIBE_METHOD)(timeout=2 * options.timeout_s)
    try:
        await asyncio.sleep(options.quiet_s)
        with suppress(grpc.aio.AioRpcError):  # After a round trip, the server has the held call.
            await ServiceInfoStub(channel).Describe(DescribeRequest(), timeout=options.timeout_s)
        is_held = not held.done()
        try:
            os.kill(options.stop, signal.SIGTERM)
        except OSError as error:
            detail = f"cannot signal process {options.stop}: {error.strerror}"
            raise Violation(detail, "pass the ID of the service's process") from None
        await asyncio.sleep(options.quiet_s)
        if is_held:
            await _complete(held)
    finally:
        held.cancel()
    await _expect_exit(channel, options.stop, options.timeout_s)
    return "completes a call in flight, and exits" if is_held else "exits after SIGTERM"


async def _complete(held: grpc.aio.StreamUnaryCall[bytes, bytes]) -> None:
    with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
        await held.write(b"")
        await held.done_writing()
    try:
        await held
    except grpc.aio.AioRpcError as error:
        status = Status.of(error)
        is_busy = kind_of(status, connected=False, in_time=True) is CallFailureKind.BUSY
        if not is_busy and status.code is not grpc.StatusCode.UNIMPLEMENTED:
            raise Tolerated(
                "SIGTERM aborted a call in flight, so each restart redelivers records",
                "on SIGTERM, report NOT_SERVING and then stop the gRPC server gracefully",
            ) from None


async def _expect_exit(channel: grpc.aio.Channel, pid: int, timeout_s: float) -> None:
    try:
        async with asyncio.timeout(timeout_s):
            while _is_running(pid) or channel.get_state() is grpc.ChannelConnectivity.READY:  # noqa: ASYNC110
                await asyncio.sleep(_POLL_S)
    except TimeoutError:
        raise Tolerated(
            f"the service still runs {timeout_s:g} s after SIGTERM",
            "exit once the calls in flight are done; a wrapper script must pass the signal on",
        ) from None


def _is_running(pid: int) -> bool:
    with suppress(OSError):  # An exited process can be signalled until its parent collects it.
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][:1] != "Z"
    try:
        os.kill(pid, 0)
    except OSError:
        return False
    return True
