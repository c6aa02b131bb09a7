"""`conveyor dlq edit`: change a dead letter's record before it is redriven."""

import os
import sys
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from typing import BinaryIO

import click

from conveyor_cli.arguments.qualified_names import qualified_pipeline
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.output import print_data
from conveyor_cli.errors import shown
from conveyor_grpc.wire.dead_letters_pb2 import Letter
from conveyor_operations.dead_letters import data, payloads
from conveyor_operations.dead_letters.editing import Edit, StoredLetter, editable_record
from conveyor_operations.errors import RejectedError
from conveyor_operations.identity import sidecar_channel
from conveyor_raft.cli.lazy_group import examples
from conveyor_registry.model import DEFAULT_NAMESPACE

_FILE_BYTES_MAX = 64 * 1024 * 1024
"""Above the record size limit, because a table is larger as JSON."""
_NO_EVENT_TIME = (
    "warning: this record failed at its source and has no event time, so a window would count it "
    "at the time of the redrive. If the pipeline uses event times or keys, edit it again with "
    "--event-time and --key."
)


@click.command(
    epilog=examples(
        "conveyor dlq edit flights 17@sidecar-1",
        "conveyor dlq edit flights 17@sidecar-1 --file fixed.json",
        "conveyor dlq edit flights 17@sidecar-1 --key JFK --header carrier=AA",
        "conveyor dlq edit flights 17@sidecar-1 --revert",
    ),
)
@click.argument("pipeline", metavar="[NAMESPACE/]PIPELINE")
@click.argument("letter", metavar="NUMBER@SIDECAR")
@click.option(
    "-n", "--namespace", default=DEFAULT_NAMESPACE, show_default=True, help="The namespace."
)
@click.option(
    "-f", "--file", type=click.File("rb"), help="Read the payload from this file; - is stdin."
)
@click.option("--key", help="Set the record's key.")
@click.option("--header", multiple=True, metavar="NAME=VALUE", help="Set a header. Repeatable.")
@click.option("--remove-header", multiple=True, metavar="NAME", help="Remove a header. Repeatable.")
@click.option(
    "--event-time",
    type=datetime.fromisoformat,
    metavar="TIME",
    help="Set the event time, such as 2026-01-31T12:00:00Z.",
)
@click.option("--force", is_flag=True, help="Store the payload without validating it.")
@click.option("--revert", is_flag=True, help="Restore the original record.")
@connected_command
@qualified_pipeline
def edit(
    context: CommandContext,
    *,
    pipeline: str,
    letter: str,
    namespace: str,
    file: BinaryIO | None,
    key: str | None,
    header: Sequence[str],
    remove_header: Sequence[str],
    event_time: datetime | None,
    force: bool,
    revert: bool,
) -> None:
    """Change a dead letter's record before you redrive it.

    Without options, the payload opens in $VISUAL or $EDITOR: a table as one JSON row per line, and
    a binary payload in hexadecimal. JSON must stay valid, and a row must fit its columns. The
    record keeps its ID, and `conveyor dlq show --original` shows it as it was.
    """
    headers = {**dict(map(_header, header)), **dict.fromkeys(remove_header)} or None
    new_key = None if key is None else os.fsencode(key)
    wanted = Edit(None, new_key, headers, event_time, force, revert)
    stored = StoredLetter(f"{namespace}/{pipeline}", letter, sidecar_channel, context.timeout_s)
    before = context.run(stored.read)

    def save(payload: bytes | None) -> Letter:
        change = replace(wanted, payload=payload)
        return context.run(lambda client: stored.edit(client, change, data.digest(before)))

    if file is not None:
        after = save(_read(file))
    elif wanted == Edit(force=force):
        after = _in_editor(before, save, force=force)
    else:
        after = save(None)
    changed = after.record != before.record
    if lacks_event_time(after):
        click.echo(_NO_EVENT_TIME, err=True)
    if context.output != "table":
        result = {"kind": "DeadLetter", "changed": changed, **data.letter(letter, after)}
        print_data(result, context.output)
    elif changed:
        done = "edited" if after.HasField("edit") else "reverted"
        to = " --to STAGE" if after.stage == after.source_stage else ""
        command = f"conveyor dlq redrive {stored.pipeline} --letter {letter}{to}"
        click.echo(shown(f"dead letter {letter} {done}; send it with `{command}`"))
    else:
        click.echo(shown(f"dead letter {letter} unchanged"))


def lacks_event_time(letter: Letter) -> bool:
    """Return whether an edited record failed before its source could give it an event time."""
    if letter.stage != letter.source_stage or not letter.HasField("edit"):
        return False
    return not editable_record(letter).HasField("event_time")


def _header(text: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not (name and equals):
        raise click.UsageError(f"--header takes NAME=VALUE, not {text!r}")
    return name, value


def _read(file: BinaryIO) -> bytes:
    payload = file.read(_FILE_BYTES_MAX + 1)
    if len(payload) > _FILE_BYTES_MAX:
        raise RejectedError(
            f"the file has more than {_FILE_BYTES_MAX} bytes, too many for a record"
        )
    return payload


def _in_editor(letter: Letter, save: Callable[[bytes], Letter], *, force: bool) -> Letter:
    """Edit a payload in a private temporary file, which is kept if its changes are not saved."""
    is_interactive = sys.stdin.isatty()
    if not (is_interactive or os.environ.get("VISUAL") or os.environ.get("EDITOR")):
        raise click.UsageError("there is no terminal for an editor: give --file, with - for stdin")
    record = editable_record(letter)
    text, suffix = payloads.to_text(record), f".{payloads.form_of(record)}"
    with tempfile.NamedTemporaryFile(prefix="dead-letter-", suffix=suffix, delete=False) as handle:
        handle.write(text)
    draft, saved = Path(handle.name), None
    try:
        while saved is None:
            click.edit(filename=str(draft))
            try:
                payload = payloads.from_text(record, draft.read_bytes())
                payload = payloads.checked(record, payload, force=force)
            except RejectedError as error:
                question = f"{shown(error.message)}\nEdit it again?"
                if not (is_interactive and click.confirm(question, default=True, err=True)):
                    raise
            else:
                saved = save(payload)
    finally:
        if saved is None and draft.exists() and draft.read_bytes() != text:
            how = "; convert it with `xxd -r -p` for --file" if suffix == ".hex" else ""
            click.echo(f"your changes are kept in {draft}{how}", err=True)
        else:
            draft.unlink(missing_ok=True)
    return saved
