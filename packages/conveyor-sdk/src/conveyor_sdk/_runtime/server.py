"""The service process: its port, health checks, reflection, `Describe` and shutdown.

On shutdown, health checks report NOT_SERVING, source generators are closed and their pending
records are sent, and calls in flight are completed within the drain time. The port closes last,
because a sidecar treats a closed port as a lost service.

The server binds to loopback by default, since the sidecar runs in the same pod. `grpc.so_reuseport`
is off, because it would let two processes share a port silently. If `CONVEYOR_LOCAL_TOKEN` is set,
callers must present that token (`local_token.py`).
"""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import sys
import threading
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from types import TracebackType

from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from conveyor_sdk._runtime import service_logs
from conveyor_sdk._runtime.open_calls import OpenCalls
from conveyor_sdk._runtime.processes.children import Children, Parent, is_child
from conveyor_sdk._runtime.processes.groups import Group, Processes, from_environment, grouped
from conveyor_sdk._runtime.servicers import Handlers, InfoServicer, generic_handlers
from conveyor_sdk._runtime.stalls import StallWatch
from conveyor_sdk._runtime.streams.stream_server import StreamServer
from conveyor_sdk._runtime.workers import Workers
from conveyor_sdk.errors import ServeError
from conveyor_sdk.handlers.definition import Service, declared_services
from conveyor_sdk.handlers.push_source import Pushing
from conveyor_sdk.handlers.transactional.database_service import DatabaseService, flush_databases
from conveyor_sdk.log_lines import flush_standard_error, patient_last_resort, standard_error_handler
from conveyor_sdk.process.allocator import keep_freed_memory
from conveyor_sdk.process.channels import make_server
from conveyor_sdk.process.forks import own_sockets
from conveyor_sdk.process.local_token import TokenError, local_token
from conveyor_sdk.process.ports import candidate_ports, is_free
from conveyor_sdk.process.stop_signals import stop_signals
from conveyor_sdk.process.token_check import TokenCheck
from conveyor_sdk.wire import info_pb2, info_pb2_grpc, logs_pb2_grpc

DRAIN_S = 25.0
HEARD_S = 0.1
"""The delay between reporting NOT_SERVING and rejecting calls, so that sidecars stop sending."""
ANSWERS_SENT_S = 2.0
"""How long to wait for the last responses to be sent after their handlers return."""
LAST_WORDS_S = 3.0
"""How long to wait for output to be flushed when exiting with handlers still running."""
MESSAGE_BYTES_MAX = 16 * 1024 * 1024
CONCURRENT_RPCS_MAX = 1024
LOOPBACK = "127.0.0.1"

_log = logging.getLogger("conveyor_sdk.server")

_OPTIONS = (
    ("grpc.so_reuseport", 0),
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", MESSAGE_BYTES_MAX),
    ("grpc.http2.min_recv_ping_interval_without_data_ms", 5_000),
    ("grpc.keepalive_permit_without_calls", 1),
)


class Server:
    """An async context manager that serves services, without installing signal handlers.

    Use it in tests, or to embed services in an application. Most programs call `run` instead.

    ```python
    async with Server([priced, save]) as server:
        print(server.port)
    ```

    Args:
        services: At least one service. No two may have the same kind and name.
        host: The address to listen on, or a Unix socket as `unix:/path`.
        ports: The ports to try, in order. 0 selects any free port.
        drain: The seconds that calls in flight have to finish when the server closes.
        environ: The environment from which to read the token and the sidecar's address. Defaults to
            `os.environ`.

    Raises:
        ServeError: There are no services, two have the same name, or `CONVEYOR_LOCAL_TOKEN` is
            invalid.
    """

    def __init__(
        self,
        services: Sequence[Service],
        *,
        host: str = LOOPBACK,
        ports: Sequence[int] = (0,),
        drain: float = DRAIN_S,
        environ: Mapping[str, str] | None = None,
    ) -> None:
        _check(services)
        environ = os.environ if environ is None else environ
        try:
            self._token = local_token(environ)
        except TokenError as error:
            raise ServeError(str(error)) from None
        self.host = host
        self.port = 0
        self._services = list(services)
        self._ports = list(ports)
        self._drain = drain
        self.workers = Workers(self._services)
        self._pushing = Pushing(self._services, environ, self._token)
        self._apart = ExitStack()
        self._stalls = StallWatch()
        self._draining = asyncio.Event()

    async def __aenter__(self) -> Server:
        """Bind a port and start serving.

        Raises:
            ServeError: No port is free.
        """
        checks = [TokenCheck(self._token)] if self._token else []
        self._server = make_server(_OPTIONS, interceptors=checks, calls_max=CONCURRENT_RPCS_MAX)
        self._handlers = Handlers(self._services, self.workers)
        self._calls = OpenCalls(self._handlers.stopping)
        implemented = {
            name: self._calls.counted(handler)
            for name, handler in generic_handlers(self._handlers).items()
        }
        self._server.add_generic_rpc_handlers(tuple(implemented.values()))
        self._streams = StreamServer(implemented, self._token)
        described = InfoServicer(self._services, self._pushing, self._streams.offers)
        info_pb2_grpc.add_ServiceInfoServicer_to_server(described, self._server)
        self._health = health.aio.HealthServicer()
        health_pb2_grpc.add_HealthServicer_to_server(self._health, self._server)
        info = info_pb2.DESCRIPTOR.services_by_name["ServiceInfo"].full_name
        if any(isinstance(one, DatabaseService) for one in self._services):
            from conveyor_sdk._runtime.state_service import add_stage_states  # noqa: PLC0415

            add_stage_states(self._services, self._server)
        self._logs = service_logs.ServiceLogs()
        logs_pb2_grpc.add_ServiceLogsServicer_to_server(self._logs, self._server)
        standard = (health.SERVICE_NAME, reflection.SERVICE_NAME)
        names = (*implemented, info, service_logs.SERVICE, *standard)
        reflection.enable_server_reflection(names, self._server)
        for name in ("", info, *implemented):
            await self._health.set(name, health_pb2.HealthCheckResponse.SERVING)
        self.port = self._bind()
        await self._streams.start(self.host)
        places = (self.port or self.host.removeprefix("unix:"), *self._streams.places)
        self._apart.enter_context(own_sockets(places))
        await self._server.start()
        self._logs.start()
        self._pushing.start()
        self._stalls.start()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Drain and close."""
        await self.close(self._drain)

    async def close(self, drain: float) -> None:
        """Stop accepting calls, wait up to `drain` seconds for those in flight, and close."""
        time = asyncio.get_running_loop().time
        end = time() + drain
        self._stalls.stop()
        # Push sources stop first, because their records may need a sink in this process.
        await self._pushing.stop(drain)
        self._draining.set()
        await self._health.enter_graceful_shutdown()
        await asyncio.sleep(max(0.0, min(end - time(), HEARD_S)))
        self._handlers.stopping.set()
        self._streams.stopping = True
        await self._calls.ended(end - time())
        self._logs.stop()
        left = max(0.0, min(end - time(), ANSWERS_SENT_S))
        await asyncio.gather(self._server.stop(left), self._streams.close(left))
        self.workers.close()
        flush_databases(self._services)
        self._apart.close()

    def _bind(self) -> int:
        if self.host.startswith("unix:"):
            return self._bind_socket()
        host = f"[{self.host}]" if ":" in self.host else self.host
        for port in self._ports:
            if port and not is_free(self.host, port):
                continue
            try:
                return self._server.add_insecure_port(f"{host}:{port}")
            except RuntimeError as error:
                _log.info("port %s was taken between probe and bind: %s", port, error)
        if len(self._ports) == 1:
            raise ServeError(
                f"port {self._ports[0]} of {self.host} is in use by another process; stop that "
                "process or set PORT to a free port"
            )
        raise ServeError(
            f"all ports from {self._ports[0]} to {self._ports[-1]} of {self.host} are in use; "
            "stop a process, set PORT, or widen the range DISCOVERY_START_PORT to "
            "DISCOVERY_END_PORT for both the service and the sidecar"
        )

    def _bind_socket(self) -> int:
        try:
            self._server.add_insecure_port(self.host)
        except RuntimeError as error:
            raise ServeError(f"cannot listen on {self.host}: {error}") from error
        return 0


def _check(services: Sequence[Service]) -> None:
    if not services:
        raise ServeError("there is nothing to serve: declare a @source, @transform or @sink first")
    seen: dict[tuple[str, str], Service] = {}
    for service in services:
        first = seen.setdefault((service.word, service.name), service)
        if first is not service:
            raise ServeError(
                f"two {service.word}s are named {service.name!r}: {_place(first)} and "
                f"{_place(service)}; give one of them another name"
            )


def _place(service: Service) -> str:
    return f"{getattr(service, '__module__', '')}.{getattr(service, '__qualname__', service.name)}"


async def serve(
    *services: Service,
    host: str = LOOPBACK,
    port: int | None = None,
    drain: float = DRAIN_S,
    environ: Mapping[str, str] | None = None,
) -> Server:
    """Serve on the running event loop until SIGTERM or SIGINT. The async form of `run`.

    Args:
        *services: The services to serve. Defaults to all declared services.
        host: The address to listen on, or a Unix socket as `unix:/path`.
        port: The port to listen on. Defaults to `PORT`, or else the first free port in the
            discovery range.
        drain: The seconds that calls in flight have to finish at shutdown.
        environ: The environment to read settings from. Defaults to `os.environ`.

    Returns:
        The closed server.

    Raises:
        ServeError: No port is free, or there are no services.
    """
    ports = candidate_ports(os.environ if environ is None else environ) if port is None else [port]
    server = Server(
        services or declared_services(),
        host=host,
        ports=ports,
        drain=drain,
        environ={**os.environ, **(environ or {})},
    )
    await _until_stopped(server, drain, until_exit=False)
    return server


async def _until_stopped(
    server: Server, drain: float, *, until_exit: bool, others: Children | Parent | None = None
) -> None:
    with patient_last_resort(), stop_signals(until_exit=until_exit) as wish:
        async with server:
            names = ", ".join(f"{s.word} {s.name}" for s in server._services)
            _log.info("serving %s on %s:%s", names, server.host, server.port)
            attending = others and asyncio.create_task(others.attend(wish, server._draining))
            await wish.asked.wait()
            _log.info("draining for at most %s s", drain)
            closing = asyncio.create_task(server.close(drain))
            insisted = asyncio.create_task(wish.insisted.wait())
            await asyncio.wait({closing, insisted}, return_when=asyncio.FIRST_COMPLETED)
            if not closing.done():
                await server.close(0)
            await closing
            insisted.cancel()
        if attending:
            await attending


def _own_group(
    whole: Group, processes: Processes | None, drain: float
) -> tuple[Group, Children | Parent]:
    """Return what this process serves, and its link to the program's other processes."""
    _check(whole.services)
    if is_child():
        parent = Parent(whole.services)
        return parent.group, parent
    own, *rest = grouped(whole, from_environment(os.environ) if processes is None else processes)
    return own, Children(rest, drain)


def run(
    *services: Service,
    host: str = LOOPBACK,
    port: int | None = None,
    drain: float = DRAIN_S,
    processes: Processes | None = None,
) -> None:
    """Serve until SIGTERM or SIGINT, then shut down gracefully. Call it last in a program.

    ```python
    if __name__ == "__main__":
        run()
    ```

    A second Ctrl-C, or a SIGTERM more than a second after the first signal, skips the drain. If the
    server cannot start, the process prints the error and exits with status 1. Logging to standard
    error is set up unless the program has configured logging itself.

    Args:
        *services: The services to serve. Defaults to all declared services.
        host: The address to listen on, or a Unix socket as `unix:/path`.
        port: The port to listen on. Defaults to `PORT`, or else the first free port in the
            discovery range.
        drain: The seconds that calls in flight have to finish at shutdown.
        processes: True gives each service a process, and so a CPU core, of its own. A list of
            services or names does so for those only. Each process runs the whole program again.
            Defaults to `CONVEYOR_PROCESSES`, or else False.
    """
    if not logging.getLogger().handlers:
        logging.basicConfig(
            level=logging.INFO,
            format="%(asctime)s %(levelname)s %(name)s: %(message)s",
            handlers=[standard_error_handler()],
        )
    keep_freed_memory()
    gc.freeze()  # Batches of records cause full collections, which need not visit the modules.
    try:
        ports = candidate_ports(os.environ) if port is None else [port]
        is_range = port is None and not os.environ.get("PORT")
        whole = Group(services or declared_services(), host, ports, is_range)
        own, others = _own_group(whole, processes, drain)
        server = Server(own.services, host=own.host, ports=own.ports, drain=drain)
        asyncio.run(_until_stopped(server, drain, until_exit=True, others=others))
    except ServeError as error:
        sys.exit(f"error: {error}")
    finally:
        gc.unfreeze()  # Otherwise the program's open files are not flushed at exit.
        flush_standard_error()  # Queued log lines must appear before a traceback.
    if server.workers.busy:
        _log.warning(
            "%s handlers have not returned; exiting without waiting for them", server.workers.busy
        )
        _last_words()
        os._exit(1)
    if others.exit_code:
        sys.exit(others.exit_code)


def _last_words() -> None:
    """Flush logs and standard output, with a timeout in case their reader is stuck."""

    def write_out() -> None:
        logging.shutdown()
        sys.stdout.flush()

    writer = threading.Thread(target=write_out, daemon=True)
    writer.start()
    writer.join(LAST_WORDS_S)
    flush_standard_error()
