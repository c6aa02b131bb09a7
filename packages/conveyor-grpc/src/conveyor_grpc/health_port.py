"""A plaintext port that serves only `grpc.health.v1.Health/Check`.

The kubelet's gRPC probe does not support TLS, so it cannot use the ports of a secured process. The
service `""` is SERVING while the event loop responds, and `ready` is SERVING while the process is
ready.

The port is unauthenticated, so request size and connection lifetime are tightly limited.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable, Sequence

import grpc
from grpc_health.v1 import health, health_pb2

from conveyor_grpc.errors import ListenError
from conveyor_sdk.process.channels import make_server

READY = "ready"
"""The service name for readiness checks."""

_OPTIONS = (
    ("grpc.so_reuseport", 0),
    ("grpc.max_receive_message_length", 1024),
    ("grpc.max_concurrent_streams", 4),
    ("grpc.http2.bdp_probe", 0),
    ("grpc.server_handshake_timeout_ms", 5_000),
    ("grpc.max_connection_age_ms", 5_000),
    ("grpc.max_connection_age_grace_ms", 5_000),
)
_Answer = health_pb2.HealthCheckResponse


@contextlib.asynccontextmanager
async def health_port(
    hosts: Sequence[str], port: int, is_ready: Callable[[], bool], *, setting: str
) -> AsyncIterator[int]:
    """Serve health checks for the duration of the context, and yield the port.

    Args:
        hosts: The addresses to listen on.
        port: The port, or 0 for any free one.
        is_ready: Called for each readiness check.
        setting: The name of the port's setting, for error messages.

    Raises:
        ListenError: The port is in use, or the address is not local.
    """

    async def check(
        request: health_pb2.HealthCheckRequest, context: grpc.aio.ServicerContext[object, object]
    ) -> health_pb2.HealthCheckResponse:
        if request.service not in ("", READY):
            await context.abort(grpc.StatusCode.NOT_FOUND, f'unknown service; use "" or "{READY}"')
        serving = not request.service or is_ready()
        return _Answer(status=_Answer.SERVING if serving else _Answer.NOT_SERVING)

    method: grpc.RpcMethodHandler[object, object] = grpc.unary_unary_rpc_method_handler(
        check, health_pb2.HealthCheckRequest.FromString, _Answer.SerializeToString
    )
    server = make_server(_OPTIONS)
    server.add_generic_rpc_handlers(
        [grpc.method_handlers_generic_handler(health.SERVICE_NAME, {"Check": method})]
    )
    try:
        for host in hosts:
            address = f"[{host.strip('[]')}]:{port}" if ":" in host else f"{host}:{port}"
            try:
                port = server.add_insecure_port(address)
            except RuntimeError as error:
                raise ListenError(
                    f"cannot serve health probes on {address}: the port is in use or the address "
                    f"is not local; choose another {setting}"
                ) from error
        await server.start()
        yield port
    finally:
        await server.stop(None)
