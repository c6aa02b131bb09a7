"""The `conveyor-sidecar` command.

All settings are optional. The exit code is 2 for invalid settings, 3 for an unusable address, 4 for
an unusable data directory, and 1 for any other failure.
"""

from __future__ import annotations

import asyncio
import logging
import os
import sys
from collections.abc import Awaitable, Callable
from importlib.metadata import version
from pathlib import Path

import click

# gRPC's C core writes its own lines into our log unless this is set before it is loaded.
os.environ["GRPC_VERBOSITY"] = os.environ.get("GRPC_VERBOSITY", "NONE")

from conveyor_config import ConfigError, LiveSettings, SidecarSettings
from conveyor_grpc.core_dumps import forbid_core_dumps
from conveyor_grpc.event_loop import run_process
from conveyor_grpc.process import configure_logging, stop_signals
from conveyor_grpc.standard_error import take_standard_error
from conveyor_grpc.telemetry import configure_telemetry, process_name
from conveyor_sdk.carrier import native
from conveyor_sdk.process.allocator import keep_freed_memory
from conveyor_sidecar.errors import SidecarError
from conveyor_sidecar.identity import DataDirectory, configured_id
from conveyor_sidecar.node import SidecarNode
from conveyor_sidecar.worker_supervisor import WorkerSupervisor

logger = logging.getLogger(__name__)

_HELP = """Run the data plane next to your services.

The sidecar discovers gRPC services (Source, Transform, Sink, Lookup) on local ports, registers them
with the routers, receives its assignments, and moves records between the services and other
sidecars. Configure it with environment variables:

\b
SIDECAR_ID                 Unique ID. Default: a UUID, generated once and stored
                           in the data directory. Do not set it with a service
                           account token: it is then derived from the pod name.
POD_NAME                   Kubernetes pod name. Default: unknown
NAMESPACE                  Kubernetes namespace. Default: default
CLUSTER_ENDPOINT           Router addresses, host:port[,host:port...].
                           Default: localhost:50051
GRPC_PORT                  Data plane port for other sidecars; 0 picks a free
                           port. Default: 9091
DISCOVERY_START_PORT       First local port to scan for services.
                           Default: 50051
DISCOVERY_END_PORT         Last local port to scan. Default: 50060
HEARTBEAT_INTERVAL_SECS    Seconds between heartbeats. Default: 5
ADVERTISE_ADDRESS          Host at which other sidecars reach this one.
                           Default: the local address that routes to a router.
WORKERS                    Number of processes; each can use one CPU core.
                           Default: 1
CONVEYOR_ZONE              Zone of this sidecar, which its edges prefer.
                           Default: none
CONVEYOR_WEIGHT            Relative capacity of its instances. Default: 1
METRICS_PORT               Port for Prometheus metrics, /healthz and /readyz.
                           Default: none
LISTEN_HOST                Address to bind. Default: see CONVEYOR_INSECURE.

\b
CONVEYOR_DATA_DIR          Directory for the identity and dead letters; each
                           sidecar needs its own.
                           Default: ./data/sidecar-<GRPC_PORT>
CONVEYOR_HEALTH_PORT       Port for plaintext gRPC health checks. Default: none
CONVEYOR_SECRETS_DIR       Directory of the files that manifests may reference
                           as ${file:NAME}. Default: none
CONVEYOR_INSECURE          true: listen on all addresses, in plaintext.
                           false: listen on loopback only, unless this sidecar
                           has a certificate. Default: loopback and, if the
                           routers trust the network, the local address that
                           routes to them.
CONVEYOR_JOIN              A join token (conveyor token create --sidecar), or
                           @FILE to read it from a file. Needed once, to obtain
                           a certificate for mutual TLS. Default: none
CONVEYOR_LOCAL_TOKEN       A token, or @FILE to read it from a file. The sidecar
                           sends it to services and requires it from callers on
                           loopback. Default: none
CONVEYOR_DISCOVERY__INTERVAL_MS
                           Interval between scans. Default: 5000
CONVEYOR_DISCOVERY__PROBE_TIMEOUT_MS
                           How long a scan waits for one port. A later
                           response counts in the next scan. Default: 500
CONVEYOR_DISCOVERY__UNRESPONSIVE_AFTER_MS
                           A connected service that does not respond for this
                           long is withdrawn as frozen. Default: 30000
CONVEYOR_DISCOVERY__SOCKETS
                           Directory of Unix sockets to scan in addition to the
                           ports. Default: none
CONVEYOR_DATA_PLANE__RETAINED_BYTES_MAX
                           Limit on the records retained until they are
                           acknowledged. Default: 32MiB
CONVEYOR_DATA_PLANE__MAX_MESSAGE_SIZE
                           Maximum message size in bytes. Default: 16777216
CONVEYOR_DATA_PLANE__CONNECTIONS_MAX
                           Maximum number of incoming streams. Default: 1024
CONVEYOR_DATA_PLANE__STREAM_CARRIER
                           false: disable the stream transport and send
                           everything over gRPC. Default: true
CONVEYOR_DATA_PLANE__HTTP2_CLIENT
                           false: use the gRPC library instead of the built-in
                           HTTP/2 client for streams to services and sidecars
                           on this host. Default: true
CONVEYOR_DATA_PLANE__FAST_PATH
                           false: forward a single record only after the
                           sidecar has done its bookkeeping. Default: true
CONVEYOR_DATA_PLANE__RESUME_TIMEOUT_MS
                           How long a disconnected lane can be resumed.
                           Default: 15000
CONVEYOR_DATA_PLANE__DRAIN_TIMEOUT_MS
                           How long a shutdown waits for in-flight records.
                           Default: 25000
CONVEYOR_SECURITY__SERVICE_ACCOUNT_TOKEN
                           File with the pod's service account token for the
                           audience conveyor; replaces a join token in Kubernetes
CONVEYOR_SECURITY__CA      PEM file of trusted certificate authorities; required
                           with a service account token or an external
                           certificate
CONVEYOR_SECURITY__CERTIFICATE
                           PEM file with an externally issued certificate
CONVEYOR_SECURITY__KEY     PEM file with that certificate's private key
CONVEYOR_SECURITY__TRUST_DOMAIN
                           The cluster's name in certificates. Default: conveyor
CONVEYOR_TELEMETRY__OTLP_ENDPOINT
                           OTLP endpoint for traces, http://host:4317. The
                           standard OTEL_... variables also work. Default: none
CONVEYOR_TELEMETRY__SERVICE_NAME
                           Service name in traces and logs. Default:
                           OTEL_SERVICE_NAME, else conveyor-sidecar
CONVEYOR_LOG__LEVEL        debug, info, warning or error. Default: info
CONVEYOR_LOG__FORMAT       json or text. Default: json
CONVEYOR_CORE_DUMPS        true: allow core dumps, which contain keys and
                           records. Default: false
CONVEYOR_NATIVE            false: use pure Python instead of the compiled record
                           loops; --version shows which is in use. Default: true

On SIGTERM or Ctrl-C the sidecar drains: it stops its sources, finishes in-flight records, commits
positions and deregisters. A second Ctrl-C, or a SIGTERM more than a second after the first signal,
exits immediately.
"""


@click.command(help=_HELP, context_settings={"help_option_names": ["-h", "--help"]})
@click.option(
    "-c",
    "--config",
    type=click.Path(path_type=Path, dir_okay=False),
    help="YAML file with the same settings. Environment variables take precedence.",
)
@click.version_option(
    package_name="conveyor-sidecar",
    prog_name="conveyor-sidecar",
    message=f"%(prog)s, version %(version)s ({native.description()})",
)
def main(config: Path | None) -> None:
    """Load the settings and run until a stop signal arrives."""
    forbid_core_dumps()
    take_standard_error()
    try:
        live = LiveSettings.load(SidecarSettings, file=config)
        settings = live.present
        if not settings.wants_certificate:
            settings.check_binds()
    except ConfigError as error:
        click.echo(f"conveyor-sidecar: {error}", err=True)
        sys.exit(2)
    sys.exit(run(live))


Settings = LiveSettings[SidecarSettings]
Work = Callable[[Settings, DataDirectory, asyncio.Event], Awaitable[None]]
"""The body of a process; it runs until the event is set."""


def run(live: Settings, work: Work | None = None) -> int:
    """Run one sidecar process and return its exit code."""
    settings = live.present
    name = settings.telemetry.service_name or process_name("conveyor-sidecar", os.environ)
    fields = {"service": name}
    live.on_change(
        lambda now: configure_logging(level=now.log.level, form=now.log.format, fields=fields)
    )
    keep_freed_memory()
    try:
        with DataDirectory(settings.data_directory) as directory:
            sidecar_id = directory.sidecar_id(configured_id(settings))
            fields["sidecar"] = sidecar_id
            configure_logging(level=settings.log.level, form=settings.log.format, fields=fields)
            telemetry = configure_telemetry(
                name,
                version=version("conveyor-sidecar"),
                instance_id=sidecar_id,
                endpoint=settings.telemetry.otlp_endpoint,
                attributes={
                    "k8s.pod.name": settings.pod_name,
                    "k8s.namespace.name": settings.namespace,
                },
            )
            try:
                run_process(_until_stopped(work or _work, live, directory))
            finally:
                telemetry.shutdown()
    except SidecarError as error:
        logger.error("%s", error)
        return error.exit_code
    return 0


async def _until_stopped(work: Work, live: Settings, directory: DataDirectory) -> None:
    async with (
        stop_signals(until_exit=True, reload=live.look_soon) as stopping,
        live.followed(),
    ):
        await work(live, directory, stopping)


async def _work(live: Settings, directory: DataDirectory, stopping: asyncio.Event) -> None:
    """Run the sidecar's first process and, with `WORKERS` above 1, supervise the others."""
    settings = live.present
    if settings.workers == 1:
        await SidecarNode(settings, directory, live=live).run(stopping)
        return
    others = WorkerSupervisor(live, directory)
    node = SidecarNode(
        settings,
        directory,
        live=live,
        worker=others.first,
        further_metrics=others.metrics,
        sources_ended=others.sources_ended,
    )
    running = asyncio.create_task(others.run(stopping, node.proved))
    try:
        await node.run(stopping)
        await running
    finally:
        running.cancel()
