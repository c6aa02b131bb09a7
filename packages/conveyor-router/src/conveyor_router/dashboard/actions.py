"""The actions on a pipeline's page: pause, resume, tap records, read logs and manage dead letters.

They share their code with `conveyor pause`, `resume`, `dlq` and `tap`. Long-running actions stream
their progress. If the browser disconnects, no more records are sent, but those in flight complete.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections import deque
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial

from conveyor_grpc.errors import ControlError, InvalidRequestError, NotReadyError
from conveyor_grpc.wire import admin_pb2
from conveyor_grpc.wire import dead_letters_pb2 as wire
from conveyor_grpc.wire.taps_pb2 import TappedRecord, TapRequest
from conveyor_operations.dead_letters.data import groups, letter, record_data, text_of
from conveyor_operations.dead_letters.sidecars import (
    Answers,
    Holder,
    Wanted,
    ask,
    possible_holders,
    redrive,
    redrive_request,
)
from conveyor_operations.logs import read_logs
from conveyor_operations.overview.figures import Data, iso_of
from conveyor_operations.pipelines.pausing import enable
from conveyor_operations.table_records import table_summary
from conveyor_operations.taps import LOOK_MAX_S, passing, stages_shown
from conveyor_router.dashboard.delegated_client import TIMEOUT_S, DelegatedClient
from conveyor_sdk.wire.record_pb2 import Record

LETTERS_TOGETHER = 25
"""The page size for dead letters, per sidecar."""
TEXT_MAX = 16_384
"""The maximum number of payload characters sent to a browser."""
HEX_MAX = 256
"""The maximum number of bytes shown of a binary payload."""
RECORDS_TOGETHER = 50
"""The maximum number of tapped records in one event."""
TOGETHER_S = 0.5


@dataclass(frozen=True, slots=True)
class ActionParameters:
    """The parameters of an action.

    Attributes:
        stage: The stage whose dead letters or records to select.
        group: Select only the dead letters of this group.
        letters: Select only these dead letters.
        below: An exclusive upper bound on dead letter numbers, by sidecar. Sidecars that are not
            listed are excluded.
        start: The number at which to continue reading, by sidecar. None starts from the beginning.
        filter: A predicate, as on edges.
        version: The version of the manifest to show. 0 means the newest.
        text: The edited payload of a dead letter. None restores the original.
        digest: The digest that the dead letter must still have.
    """

    stage: str = ""
    group: str = ""
    letters: Sequence[str] = ()
    below: Mapping[str, int] | None = None
    start: Mapping[str, int] | None = None
    filter: str = ""
    version: int = 0
    text: str | None = None
    digest: str = ""

    @classmethod
    def of(cls, said: object) -> ActionParameters:
        """Validate a request body.

        Raises:
            InvalidRequestError: A field is unknown or has the wrong type.
        """
        if not isinstance(said, dict):
            raise InvalidRequestError("the request body must be a JSON object")
        for name, value in said.items():
            fits = _FORMS.get(name)
            if fits is None or not fits(value):
                raise InvalidRequestError(
                    f"the request field {name!r:.40} is unknown or has an invalid value"
                )
        return cls(**said)

    def wanted(self, pipeline: str) -> Wanted:
        """Return the selection of dead letters.

        Raises:
            InvalidRequestError: A dead letter ID is malformed.
        """
        try:
            return Wanted(pipeline, self.stage, self.group, self.filter, self.letters, self.below)
        except ValueError as error:
            raise InvalidRequestError(str(error)) from None


def _is_text(value: object) -> bool:
    return isinstance(value, str)


def _are_names(value: object) -> bool:
    return isinstance(value, list) and all(isinstance(one, str) for one in value)


def _are_numbers(value: object) -> bool:
    return value is None or (
        isinstance(value, dict)
        and all(type(one) is int and 0 <= one < 2**64 for one in value.values())
    )


_FORMS: Mapping[str, Callable[[object], bool]] = {
    "stage": _is_text,
    "group": _is_text,
    "filter": _is_text,
    "text": _is_text,
    "digest": _is_text,
    "letters": _are_names,
    "below": _are_numbers,
    "start": _are_numbers,
    "version": lambda value: type(value) is int,
}


async def switch(delegate: DelegatedClient, pipeline: str, *, enabled: bool) -> Data:
    """Pause or resume a pipeline."""
    namespace, _, name = pipeline.partition("/")
    async with delegate.admin() as client:
        answer = await enable(client, namespace, name, enabled=enabled)
    return {"changed": answer.outcome != admin_pb2.APPLY_OUTCOME_UNCHANGED}


async def read_letters(
    delegate: DelegatedClient, pipeline: str, parameters: ActionParameters
) -> Data:
    """Return the dead letter counts by cause, and a page of dead letters, oldest first."""
    wanted = parameters.wanted(pipeline)
    async with delegate.admin() as client:
        there = await possible_holders(client, pipeline)
    counted: Answers[wire.ListGroupsResponse] = await ask(
        there,
        Wanted(pipeline, parameters.stage),
        lambda one, selection: one.groups(selection),
        delegate.sidecar,
        timeout_s=TIMEOUT_S,
    )
    start, away = parameters.start, counted.away

    async def read(holder: Holder) -> Mapping[str, wire.ReadLettersResponse]:
        begin = 0 if start is None else start[holder.sidecar_id]
        answers = await ask(
            [holder],
            wanted,
            lambda one, chosen: one.read(chosen, from_number=begin, letters_max=LETTERS_TOGETHER),
            delegate.sidecar,
            timeout_s=TIMEOUT_S,
        )
        away.extend(answers.away)
        return answers.given

    answering = [one for one in there if one.sidecar_id in counted.given]
    going_on = [one for one in answering if start is None or one.sidecar_id in start]
    read_now = await asyncio.gather(*map(read, going_on))
    pages = {sidecar: page for given in read_now for sidecar, page in given.items()}
    return {
        "groups": [
            {name: one[name] for name in ("group", "cause", "reason", "letters", "last_at")}
            for one in groups(counted.given)
        ],
        "below": {sidecar: one.next_number for sidecar, one in counted.given.items()},
        "letters": [
            _letter(f"{one.number}@{sidecar}", one)
            for sidecar, page in pages.items()
            for one in page.letters
        ],
        "next": {
            sidecar: page.next_number
            for sidecar, page in pages.items()
            if page.HasField("next_number")
        },
        "away": _away(away),
        "complete": bool(there) and not away,
    }


async def drop_letters(
    delegate: DelegatedClient, pipeline: str, parameters: ActionParameters
) -> Data:
    """Permanently delete dead letters."""
    async with delegate.admin() as client:
        there = await possible_holders(client, pipeline)
    dropped = await ask(
        there,
        parameters.wanted(pipeline),
        lambda one, selection: one.drop(selection),
        delegate.sidecar,
        timeout_s=TIMEOUT_S,
    )
    return {"dropped": sum(dropped.given.values()), "away": _away(dropped.away)}


async def redrive_letters(
    delegate: DelegatedClient, pipeline: str, parameters: ActionParameters
) -> AsyncGenerator[Data]:
    """Redrive dead letters and yield the progress."""
    wanted = parameters.wanted(pipeline)
    async with delegate.admin() as client:
        replay = f"redrive-{secrets.token_hex(4)}"
        request = await redrive_request(client, pipeline, replay=replay)
        async with aclosing(redrive(client, wanted, request, delegate.sidecar)) as following:
            async for state in following:
                total = state.total
                yield {
                    "sent": total.sent,
                    "ended": total.ended,
                    "failed": total.failed,
                    "unfit": total.unfit,
                    "stray": total.stray,
                    "reason": total.reason,
                    "away": _away(state.away),
                }


async def watch_records(
    delegate: DelegatedClient, pipeline: str, parameters: ActionParameters
) -> AsyncGenerator[Data]:
    """Yield the records that pass through a stage, for a limited time."""
    namespace, _, name = pipeline.partition("/")
    async with delegate.admin() as client:
        stages = await stages_shown(client, namespace, name, parameters.stage)
        there = await possible_holders(client, pipeline)
    request = TapRequest(pipeline=pipeline, stages=stages, filter=parameters.filter)
    trouble: dict[str, str] = {}
    places = [one.endpoint for one in there if not one.is_gone]
    began = told = time.monotonic()
    yield {"seconds": LOOK_MAX_S}
    if not places:
        raise NotReadyError(f"no sidecar is registered for {pipeline}")
    looking = passing(places, request, delegate.sidecar, partial(_note_trouble, trouble))
    newest: deque[TappedRecord] = deque(maxlen=RECORDS_TOGETHER)
    passed = 0
    async with aclosing(looking) as following:
        async for some in following:
            passed += some.passed
            newest.extend(some.records)
            now = time.monotonic()
            if now - began > LOOK_MAX_S:
                return
            if now - told < TOGETHER_S:
                continue
            records = [_tapped(one) for one in newest]
            yield {"passed": passed, "records": records, "trouble": list(trouble.values())}
            told, passed = now, 0
            newest.clear()


async def recent_logs(
    delegate: DelegatedClient, pipeline: str, parameters: ActionParameters
) -> Data:
    """Return the recent log lines of a stage."""
    async with delegate.admin() as client:
        found = await read_logs(client, pipeline, parameters.stage, delegate.sidecar)
    return {"lines": found.lines, "unavailable": found.unavailable}


def _note_trouble(noted: dict[str, str], endpoint: str, error: ControlError) -> None:
    noted[endpoint] = f"records of the sidecar at {endpoint} may be missing: {error.message}"


def _away(away: Sequence[Holder]) -> list[Data]:
    return [{"sidecar": one.sidecar_id, "letters": one.letters} for one in away]


def _letter(name: str, found: wire.Letter) -> Data:
    data = letter(name, found)
    record = data["record"]
    if record is not None:
        del record["payload_base64"], record["payload_text"], record["payload_bytes"]
        record.update(_payload(Record.FromString(found.record)))
    return data


def _tapped(tapped: TappedRecord) -> Data:
    return {
        "at": iso_of(tapped.at),
        "stage": tapped.stage,
        "attempt": tapped.attempt,
        **record_data(tapped.record),
        **_payload(tapped.record),
    }


def _payload(record: Record) -> Data:
    """Return the start of a payload as unmodified text, or as hex if it is binary.

    A table is only described, because routers do not read Arrow.
    """
    payload = record.payload
    if record.HasField("table"):
        return {"bytes": len(payload), "text": table_summary(record), "hex": None, "cut": True}
    text = text_of(payload)
    return {
        "bytes": len(payload),
        "text": None if text is None else text[:TEXT_MAX],
        "hex": payload[:HEX_MAX].hex(" ") if text is None else None,
        "cut": len(payload) > HEX_MAX if text is None else len(text) > TEXT_MAX,
    }
