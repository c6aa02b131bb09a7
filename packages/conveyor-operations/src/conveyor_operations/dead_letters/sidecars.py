"""Dead letters of a whole cluster, gathered from the sidecars that have them.

The routers say which sidecars there are; each is asked by itself, all at once. One that does not
answer costs its letters and nothing else: it is named, with what it had by its last heartbeat. So
is one at whose address another sidecar runs by now, as after a container was replaced: that one
answers only for itself. A letter's name is ``NUMBER@SIDECAR``.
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
"""Returns a channel to the sidecar at an address, which is the caller's to close."""

_AWAY = (DeadlineError, NotReadyError, UnknownOutcomeError, UnreachableError)
"""What a sidecar that ends while it is asked leaves, too."""
_COUNTS = ("sent", "repeated", "ended", "failed", "unfit", "stray")


@dataclass(frozen=True, slots=True)
class Holder:
    """A sidecar, with the letters of the pipeline that it had by its last heartbeat."""

    sidecar_id: str
    endpoint: str
    letters: int
    successor: str = ""
    """The sidecar that has its address now; it is not asked for the letters of this one."""
    renamed: Mapping[str, str] = field(default_factory=dict, compare=False)
    """The current ID of each renamed stage, by the name that its letters are stored under."""
    removed: bool = False
    """It left the cluster with these letters, and has no address."""

    @property
    def is_gone(self) -> bool:
        """Whether there is no address at which it could be asked."""
        return self.removed or bool(self.successor)


@dataclass(slots=True)
class Answers(Generic[T]):
    """What the sidecars said, by id, and who did not answer."""

    given: dict[str, T] = field(default_factory=dict)
    away: list[Holder] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Wanted:
    """Which letters of a pipeline somebody means: those for which all that is given holds."""

    pipeline: str
    stage: str = ""
    group: str = ""
    filter: str = ""
    letters: Sequence[str] = ()
    below: Mapping[str, int] | None = None
    """By sidecar: only letters with a lower number, and only of these sidecars; None: all."""

    def __post_init__(self) -> None:
        """Refuse what names no letter.

        Raises:
            ValueError: saying which name it is.
        """
        for letter in self.letters:
            letter_name(letter)

    def on(
        self, sidecar_id: str, renamed: Mapping[str, str] | None = None
    ) -> LetterSelection | None:
        """The part of them that one sidecar may have; None: it has none."""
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
    """Number and sidecar of a letter's name.

    Raises:
        ValueError: it is not ``NUMBER@SIDECAR``.
    """
    number, _, holder = text.partition("@")
    if not number.isdecimal() or not holder:
        raise ValueError(f"{text!r} names no letter; one is called NUMBER@SIDECAR")
    return int(number), holder


async def possible_holders(client: RouterAdminClient, pipeline: str) -> list[Holder]:
    """Return the sidecars of a pipeline's namespace, and others that reported letters of it."""
    namespace, _, name = pipeline.partition("/")
    sidecars = [resource.sidecar for resource in (await client.list("Sidecar")).resources]
    latest = {one.endpoint: one.sidecar_id for one in sorted(sidecars, key=_heard_ms)}
    status = PipelineStatusResponse()
    with suppress(NotFoundError):  # letters outlive their pipeline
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
    """When a sidecar was heard of last."""
    return max(sidecar.registered_at.ToMilliseconds(), sidecar.last_heartbeat.ToMilliseconds())


async def ask(
    asked: Iterable[Holder],
    wanted: Wanted,
    question: Callable[[DeadLettersClient, LetterSelection], Awaitable[T]],
    connect: Connect,
    *,
    timeout_s: float,
) -> Answers[T]:
    """Put a question to every sidecar that may have such letters, at once.

    Raises:
        ControlError: a sidecar refused the question itself.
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
            except _AWAY:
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
    """How far a redrive is: of all sidecars, and of the one that is sending."""

    holder: Holder | None = None
    latest: wire.RedriveProgress = field(default_factory=wire.RedriveProgress)
    total: wire.RedriveProgress = field(default_factory=wire.RedriveProgress)
    """The last one's reason, and the sums of all the rest, `latest` included."""
    away: list[Holder] = field(default_factory=list)
    """Who did not answer, or left on the way."""


async def redrive_request(
    client: RouterAdminClient, pipeline: str, **options: object
) -> wire.RedriveRequest:
    """Return what sidecars need to know to send letters into a pipeline as it is now.

    Raises:
        NotFoundError: there is no such pipeline.
    """
    namespace, _, name = pipeline.partition("/")
    status = await client.pipeline_status(name, namespace=namespace)
    request = wire.RedriveRequest(**options)  # type: ignore[arg-type]
    for stage in status.stages:
        request.instances.extend([one.instance for one in stage.instances])
    request.stages.extend(stage.stage for stage in status.stages if stage.kind != "Source")
    # A completed pipeline gets instances only once the redrive has begun, and perhaps not on the
    # sidecar that has the letters. So that sidecar tries all those that could run the stage.
    if unassigned := [one for one in status.stages if not one.instances and one.kind != "Source"]:
        sidecars = (await client.list("Sidecar", namespace=namespace)).resources
        endpoints = {one.sidecar.sidecar_id: one.sidecar.endpoint for one in sidecars}
        for found in (await client.list("Service", namespace=namespace)).resources:
            endpoint = endpoints.get(found.service.sidecar_id)
            for stage in unassigned:
                if endpoint and found.service.description.name == stage.service_name:
                    request.instances.add(stage=stage.stage, sidecar_endpoint=endpoint)
    return request


async def redrive(
    client: RouterAdminClient, wanted: Wanted, request: wire.RedriveRequest, connect: Connect
) -> AsyncGenerator[Redrive, None]:
    """Redrive from one sidecar after the other, so that the rate is that of all together.

    Yields how far it is, at least once. Closing it sends no more; what was sent is seen through.

    Raises:
        ControlError: a sidecar refused before it had sent anything.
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
