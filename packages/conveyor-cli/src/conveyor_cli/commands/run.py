"""`conveyor run`: run a project in production on one machine."""

import logging
import os
import sys
from pathlib import Path
from typing import Any, Literal

import click

from conveyor_cli.arguments.durations import DurationParam
from conveyor_cli.commands.dev import project_options
from conveyor_cli.errors import CommandFailed, ExitCode
from conveyor_raft.cli.lazy_group import examples


@click.command(
    epilog=examples(
        "conveyor run shop",
        "conveyor run shop --timeout 50m --allow-dead-letters",
        "conveyor run /opt/shop --state-dir /var/lib/shop --keep-running",
    )
)
@project_options
@click.option("--timeout", type=DurationParam(), help="Stop after this long, such as 50m.")
@click.option(
    "--stall-timeout",
    type=DurationParam(),
    default="2m",
    show_default=True,
    help="How long a pipeline may fail to start, or a bounded one may fail without progress.",
)
@click.option("--keep-running", is_flag=True, help="Do not exit when pipelines complete or stall.")
@click.option("--allow-dead-letters", is_flag=True, help="Exit with 0 despite dead letters.")
@click.option(
    "--replay",
    is_flag=True,
    help="Run completed pipelines from the start, with empty state. Sinks write everything again.",
)
@click.option(
    "--log-format",
    type=click.Choice(["json", "text"]),
    help="The format of the log on standard error. [default: text on a terminal, otherwise json]",
)
def run(
    *,
    path: Path,
    state_dir: Path | None,
    processes: bool,
    policy: Path | None,
    log_format: Literal["json", "text"] | None,
    **options: Any,
) -> None:
    """Run a project in production on this machine, as a service or a scheduled job.

    Runs the same processes as `conveyor dev`, and continues from the same progress. It reloads
    nothing, restarts processes that exit, and shuts down gracefully on SIGTERM. If all sources are
    bounded, it exits when the pipelines have completed, and the next run reads what is new.

    \b
    Exit codes:
      0    all pipelines completed, or unbounded ones were stopped by a signal
      1    the code, a manifest or .env is invalid
      3    the project has no pipeline
      4    the router, the sidecar or the state directory is unusable
      5    completed, but the dead letters could not be counted
      7    completed, but dead letters are stored
      8    a pipeline could not start or continue (--stall-timeout)
      75   the project is already running
      124  --timeout expired
      143  SIGTERM arrived before a bounded pipeline completed (130 for Ctrl-C)
    """  # noqa: D301 - click's marker for a verbatim paragraph
    # These imports are slow, and no other command needs them.
    from conveyor_cli.dev.env_file import read_env  # noqa: PLC0415
    from conveyor_cli.dev.environment import project_environment  # noqa: PLC0415
    from conveyor_cli.dev.launch import launch, required_project  # noqa: PLC0415
    from conveyor_cli.dev.local_session import Setup  # noqa: PLC0415
    from conveyor_cli.dev.run_session import RunOptions, RunSession, RunStatus  # noqa: PLC0415
    from conveyor_cli.dev.state_directory import AlreadyRunningError  # noqa: PLC0415
    from conveyor_cli.dev.structured_log import StructuredLog  # noqa: PLC0415
    from conveyor_cli.processes import ProcessFailedError  # noqa: PLC0415
    from conveyor_config import ConfigError  # noqa: PLC0415
    from conveyor_sdk.log_lines import flush_standard_error  # noqa: PLC0415

    log = StructuredLog(log_format or ("text" if sys.stderr.isatty() else "json"))
    try:
        project = required_project(path)
        with project_environment(read_env(project.directory), keeps_settings=True) as withheld:
            os.environ.setdefault("CONVEYOR_LOG__LEVEL", "warning")
            setup = Setup(project, state_dir, processes, policy, withheld)
            session = launch(lambda port: RunSession(setup, log, port, RunOptions(**options)))
        code, message = session.outcome
    except AlreadyRunningError as error:
        code, message = RunStatus.ALREADY_RUNNING, str(error)
    except ProcessFailedError as error:
        code, message = ExitCode.UNAVAILABLE, str(error)
    except ConfigError as error:
        code, message = ExitCode.REFUSED, str(error)
    except CommandFailed as error:
        code, message = error.exit_code, "; ".join(filter(None, (error.message, error.next_move)))
    log.event(logging.ERROR if code else logging.INFO, "conveyor", message, exit_code=int(code))
    flush_standard_error()
    sys.exit(int(code))
