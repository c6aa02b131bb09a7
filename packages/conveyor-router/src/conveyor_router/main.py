"""The `conveyor-router` command: flags, settings and exit codes.

Flags override the environment (`CONVEYOR_<SECTION>__<FIELD>`), which overrides the settings file.
Each kind of startup failure has its own message and an exit code that a supervisor can act on.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from importlib.metadata import version as distribution_version
from pathlib import Path

import click

# Silence gRPC's C core, which would mix its own lines into the log. This must happen before it is
# loaded.
os.environ["GRPC_VERBOSITY"] = os.environ.get("GRPC_VERBOSITY", "NONE")

from conveyor_config import ConfigError, LiveSettings, RouterSettings
from conveyor_grpc.core_dumps import forbid_core_dumps
from conveyor_grpc.errors import ListenError
from conveyor_grpc.event_loop import run_process
from conveyor_grpc.process import configure_logging, stop_signals
from conveyor_grpc.standard_error import take_standard_error
from conveyor_grpc.telemetry import configure_telemetry, process_name
from conveyor_raft.errors import FormationError, NodeStopped, RaftError, StorageError
from conveyor_raft.errors import ListenError as RaftListenError
from conveyor_raft.isolated.launch import forked_raft_process
from conveyor_router.node import RouterProcess

EXIT_STOPPED_BY_ITSELF = 1
EXIT_SETTINGS = 2
EXIT_ADDRESS = 3
EXIT_DATA = 4
EXIT_FORMATION = 5

VERSION = distribution_version("conveyor-router")

_HELP = """Run one router of a Conveyor cluster.

Start a single-node cluster for development:

\b
    conveyor-router --node-id 1

Start a three-node cluster. Each router lists the Raft addresses of the others
(it may also list its own) and waits until all of them are running:

\b
    conveyor-router -n 1 -l 127.0.0.1:50051 --raft-addr 127.0.0.1:50052 \\
        --peers 127.0.0.1:50054,127.0.0.1:50056 --data-dir ./data-1
    conveyor-router -n 2 -l 127.0.0.1:50053 --raft-addr 127.0.0.1:50054 \\
        --peers 127.0.0.1:50052,127.0.0.1:50056 --data-dir ./data-2
    conveyor-router -n 3 -l 127.0.0.1:50055 --raft-addr 127.0.0.1:50056 \\
        --peers 127.0.0.1:50052,127.0.0.1:50054 --data-dir ./data-3

Flags override environment variables (CONVEYOR_NODE_ID,
CONVEYOR_CLUSTER__ELECTION_TIMEOUT_MS, ...), which override the settings file.

\b
Exit codes: 0 graceful shutdown, 1 runtime failure, 2 invalid settings,
3 cannot listen on an address, 4 unusable data directory,
5 cannot form or join the cluster.
"""


@click.command(help=_HELP, context_settings={"help_option_names": ["-h", "--help"]})
@click.option(
    "--config",
    "-c",
    type=click.Path(path_type=Path),
    help="Settings file. [default: config/router.yaml, if it exists]",
)
@click.option(
    "--node-id",
    "-n",
    help="This router's node ID, a number that is unique in the cluster. [required]",
)
@click.option(
    "--listen-addr",
    "-l",
    help="Address to listen on for sidecars and clients. [default: 127.0.0.1:50051]",
)
@click.option(
    "--raft-addr", help="Address to listen on for the other routers. [default: 127.0.0.1:50052]"
)
@click.option(
    "--peers",
    help=("Comma-separated Raft addresses of the other routers. [default: a single-node cluster]"),
)
@click.option(
    "--join",
    metavar="TOKEN",
    help=(
        "Join a secured cluster with a token from `conveyor token create --router`. Use @FILE to "
        "read the token from a file."
    ),
)
@click.option("--data-dir", help="Directory for this router's log and state. [default: ./data]")
@click.option(
    "--advertise-addr", help="Address to advertise to clients. [default: the listen address]"
)
@click.option(
    "--advertise-raft-addr",
    help="Address to advertise to the other routers. [default: the Raft address]",
)
@click.version_option(VERSION, prog_name="conveyor-router")
def main(config: Path | None, **flags: str | None) -> None:
    """Start a router. See `_HELP`."""
    forbid_core_dumps()  # The Raft process inherits this.
    with forked_raft_process():  # Fork before logging starts its thread.
        _start(config, flags)


def _start(config: Path | None, flags: Mapping[str, str | None]) -> None:
    """Load the settings and run the router until it stops."""
    take_standard_error()
    notices: list[str] = []
    try:
        live = LiveSettings.load(RouterSettings, file=config, flags=flags, notify=notices.append)
    except ConfigError as error:
        _refuse(str(error), EXIT_SETTINGS)
    settings = live.present
    for notice in notices:
        click.echo(f"conveyor-router: {notice}", err=True)
    name = settings.telemetry.service_name or process_name("conveyor-router", os.environ)
    fields = {"service": name, "node_id": settings.node_id}
    live.on_change(
        lambda now: configure_logging(level=now.log.level, form=now.log.format, fields=fields)
    )
    telemetry = configure_telemetry(
        name,
        version=VERSION,
        instance_id=str(settings.node_id),
        endpoint=settings.telemetry.otlp_endpoint,
    )
    try:
        run_process(_run(live))
    except ConfigError as error:
        _refuse(str(error), EXIT_SETTINGS)
    except (ListenError, RaftListenError) as error:
        _refuse(str(error), EXIT_ADDRESS)
    except StorageError as error:
        _refuse(str(error), EXIT_DATA)
    except FormationError as error:
        _refuse(str(error), EXIT_FORMATION)
    except NodeStopped as error:
        _refuse(str(error), _code_of(error))
    except RaftError as error:
        _refuse(str(error), EXIT_STOPPED_BY_ITSELF)
    finally:
        telemetry.shutdown()


def _code_of(error: NodeStopped) -> int:
    if isinstance(error.__cause__, FormationError):
        return EXIT_FORMATION
    return EXIT_DATA if isinstance(error.__cause__, StorageError) else EXIT_STOPPED_BY_ITSELF


async def _run(live: LiveSettings[RouterSettings]) -> None:
    async with (
        stop_signals(until_exit=True, reload=live.look_soon) as stopping,
        live.followed(),
    ):
        await RouterProcess(live.present, version=VERSION, live=live).run(stopping)


def _refuse(message: str, code: int) -> None:
    """Print an error and exit with `code`."""
    click.echo(f"conveyor-router: {message}", err=True)
    sys.exit(code)


if __name__ == "__main__":
    main()
