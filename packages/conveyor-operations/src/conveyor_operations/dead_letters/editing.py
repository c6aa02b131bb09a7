"""Read and edit a single dead letter."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime

from conveyor_grpc.clients import DeadLettersClient, RouterAdminClient
from conveyor_grpc.clients.old_servers import is_unimplemented
from conveyor_grpc.wire import dead_letters_pb2 as wire
from conveyor_operations.dead_letters import payloads
from conveyor_operations.dead_letters.data import digest, record_data
from conveyor_operations.dead_letters.requests import require_responses
from conveyor_operations.dead_letters.sidecars import (
    AWAY,
    Connect,
    Holder,
    Wanted,
    ask,
    letter_name,
    possible_holders,
)
from conveyor_operations.errors import IndeterminateError, MissingError, RejectedError
from conveyor_operations.overview.figures import dead_letters_command
from conveyor_operations.results import DeadLetter
from conveyor_sdk.carrier import RECORD_BYTES_MAX
from conveyor_sdk.wire.record_pb2 import Record


@dataclass(frozen=True, slots=True)
class Edit:
    """The changes to a record; see `AsyncClient.edit_dead_letter`."""

    payload: bytes | None = None
    key: bytes | None = None
    headers: Mapping[str, str | None] | None = None
    event_time: datetime | None = None
    force: bool = False
    revert: bool = False

    def applied(self, found: wire.Letter) -> bytes:
        """Return the edited record, serialized.

        Raises:
            RejectedError: The changes are invalid.
        """
        record = editable_record(found)
        if record.HasField("table") and (self.key is not None or self.event_time is not None):
            raise RejectedError("a table's keys and event times are in its rows; edit the payload")
        if self.payload is not None:
            record.payload = payloads.checked(record, self.payload, force=self.force)
        if self.key is not None:
            record.key = self.key
        if self.event_time is not None:
            if self.event_time.utcoffset() is None:
                raise RejectedError("the event time needs a time zone, as in 2026-01-31T12:00:00Z")
            record.event_time.FromDatetime(self.event_time)
            record.ClearField("event_time_lost_by")
        for name, value in (self.headers or {}).items():
            if value is not None:
                record.headers[name] = value
            elif name in record.headers:
                del record.headers[name]
            else:
                raise RejectedError(f"the record has no header {name!r} to remove")
        if (size := record.ByteSize()) > RECORD_BYTES_MAX:
            raise RejectedError(
                f"the record would have {size} bytes; the limit is {RECORD_BYTES_MAX}"
            )
        if record == editable_record(found):
            return found.record
        return record.SerializeToString(deterministic=True)


def editable_record(found: wire.Letter) -> Record:
    """Return a dead letter's record, or raise `RejectedError` if it could not be redriven."""
    if not found.record and found.HasField("edit"):
        raise RejectedError("the stored edit is corrupt", "restore the original with --revert")
    if not found.record or found.kind == "oversize":
        raise RejectedError(
            "this dead letter cannot be edited: its record is oversize or was not stored",
            "push a corrected record, or fix the source and seek",
        )
    return Record.FromString(found.record)


@dataclass(frozen=True, slots=True)
class StoredLetter:
    """Refers to the dead letter `name`, of the form `NUMBER@SIDECAR`, of `namespace/pipeline`."""

    pipeline: str
    name: str
    connect: Connect
    timeout_s: float

    async def read(self, client: RouterAdminClient, *, original: bool = False) -> wire.Letter:
        """Return the dead letter, with its current or its original record.

        Raises:
            MissingError: It does not exist.
            UnavailableError: Its sidecar did not respond.
        """
        return await self._read(await self._holder(client), original=original)

    async def edit(self, client: RouterAdminClient, edit: Edit, expect: str = "") -> wire.Letter:
        """Edit the dead letter if it still has the digest `expect`, if given. Return the result.

        Raises:
            RejectedError: The edit is invalid, or the sidecar is too old.
            ControlError: The sidecar rejected the edit.
            IndeterminateError: The sidecar did not confirm the edit.
        """
        holder = await self._holder(client)
        current = await self._read(holder)
        base = await self._read(holder, original=True) if edit.revert else current
        request = wire.EditLetterRequest(
            pipeline=self.pipeline,
            number=current.number,
            expected_sha256=expect or digest(current),
            record=edit.applied(base),
        )
        if request.record == current.record and request.expected_sha256 == digest(current):
            return current
        async with self.connect(holder.endpoint) as channel:
            try:
                result = await DeadLettersClient(channel, timeout_s=self.timeout_s).edit(request)
            except AWAY as error:
                if is_unimplemented(error):
                    raise RejectedError(
                        f"sidecar {holder.sidecar_id} is too old to edit dead letters",
                        "upgrade it to 0.3.0 or later",
                    ) from error
                raise IndeterminateError(
                    f"sidecar {holder.sidecar_id} did not confirm the edit",
                    f"check with `conveyor dlq show {self.pipeline} {self.name}`",
                ) from error
        result.stage, result.group = current.stage, current.group  # The stage may be renamed.
        return result

    def result(self, found: wire.Letter) -> DeadLetter:
        """Convert a version of this dead letter for the clients."""
        record, is_edited = Record.FromString(found.record), found.HasField("edit")
        return DeadLetter(
            name=self.name,
            stage=found.stage,
            reason=found.reason,
            payload=record.payload if found.record else None,
            key=record.key,
            headers=dict(record.headers),
            event_time=record_data(record)["event_time"],
            digest=digest(found),
            edited_by=found.edit.by if is_edited else None,
            edited_at=found.edit.at.ToDatetime(UTC) if is_edited else None,
        )

    async def _holder(self, client: RouterAdminClient) -> Holder:
        try:
            number, sidecar_id = letter_name(self.name)
        except ValueError as error:
            raise RejectedError(str(error), self._missing().hint) from None
        for holder in await possible_holders(client, self.pipeline):
            if holder.sidecar_id == sidecar_id and number < 2**64:
                return holder
        raise self._missing()

    async def _read(self, holder: Holder, *, original: bool = False) -> wire.Letter:
        pages = await ask(
            [holder],
            Wanted(self.pipeline, letters=[self.name]),
            lambda one, selection: one.read(selection, letters_max=1, original=original),
            self.connect,
            timeout_s=self.timeout_s,
        )
        require_responses(self.pipeline, pages.away)
        if not (letters := pages.given[holder.sidecar_id].letters):
            raise self._missing()
        return letters[0]

    def _missing(self) -> MissingError:
        return MissingError(
            f"{self.pipeline} has no dead letter {self.name!r}",
            f"run `{dead_letters_command(self.pipeline)}` to list the dead letters",
        )
