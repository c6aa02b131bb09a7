"""The actions that edit a dead letter's payload. They share their code with `conveyor dlq edit`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from conveyor_grpc.errors import InvalidRequestError, NotReadyError, RefusedError
from conveyor_operations.dead_letters import payloads
from conveyor_operations.dead_letters.data import digest
from conveyor_operations.dead_letters.editing import Edit, StoredLetter, editable_record
from conveyor_operations.errors import MissingError, OperationError, RejectedError
from conveyor_operations.overview.figures import Data
from conveyor_router.dashboard.actions import ActionParameters
from conveyor_router.dashboard.delegated_client import TIMEOUT_S, DelegatedClient

TEXT_BYTES_MAX = 64 << 10


async def read_draft(
    delegate: DelegatedClient, pipeline: str, parameters: ActionParameters
) -> Data:
    """Return a payload as editable text, and the digest that `edit_letter` requires."""
    with _stored(delegate, pipeline, parameters) as stored:
        async with delegate.admin() as client:
            letter = await stored.read(client)
        record = editable_record(letter)
        text = None if record.HasField("table") else payloads.to_text(record)
        # A browser's text field silently removes carriage returns.
        if text is None or len(text) > TEXT_BYTES_MAX or b"\r" in text:
            raise RefusedError(
                "the dashboard cannot edit tables, large payloads or text with carriage returns; "
                f"run `conveyor dlq edit {pipeline} {stored.name}`"
            )
        return {"text": text.decode(), "form": payloads.form_of(record), "digest": digest(letter)}


async def edit_letter(
    delegate: DelegatedClient, pipeline: str, parameters: ActionParameters
) -> Data:
    """Replace a payload or restore the original, unless the dead letter has changed meanwhile."""
    with _stored(delegate, pipeline, parameters) as stored:
        if not parameters.digest:
            raise InvalidRequestError("the request must have the dead letter's digest")
        async with delegate.admin() as client:
            edit = Edit(revert=True)
            if parameters.text is not None:
                record = editable_record(await stored.read(client))
                edit = Edit(payload=payloads.from_text(record, parameters.text.encode()))
            return {"digest": digest(await stored.edit(client, edit, parameters.digest))}


@contextmanager
def _stored(
    delegate: DelegatedClient, pipeline: str, parameters: ActionParameters
) -> Iterator[StoredLetter]:
    """Yield the selected dead letter, and convert errors to those that have an HTTP status."""
    if len(parameters.letters) != 1:
        raise InvalidRequestError("the request must name exactly one dead letter")
    try:
        yield StoredLetter(pipeline, parameters.letters[0], delegate.sidecar, TIMEOUT_S)
    except OperationError as error:
        kind = RefusedError if isinstance(error, RejectedError | MissingError) else NotReadyError
        has_hint = error.hint not in {"", payloads.FORCE_HINT}
        raise kind(f"{error.message}; {error.hint}" if has_hint else error.message) from error
