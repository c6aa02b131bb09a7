"""`conveyor prepare`: the step that a generated deployment runs before each start."""

import os
import signal
import time
from collections.abc import Callable
from pathlib import Path

import click

from conveyor_cli.commands.migrate import data_option
from conveyor_cli.deploy.preparing import RETRY_S, Issuer, Preparation, UndecidedError
from conveyor_cli.deploy.release import DESCRIPTION, Release
from conveyor_cli.deploy.volume import Volume
from conveyor_cli.dev.structured_log import StructuredLog
from conveyor_cli.errors import CommandFailed, failure_of
from conveyor_config import ConfigError
from conveyor_grpc.errors import ControlError
from conveyor_grpc.identity.authority import Authority
from conveyor_grpc.identity.credentials import IdentityError
from conveyor_operations.errors import OperationError
from conveyor_raft.cli.lazy_group import examples
from conveyor_raft.cli.options import PathParam
from conveyor_raft.errors import RaftError


@click.command(epilog=examples("conveyor prepare /opt/release --routers 127.0.0.1:7401"))
@click.argument("directory", type=PathParam(exists=True, file_okay=False))
@click.option("--routers", required=True, metavar="HOST:PORT[,…]", help="The deployment's routers.")
@data_option
@click.option("--apply", is_flag=True, help="Apply the manifests, once the services have started.")
@click.option(
    "--wait",
    is_flag=True,
    help="For pods: wait for `conveyor migrate` instead of failing, or stay alive after --apply.",
)
def prepare(directory: Path, routers: str, data: Path, *, apply: bool, wait: bool) -> None:
    """Prepare a generated deployment to start the release in DIRECTORY.

    The files from `conveyor generate` run this command for you. It waits for the routers, gives
    them imported positions, and updates the code in the data directory. If the manifests have
    changed, it pauses the pipelines until a second run with --apply.

    With CONVEYOR_SECURITY__CA and CONVEYOR_SECURITY__CA_KEY, it issues the sidecar's certificate.
    """
    try:
        release = Release.model_validate_json((directory / DESCRIPTION).read_bytes())
        issuer = _issuer()
    except (OSError, ValueError) as error:
        raise CommandFailed(f"cannot read the release or the authority: {error}") from None
    if missing := [name for name in release.variables if name not in os.environ]:
        raise CommandFailed(
            f"the project needs variables that are not set: {', '.join(missing)}",
            next_move="set them in project.env, even if to an empty value",
        )
    if os.getpid() == 1:  # A container's first process ignores signals that have no handler.
        signal.signal(signal.SIGTERM, signal.default_int_handler)
    log, reported = StructuredLog("text"), ""
    preparation = Preparation(release, directory, Volume(data), routers.split(","), issuer, log)
    step = preparation.after_start if apply else preparation.before_start
    while reason := _attempt(step, wait=wait):
        if reason != reported:
            log.say("prepare", reason, "yellow")
        reported = reason
        time.sleep(RETRY_S)
    log.say("prepare", "the manifests are applied" if apply else "the project can start")
    if apply and wait:
        signal.pause()


def _attempt(step: Callable[[], None], *, wait: bool) -> str:
    """Return why the step must be retried, or an empty string if it is complete."""
    try:
        step()
    except UndecidedError as error:
        if not wait:
            raise
        return f"waiting: {error.message}; {error.next_move}"
    except (ControlError, RaftError) as error:
        # systemd would not retry the start of the project if this step failed during an outage.
        return f"waiting for the routers: {error}"
    except (ConfigError, OperationError) as error:
        raise failure_of(error) from None
    except IdentityError as error:
        raise CommandFailed(str(error), next_move="restart the whole project") from None
    return ""


def _issuer() -> Issuer | None:
    ca, key = os.getenv("CONVEYOR_SECURITY__CA"), os.getenv("CONVEYOR_SECURITY__CA_KEY")
    if not (ca and key):
        return None
    certificates = Path(ca).read_bytes()
    return Issuer(certificates, Authority.load(certificates, Path(key).read_bytes()))
