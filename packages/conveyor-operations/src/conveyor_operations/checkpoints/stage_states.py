"""What transforms remember, as their sidecars tell it and take it."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import sys
from collections.abc import AsyncGenerator, Iterable, Iterator, Mapping, Sequence
from typing import Any

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.clients.stage_states import StageStatesClient
from conveyor_grpc.errors import ControlError, DeadlineError, NotFoundError
from conveyor_grpc.wire import admin_pb2, registry_pb2
from conveyor_operations.checkpoints.file import Entry, SavedStage
from conveyor_operations.checkpoints.pause import document_now
from conveyor_operations.checkpoints.progress import Progress
from conveyor_operations.errors import (
    RejectedError,
    UnavailableError,
)
from conveyor_operations.identity import sidecar_channel
from conveyor_operations.pipelines.reference import PipelineRef
from conveyor_registry.core.stage_databases import name_of
from conveyor_registry.model.policies import Delivery
from conveyor_registry.model.storage_ids import storage_id
from conveyor_sdk.wire import info_pb2
from conveyor_sdk.wire import state_pb2 as wire

BYTES_AT_ONCE = 3_000_000
"""Of one message, which is one transaction: gRPC takes 4 MiB."""
_ENTRY_BYTES = 48
"""What an entry takes in a message beside its texts, at most."""
WRITE_TRIES = 60
"""Of a minute each."""
DIFFERENCES_MAX = 250_000
"""If more entries have changed since a checkpoint, all of it is written: they are in memory."""

Spot = tuple[str, str, int]
"""Name, key and start of an entry."""


class NotCaughtUpError(UnavailableError):
    """The pipeline has not come to where it was before a crash."""


class StageState:
    """The state of one stage, at one of the instances that share it.

    Args:
        sidecar: Beside the instance.
        instance: Of the transform.
        place: The pipeline.
        stage: Of it.
        incarnation: Of the pipeline.
        stored_as: The stage's storage ID; empty: its ID.
    """

    def __init__(
        self,
        sidecar: str,
        instance: registry_pb2.Service,
        place: PipelineRef,
        stage: str,
        incarnation: int,
        *,
        stored_as: str = "",
    ) -> None:
        self.stored_as = stored_as or stage
        self._sidecar = sidecar
        service = instance.description.name
        self._of: dict[str, Any] = {
            "pipeline": str(place),
            "stage": self.stored_as,
            "service": service,
            "incarnation": incarnation,
            "endpoint": instance.endpoint,
        }
        self._must_know = instance.description.transactional
        self.stage = SavedStage(stage=stage, service=service)
        self.database = ""
        self._patches = False

    def is_in(self, database: str) -> bool:
        """Whether `look` has found it in a stage's database; empty: the stage takes any."""
        return database in {"", self.database.partition("@")[0]}

    async def look(self) -> bool:
        """Learn where the state is; return whether there is any.

        Raises:
            OperationError: It has a state, and does not tell.
            ControlError: The instance cannot be asked now.
        """
        async with sidecar_channel(self._sidecar) as channel:
            behind_all = wire.StateEntry(name=chr(sys.maxunicode))
            request = wire.ReadStateRequest(**self._of, after=behind_all)
            try:
                found = await StageStatesClient(channel).read(request)
            except NotFoundError as error:
                if not self._must_know:
                    return False
                raise RejectedError(
                    f"transform {self.stage.service} has a database, and cannot say what it"
                    " remembers there",
                    "bring its conveyor-sdk to the release of the cluster; without the SDK it has"
                    " to serve StageState, as docs/other-languages.md says",
                ) from error
        self.database = found.database
        self.stage = self.stage.model_copy(update={"own_tables": found.own_tables})
        return True

    async def mark(
        self,
        name: str,
        known: Sequence[str],
        reached: Sequence[bytes] | None = None,
        *,
        settle: bool = False,
    ) -> str | None:
        """Name the present moment.

        Args:
            name: Of it.
            known: Of others.
            reached: Where the sources go on; see `reached`. None: records move.
            settle: Though they do, the latest changes are to be read, too.

        Returns:
            From which of `known` it is known what has changed; empty: from none. None: the service
            cannot tell what changes, so all is to be read while the pipeline rests.

        Raises:
            NotCaughtUpError: The stage has handled more than the sources' positions say.
        """
        request = wire.MarkStateRequest(
            **self._of,
            mark=name,
            known=known,
            reached=reached,
            moving=reached is None,
            settle=settle,
        )
        async with sidecar_channel(self._sidecar) as channel:
            try:
                found = await StageStatesClient(channel).mark(request)
            except NotFoundError:
                return None
        if found.ahead:
            raise NotCaughtUpError(
                f"transform {self.stage.service} remembers records that its sources read again, as"
                " after a crash, so its state and the positions do not belong together",
                "let the pipeline run until it has caught up, then repeat the command",
            )
        self._patches = found.patches
        return found.since if found.noted else None

    async def forget(self, names: Sequence[str]) -> None:
        """Say that nobody will ask for changes since some moments any more. It may fail."""
        request = wire.MarkStateRequest(**self._of, forget=names)
        async with sidecar_channel(self._sidecar) as channel:
            with contextlib.suppress(ControlError):
                await StageStatesClient(channel).mark(request)

    async def entries(self, since: str = "") -> AsyncGenerator[Sequence[wire.StateEntry], None]:
        """Yield all entries, or those that have changed since a moment, some at a time.

        The next ones are read meanwhile.

        Raises:
            OperationError: The instance has another database than `look` has found.
        """
        async with sidecar_channel(self._sidecar) as channel:
            client = StageStatesClient(channel)
            request = wire.ReadStateRequest(**self._of, since=since)
            reading = asyncio.create_task(client.read(request))
            try:
                while found := self._entries_of(await reading):
                    request = wire.ReadStateRequest(**self._of, since=since, after=found[-1])
                    reading = asyncio.create_task(client.read(request))
                    yield found
            finally:
                reading.cancel()

    def _entries_of(self, answer: wire.ReadStateResponse) -> Sequence[wire.StateEntry]:
        if answer.database != self.database:
            raise UnavailableError(
                f"transform {self.stage.service} has come back with another database",
                "repeat the command",
            )
        return answer.entries

    async def differences(self, mark: str) -> set[Spot] | None:
        """Return which entries may be otherwise than at a moment, while the pipeline rests.

        None: all of them, as far as anybody knows.
        """
        if not mark:
            return None
        now = secrets.token_hex(12)
        since = await self.mark(now, [mark], ())
        await self.forget([now])
        if since != mark or not self._patches:
            return None
        found: set[Spot] = set()
        async with contextlib.aclosing(self.entries(mark)) as changes:
            async for some in changes:
                found.update([(one.name, one.key, one.start) for one in some])
                if len(found) > DIFFERENCES_MAX:
                    return None
        return found

    async def replace(
        self, entries: Iterable[Entry], progress: Progress, *, mark: str = "", since: str = ""
    ) -> int:
        """Have the stage remember what a checkpoint has of it; return how many entries it is sent.

        Args:
            entries: Of the stage.
            progress: Hears how far this is.
            mark: The checkpoint's moment, if the service was told of it.
            since: The same, if the entries are only those among its `differences`.
        """
        total, requests = 0, self._requests(entries)
        async with sidecar_channel(self._sidecar) as channel:
            client = StageStatesClient(channel)
            request: wire.WriteStateRequest | None = wire.WriteStateRequest(**self._of, first=True)
            while request is not None:
                total += len(request.entries)
                _, request = await asyncio.gather(
                    self._write(client, request, progress), asyncio.to_thread(next, requests, None)
                )
                progress.tell(f"{self.stage.stage}: {total:,} entries are written")
            last = wire.WriteStateRequest(**self._of, total=total, mark=mark, since=since)
            await self._write(client, last, progress)
        return total

    async def _write(
        self, client: StageStatesClient, request: wire.WriteStateRequest, progress: Progress
    ) -> None:
        """Have it done, though to move or delete a large state outlasts the call of a sidecar."""
        for _ in range(WRITE_TRIES - 1):
            with contextlib.suppress(DeadlineError):
                return await client.write(request)
            progress.say(f"{self.stage.stage}: its database is still at work")
        return await client.write(request)

    def _requests(self, entries: Iterable[Entry]) -> Iterator[wire.WriteStateRequest]:
        """Yield entries in parts that one message can have."""
        request, size = wire.WriteStateRequest(**self._of), 0
        for _, name, key, start, until, value in entries:
            text = name + key + value
            more = _ENTRY_BYTES + (len(text) if text.isascii() else len(text.encode()))
            if size and size + more > BYTES_AT_ONCE:
                yield request
                request, size = wire.WriteStateRequest(**self._of), 0
            request.entries.add(name=name, key=key, start=start, until=until, value=value)
            size += more
        if size:
            yield request


async def states_of(
    client: RouterAdminClient, place: PipelineRef, *, to_save: bool = False
) -> Sequence[StageState]:
    """Return the states of a pipeline's transforms.

    Raises:
        OperationError: One cannot be reached, or is in several databases; or it is wanted `to_save`
            it, and no instance has the stage's database.
    """
    status = await client.pipeline_status(place.name, namespace=place.namespace)
    if not status.summary.incarnation:
        raise RejectedError("the routers know no checkpoints", "upgrade them, then repeat this")
    spec = (await document_now(client, place))["spec"]
    stages = spec["stages"] if spec["delivery"] == Delivery.EXACTLY_ONCE else ()
    given_up = {one["id"]: one.get("abandonDatabase", "") for one in stages}
    found = []
    for stage, instances in await instances_now(client, status):
        abandoned = given_up.get(stage.stage, "")
        if to_save and abandoned == stage.database:  # it has not run elsewhere yet
            abandoned = ""
        if state := await _shared(instances, stage, abandoned):
            if to_save and not state.is_in(stage.database):
                raise RejectedError(
                    f"no instance of transform {stage.service_name} has the database"
                    f" {stage.database}, with what stage {stage.stage} remembers",
                    "bring it back, or restore an earlier checkpoint",
                )
            found.append(state)
    return found


async def instances_now(
    client: RouterAdminClient, status: admin_pb2.PipelineStatusResponse
) -> Iterator[tuple[admin_pb2.StageStatus, Sequence[StageState]]]:
    """Return `instances_of` a pipeline, with what is registered at the moment."""
    services = [one.service for one in (await client.list("Service")).resources]
    sidecars = {one.name: one.sidecar.endpoint for one in (await client.list("Sidecar")).resources}
    return instances_of(status, services, sidecars)


def instances_of(
    status: admin_pb2.PipelineStatusResponse,
    services: Sequence[registry_pb2.Service],
    sidecars: Mapping[str, str],
) -> Iterator[tuple[admin_pb2.StageStatus, Sequence[StageState]]]:
    """Yield each transform of a pipeline, with the states of all instances of its service.

    Args:
        status: Of the pipeline.
        services: That routers list.
        sidecars: Where they are, by name.
    """
    place, incarnation = PipelineRef(*status.pipeline.split("/", 1)), status.summary.incarnation
    for stage in status.stages:
        if stage.kind != "Transform":
            continue
        stored_as = storage_id(status.summary.storage_ids, stage.stage)
        instances = [
            StageState(
                sidecars[one.sidecar_id], one, place, stage.stage, incarnation, stored_as=stored_as
            )
            for one in services
            if one.description.name == stage.service_name
            and one.description.kind == info_pb2.KIND_TRANSFORM
            and one.namespace == place.namespace
            and one.sidecar_id in sidecars
        ]
        yield stage, instances


async def _shared(
    instances: Sequence[StageState], stage: admin_pb2.StageStatus, abandoned: str
) -> StageState | None:
    """Return one of a transform's instances that share a state; None: it has none.

    Those with an `abandoned` database do not count; where some have the stage's, nor do the others.
    """
    service = stage.service_name
    if not instances:
        raise UnavailableError(
            f"transform {service} of stage {stage.stage} is not there, so nobody knows what it"
            " remembers",
            "start it, then repeat the command",
        )
    known = [one for one in instances if await one.look()]
    if known and abandoned:
        known = [one for one in known if not one.is_in(abandoned)]
        if not known:
            raise UnavailableError(
                f"transform {service} has only the database {abandoned}, which stage {stage.stage}"
                " has abandoned",
                "start it with another one, then repeat the command",
            )
    known = [one for one in known if one.is_in(stage.database)] or known
    databases = {one.database for one in known}
    if len(databases) > 1 and len(names := {*map(name_of, databases)}) == 1:
        raise RejectedError(
            f"the instances of transform {service} have {len(databases)} copies of the database"
            f" {names.pop()}, and after a rest the pipeline would wait until one is left",
            "stop the instances with a copy: `conveyor status` names those that are left out",
        )
    if len(databases) > 1:
        raise RejectedError(
            f"the instances of transform {service} have {len(databases)} databases, and a"
            " checkpoint needs one that they share",
            "let one instance run, or use a PostgreSQL database for all",
        )
    return known[0] if known else None
