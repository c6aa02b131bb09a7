"""Send dead-letter requests to the sidecars that store a pipeline's dead letters.

The routers list the sidecars, which are then queried directly and concurrently. A sidecar that does
not respond is reported with the count from its last heartbeat, and does not affect the others. The
same applies if a different sidecar now runs at its address, as after a container was replaced. A
dead letter is named `NUMBER@SIDECAR`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from typing import Generic, TypeVar

from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import DeadLettersClient, RouterAdminClient
from conveyor_grpc.errors import (
    ControlError,
    DeadlineError,
    NotFoundError,
    NotReadyError,
    UnknownOutcomeError,
    UnreachableError,
)
from conveyor_grpc.wire import dead_letters_pb2 as wire
from conveyor_grpc.wire.admin_pb2 import PipelineStatusResponse
from conveyor_grpc.wire.dead_letters_pb2 import LetterSelection
from conveyor_grpc.wire.sidecar_pb2 import Sidecar
from conveyor_registry.model.storage_ids import identity

T = TypeVar("T")

Connect = Callable[[str], LeaderChannel]
"""Returns a channel to the sidecar at an address. The caller must close the channel."""

AWAY = (DeadlineError, NotReadyError, UnknownOutcomeError, UnreachableError)
"""The errors of an unavailable sidecar, including one that exits during the request."""
_COUNTS = ("sent", "repeated", "ended", "failed", "unfit", "stray")


@dataclass(frozen=True, slots=True)
class Holder:
    """A sidecar, with the number of the pipeline's dead letters in its last heartbeat."""

    sidecar_id: str
    endpoint: str
    letters: int
    successor: str = ""
    """The sidecar that now runs at this address, and must not be queried in its place."""
    renamed: Mapping[str, str] = field(default_factory=dict, compare=False)
    """The current ID of each renamed stage, by the name under which its dead letters are stored."""
    removed: bool = False
    """Whether the sidecar left the cluster with these dead letters, and so has no address."""

    @property
    def is_gone(self) -> bool:
        """Whether the sidecar no longer has an address."""
        return self.removed or bool(self.successor)


@dataclass(slots=True)
class Answers(Generic[T]):
    """The responses by sidecar ID, and the sidecars that did not respond."""

    given: dict[str, T] = field(default_factory=dict)
    away: list[Holder] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Wanted:
    """A selection of a pipeline's dead letters. All given criteria must match."""

    pipeline: str
    stage: str = ""
    group: str = ""
    filter: str = ""
    letters: Sequence[str] = ()
    below: Mapping[str, int] | None = None
    """If set, selects only these sidecars, and on each only dead letters with a lower number."""

    def __post_init__(self) -> None:
        """Validate the dead-letter names.

        Raises:
            ValueError: A name is not of the form `NUMBER@SIDECAR`.
        """
        for letter in self.letters:
            letter_name(letter)

    def on(
        self, sidecar_id: str, renamed: Mapping[str, str] | None = None
    ) -> LetterSelection | None:
        """Return the selection for one sidecar, or None if it cannot hold a match."""
        named = [letter_name(letter) for letter in self.letters]
        numbers = [number for number, holder in named if holder == sidecar_id]
        if named and not numbers:
            return None
        if self.below is not None and sidecar_id not in self.below:
            return None
        return LetterSelection(
            pipeline=self.pipeline,
            stage=self.stage,
            group=self.group,
            filter=self.filter,
            numbers=numbers,
            below=None if self.below is None else self.below[sidecar_id],
            renamed=renamed,
        )


def letter_name(text: str) -> tuple[int, str]:
    """Split a dead letter's name into its number and sidecar.

    Raises:
        ValueError: The name is not of the form `NUMBER@SIDECAR`.
    """
    number, _, holder = text.partition("@")
    if not number.isdecimal() or not holder:
        raise ValueError(f"{text!r} is not a dead letter's name; use NUMBER@SIDECAR")
    return int(number), holder


async def possible_holders(client: RouterAdminClient, pipeline: str) -> list[Holder]:
    """Return the sidecars in a pipeline's namespace, and any others that hold its dead letters."""
    namespace, _, name = pipeline.partition("/")
    sidecars = [resource.sidecar for resource in (await client.list("Sidecar")).resources]
    latest = {one.endpoint: one.sidecar_id for one in sorted(sidecars, key=_heard_ms)}
    status = PipelineStatusResponse()
    with suppress(NotFoundError):  # Dead letters outlive their pipeline.
        status = await client.pipeline_status(name, namespace=namespace)
    ids = status.summary.storage_ids
    renamed = {identity(ids, stage): stage for stage in ids}
    found = []
    for one in sidecars:
        held = [count.records for count in one.dead_letters if count.pipeline == pipeline]
        if not held and one.namespace != namespace:
            continue
        there = latest[one.endpoint]
        successor = "" if there == one.sidecar_id else there
        found.append(Holder(one.sidecar_id, one.endpoint, sum(held), successor, renamed))
    removed = [one for one in status.silent_sidecars if one.removed]
    return [
        *found,
        *(Holder(one.sidecar_id, "", one.dead_letters, removed=True) for one in removed),
    ]


def _heard_ms(sidecar: Sidecar) -> int:
    """Return the time of a sidecar's latest registration or heartbeat."""
    return max(sidecar.registered_at.ToMilliseconds(), sidecar.last_heartbeat.ToMilliseconds())


async def ask(
    asked: Iterable[Holder],
    wanted: Wanted,
    question: Callable[[DeadLettersClient, LetterSelection], Awaitable[T]],
    connect: Connect,
    *,
    timeout_s: float,
) -> Answers[T]:
    """Send a request concurrently to every sidecar that may hold matching dead letters.

    Raises:
        ControlError: A sidecar rejected the request.
    """
    answers: Answers[T] = Answers()

    async def one(holder: Holder, selection: LetterSelection) -> None:
        if holder.is_gone:
            answers.away.append(holder)
            return
        async with connect(holder.endpoint) as channel:
            try:
                client = DeadLettersClient(channel, timeout_s=timeout_s)
                answers.given[holder.sidecar_id] = await question(client, selection)
            except AWAY:
                answers.away.append(holder)

    selections = [(holder, wanted.on(holder.sidecar_id, holder.renamed)) for holder in asked]
    outcomes = await asyncio.gather(
        *(one(holder, selection) for holder, selection in selections if selection is not None),
        return_exceptions=True,
    )
    for outcome in outcomes:
        if isinstance(outcome, BaseException):
            raise outcome
    answers.away.sort(key=lambda holder: holder.sidecar_id)
    return answers


@dataclass(slots=True)
class Redrive:
    """The progress of a redrive, in total and on the sidecar that is currently sending."""

    holder: Holder | None = None
    latest: wire.RedriveProgress = field(default_factory=wire.RedriveProgress)
    total: wire.RedriveProgress = field(default_factory=wire.RedriveProgress)
    """The counts summed over all sidecars, including `latest`, and the most recent failure."""
    away: list[Holder] = field(default_factory=list)
    """The sidecars that did not respond, or that failed midway."""


async def redrive_request(
    client: RouterAdminClient, pipeline: str, **options: object
) -> wire.RedriveRequest:
    """Build the request that tells sidecars where the pipeline's stages currently run.

    Raises:
        NotFoundError: The pipeline does not exist.
    """
    namespace, _, name = pipeline.partition("/")
    status = await client.pipeline_status(name, namespace=namespace)
    request = wire.RedriveRequest(**options)  # type: ignore[arg-type]
    for stage in status.stages:
        request.instances.extend(
            [one.instance for one in stage.instances if not one.instance.canary]
        )
    request.stages.extend(stage.stage for stage in status.stages if stage.kind != "Source")
    # A completed pipeline gets instances only once the redrive has begun, and possibly on another
    # sidecar than the one with the dead letters. So list every sidecar that could run the stage.
    if unassigned := [one for one in status.stages if not one.instances and one.kind != "Source"]:
        sidecars = (await client.list("Sidecar", namespace=namespace)).resources
        endpoints = {one.sidecar.sidecar_id: one.sidecar.endpoint for one in sidecars}
        for found in (await client.list("Service", namespace=namespace)).resources:
            endpoint = endpoints.get(found.service.sidecar_id)
            for stage in unassigned:
                service = stage.connector_service or stage.service_name
                if endpoint and found.service.description.name == service:
                    request.instances.add(stage=stage.stage, sidecar_endpoint=endpoint)
    return request


async def redrive(
    client: RouterAdminClient, wanted: Wanted, request: wire.RedriveRequest, connect: Connect
) -> AsyncGenerator[Redrive, None]:
    """Redrive from one sidecar at a time, so that the rate limit applies to the total.

    Yields the progress at least once. Closing the generator stops sending, but records already sent
    are still processed.

    Raises:
        ControlError: A sidecar rejected the request before it had sent anything.
    """
    state, done = Redrive(), wire.RedriveProgress()
    for holder in await possible_holders(client, wanted.pipeline):
        selection = wanted.on(holder.sidecar_id, holder.renamed)
        if selection is None:
            continue
        if holder.is_gone:
            state.away.append(holder)
            continue
        request.selection.CopyFrom(selection)
        state.holder, state.latest = holder, wire.RedriveProgress()
        async with connect(holder.endpoint) as channel:
            try:
                async with aclosing(DeadLettersClient(channel).redrive(request)) as following:
                    async for state.latest in following:
                        state.total = _sum(done, state.latest)
                        yield state
            except ControlError as error:
                if not error.retry_safe and not state.latest.sent:
                    raise
                state.away.append(holder)
        done = state.total
    yield state


def _sum(done: wire.RedriveProgress, latest: wire.RedriveProgress) -> wire.RedriveProgress:
    counts = {name: getattr(done, name) + getattr(latest, name) for name in _COUNTS}
    return wire.RedriveProgress(**counts, reason=latest.reason or done.reason)
