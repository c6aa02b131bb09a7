"""A port in the clear that answers `grpc.health.v1.Health/Check`, and nothing else.

The kubelet's gRPC probe speaks no TLS, so it cannot ask at the ports of a secured process.

| service | SERVING |
|---|---|
| `""` | while the event loop of the process answers at all |
| `ready` | while the process can do its work |

Nobody proves who he is here: requests are small, and connections do not stay.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable, Sequence

import grpc
from grpc_health.v1 import health, health_pb2

from conveyor_grpc.errors import ListenError
from conveyor_sdk.process.channels import make_server

READY = "ready"
"""The service by which readiness is asked for."""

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
    """Serve for as long as the context lasts; yield the port.

    Args:
        hosts: Where to listen.
        port: 0 takes a free one.
        is_ready: Called for each question.
        setting: What has named the port, for the error.

    Raises:
        ListenError: The address is taken, or not ours.
    """

    async def check(
        request: health_pb2.HealthCheckRequest, context: grpc.aio.ServicerContext[object, object]
    ) -> health_pb2.HealthCheckResponse:
        if request.service not in ("", READY):
            await context.abort(grpc.StatusCode.NOT_FOUND, f'ask for "" or "{READY}"')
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
                    f"cannot answer probes on {address}: the port is taken, or the address is not"
                    f" one of this machine's; choose another {setting}"
                ) from error
        await server.start()
        yield port
    finally:
        await server.stop(None)
