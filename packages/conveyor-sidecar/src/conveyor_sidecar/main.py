"""The command ``conveyor-sidecar``: settings from the environment, one process, a clean end.

Nothing is required. The exit code says what kind of trouble ended the process: 2 settings, 3
address, 4 data directory, 1 anything else.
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

# The C core of gRPC writes lines of its own between ours, unless it is told not to before it is
# loaded.
os.environ["GRPC_VERBOSITY"] = os.environ.get("GRPC_VERBOSITY", "NONE")

from conveyor_config import ConfigError, LiveSettings, SidecarSettings
from conveyor_grpc.core_dumps import forbid_core_dumps
from conveyor_grpc.event_loop import run_process
from conveyor_grpc.process import configure_logging, stop_signals
from conveyor_grpc.standard_error import take_standard_error
from conveyor_grpc.telemetry import configure_telemetry, process_name
from conveyor_sdk.allocator import keep_freed_memory
from conveyor_sdk.carrier import native
from conveyor_sidecar.errors import SidecarError
from conveyor_sidecar.further_workers import FurtherWorkers
from conveyor_sidecar.identity import DataDirectory, configured_id
from conveyor_sidecar.node import SidecarNode

logger = logging.getLogger(__name__)

_HELP = """Run the data plane beside your services.

The sidecar looks for gRPC services (Source, Transform, Sink, Lookup) on local ports, registers them
with the router cluster, takes its assignments from there, and moves records between the services
and other sidecars. It is configured by environment variables:

\b
SIDECAR_ID                 Unique id. Default: a UUID, made once and kept in
                           the data directory. With a service-account token it
                           follows from the pod's name, and is not to be set.
POD_NAME                   Kubernetes pod name. Default: unknown
NAMESPACE                  Kubernetes namespace. Default: default
CLUSTER_ENDPOINT           Router addresses, host:port[,host:port...].
                           Default: localhost:50051
GRPC_PORT                  Port of the data plane, for other sidecars; 0 takes
                           a free one. Default: 9091
DISCOVERY_START_PORT       First local port to look for services on.
                           Default: 50051
DISCOVERY_END_PORT         Last one. Default: 50060
HEARTBEAT_INTERVAL_SECS    Seconds between heartbeats. Default: 5
ADVERTISE_ADDRESS          Host under which other sidecars reach this one.
                           Default: the local address on the way to a router.
WORKERS                    Processes, for that many processors. Default: 1
METRICS_PORT               Prometheus metrics, /healthz and /readyz. Default:
                           none.
LISTEN_HOST                Address to bind. Default: as CONVEYOR_INSECURE says.

\b
CONVEYOR_DATA_DIR          Identity and dead letters; one sidecar at a time.
                           Default: ./data/sidecar-<GRPC_PORT>
CONVEYOR_HEALTH_PORT       Probes by gRPC, in the clear. Default: none
CONVEYOR_SECRETS_DIR       Folder of the files that manifests may name, as
                           ${file:NAME}. Default: none
CONVEYOR_INSECURE          true: listen on every address, without certificates.
                           false: on loopback only, unless this sidecar has a
                           certificate. Default: as the routers say; if the
                           network is trusted there, also at the address on
                           the way to them.
CONVEYOR_JOIN              A join token (conveyor token create --sidecar), or
                           @FILE that has it: the sidecar gets a certificate,
                           and proves who it is. Needed once. Default: none
CONVEYOR_LOCAL_TOKEN       A token, or @FILE that has it: services are shown
                           it, and callers on loopback must show it. Default:
                           none
CONVEYOR_DISCOVERY__INTERVAL_MS
                           Between scans. Default: 5000
CONVEYOR_DISCOVERY__PROBE_TIMEOUT_MS
                           How long a scan waits for one port. A later
                           response counts in the next scan. Default: 500
CONVEYOR_DISCOVERY__UNRESPONSIVE_AFTER_MS
                           A connected service that does not respond for this
                           long is withdrawn as frozen. Default: 30000
CONVEYOR_DISCOVERY__SOCKETS
                           A directory whose unix sockets are looked at like
                           ports. Default: none
CONVEYOR_DATA_PLANE__RETAINED_BYTES_MAX
                           Records held for others. Default: 32MiB
CONVEYOR_DATA_PLANE__MAX_MESSAGE_SIZE
                           Largest message, in bytes. Default: 16777216
CONVEYOR_DATA_PLANE__CONNECTIONS_MAX
                           Lane streams accepted. Default: 1024
CONVEYOR_DATA_PLANE__STREAM_CARRIER
                           false: everything travels over gRPC. Default: true
CONVEYOR_DATA_PLANE__HTTP2_CLIENT
                           false: streams to services and sidecars on this host
                           take the gRPC library, too. Default: true
CONVEYOR_DATA_PLANE__FAST_PATH
                           false: a record that comes alone waits until the
                           sidecar has kept its accounts. Default: true
CONVEYOR_DATA_PLANE__RESUME_TIMEOUT_MS
                           How long a broken lane may be resumed. Default: 15000
CONVEYOR_DATA_PLANE__DRAIN_TIMEOUT_MS
                           How long a stop waits for open records. Default:
                           25000
CONVEYOR_SECURITY__SERVICE_ACCOUNT_TOKEN
                           In Kubernetes, instead of a join token: the file with
                           the pod's own one, for the audience conveyor
CONVEYOR_SECURITY__CA      PEM file with the authorities that are believed;
                           needed with the next two, and with the last one
CONVEYOR_SECURITY__CERTIFICATE
                           PEM file with a certificate from elsewhere
CONVEYOR_SECURITY__KEY     PEM file with its key
CONVEYOR_SECURITY__TRUST_DOMAIN
                           The cluster's name in certificates. Default: conveyor
CONVEYOR_TELEMETRY__OTLP_ENDPOINT
                           Where traces go, http://host:4317. All variables of
                           OpenTelemetry (OTEL_...) work, too. Default: nowhere
CONVEYOR_TELEMETRY__SERVICE_NAME
                           Name in traces and the log. Default:
                           OTEL_SERVICE_NAME, else conveyor-sidecar
CONVEYOR_LOG__LEVEL        debug, info, warning or error. Default: info
CONVEYOR_LOG__FORMAT       json or text. Default: json
CONVEYOR_CORE_DUMPS        true: a crash may leave a core dump, in which are
                           keys and records. Default: false
CONVEYOR_NATIVE            false: loops over records run in plain Python, not
                           compiled; --version says which do. Default: true

SIGTERM and Ctrl-C drain: sources stop, open records end, positions are committed, the sidecar
deregisters. Ctrl-C a second time, or SIGTERM more than a second after the first signal, ends the
process at once.
"""


@click.command(help=_HELP, context_settings={"help_option_names": ["-h", "--help"]})
@click.option(
    "-c",
    "--config",
    type=click.Path(path_type=Path, dir_okay=False),
    help="A YAML file with the same settings; the environment outweighs it.",
)
@click.version_option(
    package_name="conveyor-sidecar",
    prog_name="conveyor-sidecar",
    message=f"%(prog)s, version %(version)s ({native.description()})",
)
def main(config: Path | None) -> None:
    """Load the settings and run until a signal comes."""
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
"""What a process does until the event is set."""


def run(live: Settings, work: Work | None = None) -> int:
    """Run one process of a sidecar to its end; returns the exit code."""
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
    """Be the first process of the sidecar, and mostly the only one."""
    settings = live.present
    if settings.workers == 1:
        await SidecarNode(settings, directory, live=live).run(stopping)
        return
    others = FurtherWorkers(live, directory)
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
