"""`conveyor checkpoint`: save and restore a pipeline's positions and state."""

import contextlib
import signal
import sys
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NoReturn

import click

from conveyor_cli.arguments.durations import DurationParam
from conveyor_cli.arguments.qualified_names import qualified_pipeline, split_name
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.output import print_data
from conveyor_cli.errors import CommandFailed, ExitCode
from conveyor_operations.checkpoints.file import SavedStage
from conveyor_operations.checkpoints.locations import (
    AnyCheckpoint,
    listed,
    read,
)
from conveyor_operations.checkpoints.progress import Progress
from conveyor_operations.checkpoints.restoring import restore
from conveyor_operations.checkpoints.saving import Saved, Saver
from conveyor_operations.overview.figures import counted, typed_name
from conveyor_operations.pipelines.positions import position_text
from conveyor_operations.pipelines.reference import PipelineRef
from conveyor_raft.cli.lazy_group import examples
from conveyor_raft.cli.output import print_table, size_of, time_of
from conveyor_registry.model import DEFAULT_NAMESPACE

DEFAULT_DIRECTORY = Path("checkpoints")
REPORT_S = 30.0
"""How often to repeat the checkpoint report, so that a new leader receives it too."""

wait_option = click.option(
    "--wait",
    "drain_timeout_s",
    type=DurationParam(),
    default="5m",
    show_default=True,
    help="How long the pipeline may take to drain its in-flight records.",
)


@click.group(
    epilog=examples(
        "conveyor checkpoint trigger shop",
        "conveyor checkpoint ls",
        "conveyor checkpoint restore checkpoints/default/shop/20261221T160000Z.checkpoint",
    ),
)
def checkpoint() -> None:
    """Save and restore a pipeline's source positions and transform state."""


@checkpoint.command(
    epilog=examples(
        "conveyor checkpoint trigger shop",
        "conveyor checkpoint trigger shop --to before-the-upgrade.checkpoint",
        "conveyor checkpoint trigger shop --to s3://backups/prod --every 1h --keep 24",
    ),
)
@click.argument("pipeline", metavar="[NAMESPACE/]PIPELINE")
@click.option(
    "-n", "--namespace", default=DEFAULT_NAMESPACE, show_default=True, help="The namespace."
)
@click.option(
    "--to",
    "target",
    default=f"{DEFAULT_DIRECTORY}/",
    show_default=True,
    metavar="FILE|DIRECTORY/|URL",
    help="A new file, or a directory or s3://BUCKET/PREFIX for incremental checkpoints.",
)
@click.option(
    "--every",
    "every_s",
    type=DurationParam(),
    help="Take a checkpoint at this interval until the command is stopped.",
)
@click.option(
    "--keep",
    type=click.IntRange(min=1),
    help="Keep only this many of the pipeline's newest checkpoints in the directory or bucket.",
)
@wait_option
@connected_command
@qualified_pipeline
def trigger(
    context: CommandContext,
    *,
    pipeline: str,
    namespace: str,
    target: str,
    every_s: float | None,
    keep: int | None,
    drain_timeout_s: float,
) -> None:
    """Take a checkpoint of a pipeline.

    The command reads the transforms' state while the pipeline runs. For a directory or bucket, it
    reads only the changes since the previous checkpoint. It then pauses the pipeline briefly, waits
    for in-flight records to drain, and reads the remaining changes. A checkpoint does not include
    tables that a handler writes itself, or the output of sinks.
    """
    saver = Saver(PipelineRef(namespace, pipeline), target, _say, every_s or 0.0)
    if not saver.is_incremental and (every_s or keep):
        raise click.UsageError(f"--every and --keep need a directory or a URL, such as {target}/")
    stop_gracefully_on_sigterm()
    reporter = saver.reporter

    def taken() -> None:
        _tell(context, context.run(lambda client: saver.save(client, drain_timeout_s)))
        if keep is not None:
            context.run(lambda client: saver.prune(client, keep))

    if every_s:
        try:
            _repeat(taken, every_s, lambda: context.run(reporter.tell))
        finally:
            with contextlib.suppress(CommandFailed):
                context.run(reporter.stop)
    taken()


def _repeat(
    taken: Callable[[], None], every_s: float, meanwhile: Callable[[], None] = lambda: None
) -> NoReturn:
    """Take checkpoints at an interval until interrupted, continuing after failures."""
    try:
        while True:
            next_s = time.monotonic() + every_s
            try:
                taken()
            except CommandFailed as failure:
                failure.show()
            while next_s - time.monotonic() > REPORT_S:
                time.sleep(REPORT_S)
                with contextlib.suppress(CommandFailed):
                    meanwhile()
            time.sleep(max(0.0, next_s - time.monotonic()))
    except KeyboardInterrupt:
        raise click.exceptions.Exit(int(ExitCode.INTERRUPTED)) from None


def stop_gracefully_on_sigterm() -> None:
    """Handle SIGTERM like Ctrl-C, so that a pipeline paused by this process is resumed."""
    if threading.current_thread() is threading.main_thread():
        # A script's `&` makes the process ignore SIGINT, which would disable SIGTERM below too.
        signal.signal(signal.SIGINT, signal.default_int_handler)
        signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))


def _tell(context: CommandContext, saved: Saved) -> None:
    name, found, paused_s = saved
    if context.output == "table":
        new = f"{size_of(found.new_bytes)} new of " if found.new_bytes < found.size else ""
        entries = counted(sum(found.entries.values()), "new state entry", "new state entries")
        click.echo(
            f"{name}: {counted(len(found.header.positions), 'position')}, {entries}, "
            f"{new}{size_of(found.size)}; the pipeline was paused for "
            f"{paused_s:.1f} s"
        )
        return
    seconds = round(paused_s, 3)
    print_data({"name": name, **_data(found), "rested_seconds": seconds}, context.output)


def _say(line: str) -> None:
    click.echo(line, err=True)


@checkpoint.command(
    epilog=examples("conveyor checkpoint ls", "conveyor checkpoint ls s3://backups/prod"),
)
@click.argument("place", default=f"{DEFAULT_DIRECTORY}", metavar="[DIRECTORY|URL]")
@connected_command
def ls(context: CommandContext, *, place: str) -> None:
    """List the checkpoints in a directory or bucket, newest first, without contacting a cluster."""
    found = listed(place)
    if context.output == "table":
        if not found:
            click.echo(f"no checkpoints in {place}", err=True)
            return
        print_table(
            ["NAME", "PIPELINE", "TAKEN", "NEW", "SIZE"],
            [
                (
                    one.name,
                    one.pipeline or "corrupt",
                    time_of(one.taken_ms),
                    size_of(one.new_bytes),
                    size_of(one.size),
                )
                for one in found
            ],
        )
        return
    items = [
        {
            "name": one.name,
            "whole": bool(one.pipeline),
            "pipeline": one.pipeline,
            "taken_at": time_of(one.taken_ms),
            "new_bytes": one.new_bytes,
            "size": one.size,
        }
        for one in found
    ]
    print_data({"kind": "CheckpointList", "items": items}, context.output)


@checkpoint.command(
    epilog=examples(
        "conveyor checkpoint describe checkpoints/default/shop/20261221T160000Z.checkpoint"
    ),
)
@click.argument("name", metavar="FILE|NAME")
@connected_command
def describe(context: CommandContext, *, name: str) -> None:
    """Show a checkpoint's positions and state sizes; with -o yaml, also its pipeline document."""
    with read(name) as found:
        _describe(context, name, found)


def _describe(context: CommandContext, name: str, found: AnyCheckpoint) -> None:
    if context.output != "table":
        print_data({"name": name, **_data(found)}, context.output)
        return
    header = found.header
    click.echo(
        f"{header.pipeline} at {time_of(header.taken_ms)}: {size_of(found.size)},"
        f" {size_of(found.new_bytes)} of it new"
    )
    print_table(
        ["SOURCE", "PARTITION", "POSITION"],
        [(one["stage"], one["partition"], one["position"]) for one in _positions(found)],
    )
    if header.stages:
        click.echo()
        print_table(
            ["TRANSFORM", "NEW ENTRIES", "ALSO WRITES"],
            [
                (one.stage, found.entries.get(one.stage, 0), "own tables" if one.own_tables else "")
                for one in header.stages
            ],
        )


@checkpoint.command(
    name="restore",
    epilog=examples(
        "conveyor checkpoint restore checkpoints/default/shop/20261221T160000Z.checkpoint",
        "conveyor checkpoint restore FILE --document     also restore the pipeline's document",
    ),
)
@click.argument("saved", metavar="FILE|NAME")
@click.option(
    "--pipeline", default="", help="Restore into this pipeline instead of the one that was saved."
)
@click.option(
    "--document",
    is_flag=True,
    help="Also apply the pipeline document that the checkpoint contains.",
)
@click.option(
    "--without",
    multiple=True,
    metavar="STAGE",
    help="Skip a stateful stage that the pipeline no longer has. Repeatable.",
)
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@wait_option
@connected_command
def restore_command(
    context: CommandContext,
    *,
    saved: str,
    pipeline: str,
    document: bool,
    without: Sequence[str],
    yes: bool,
    drain_timeout_s: float,
) -> None:
    """Reset a pipeline's source positions and transform state to a checkpoint.

    The pipeline is paused during the restore. Records after the saved positions are read again as
    new records, so even exactly-once sinks write them again. To avoid duplicates, remove what the
    sinks have written since the checkpoint.
    """
    with read(saved) as found:
        namespace, _, name = found.header.pipeline.partition("/")
        place = PipelineRef(*split_name(pipeline or name, namespace))
        moment = time_of(found.header.taken_ms)
        if not yes and sys.stdin.isatty():
            click.confirm(f"Restore pipeline {place.name} to {moment}?", abort=True, err=True)
        progress = Progress(_say)
        runs, paused_s, _ = context.run(
            lambda client: restore(
                client,
                found,
                place,
                drain_timeout_s,
                progress,
                with_document=document,
                without=without,
            )
        )
    if context.output == "table":
        paused = f"stays paused; `conveyor resume {typed_name(str(place))}` resumes it from"
        click.echo(f"pipeline {place.name} {'resumes from' if runs else paused} {moment}")
    else:
        data = {
            "kind": "CheckpointRestored",
            "pipeline": str(place),
            "name": saved,
            "enabled": runs,
            "rested_seconds": round(paused_s, 3),
        }
        print_data(data, context.output)


def _data(found: AnyCheckpoint) -> dict[str, Any]:
    return {
        "kind": "Checkpoint",
        "pipeline": found.header.pipeline,
        "taken_at": time_of(found.header.taken_ms),
        "positions": _positions(found),
        "stages": [
            {
                **one.model_dump(include=set(SavedStage.model_fields)),
                "new_entries": found.entries.get(one.stage, 0),
            }
            for one in found.header.stages
        ],
        "new_bytes": found.new_bytes,
        "size": found.size,
        "document": found.header.document,
    }


def _positions(found: AnyCheckpoint) -> list[dict[str, Any]]:
    return [
        {
            "stage": one.stage,
            "partition": one.partition,
            "ordinal": one.ordinal,
            "position": position_text(one.message()) or "the beginning",
        }
        for one in found.header.positions
    ]
