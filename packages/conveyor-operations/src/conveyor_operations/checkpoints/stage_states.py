"""Read and write the state of transforms through their sidecars."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import sys
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

from conveyor_grpc.channel import LeaderChannel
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
"""The size limit of one write, which is one transaction. gRPC allows 4 MiB per message."""
_ENTRY_BYTES = 48
"""The maximum overhead of an entry in a message, in addition to its strings."""
WRITE_TRIES = 60
"""The attempts for one write. Each may take a minute."""
DIFFERENCES_MAX = 250_000
"""Above this many changed entries, the whole state is written, as their keys are held in memory."""

Connect = Callable[[str], LeaderChannel]
"""Returns a channel to the sidecar at an address."""
EntryKey = tuple[str, str, int]
"""The name, key and start that identify an entry."""


class NotCaughtUpError(UnavailableError):
    """The pipeline is still replaying records that it had processed before a crash."""


class StageState:
    """One stage's state, accessed through one of the instances that share it.

    Args:
        sidecar: The address of the instance's sidecar.
        instance: The transform's service instance.
        ref: The pipeline.
        stage: The stage ID.
        incarnation: The pipeline's incarnation.
        stored_as: The stage's storage ID, if it differs from the stage ID.
    """

    def __init__(
        self,
        sidecar: str,
        instance: registry_pb2.Service,
        ref: PipelineRef,
        stage: str,
        incarnation: int,
        *,
        stored_as: str = "",
    ) -> None:
        self.stored_as = stored_as or stage
        self.connect: Connect = sidecar_channel
        self._sidecar = sidecar
        service = instance.description.name
        self._of: dict[str, Any] = {
            "pipeline": str(ref),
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
        """Return whether `look` found the state in `database`. An empty name matches any
        database.
        """
        return database in {"", self.database.partition("@")[0]}

    async def look(self) -> bool:
        """Find out which database holds the state, and return whether the stage has state.

        Raises:
            RejectedError: The service has a database but does not support reading its state.
            ControlError: The instance is unavailable.
        """
        async with self.connect(self._sidecar) as channel:
            behind_all = wire.StateEntry(name=chr(sys.maxunicode))
            request = wire.ReadStateRequest(**self._of, after=behind_all)
            try:
                found = await StageStatesClient(channel).read(request)
            except NotFoundError as error:
                if not self._must_know:
                    return False
                raise RejectedError(
                    f"transform {self.stage.service} has a database, but does not support reading "
                    "its state",
                    "upgrade its conveyor-sdk to the cluster's release; without the SDK, "
                    "implement StageState as described in docs/other-languages.md",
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
        """Create a mark, from which the service tracks changes to the state.

        Args:
            name: The name of the new mark.
            known: Earlier marks that the caller could read changes from.
            reached: The record IDs at which the sources resume (see `reached`), or None while
                records are flowing.
            settle: Include the most recent changes even though records are flowing.

        Returns:
            The mark among `known` whose changes the service can list, or an empty string if there
                is none. None means that the service does not track changes, so the whole state must
                be read during the pause.

        Raises:
            NotCaughtUpError: The state includes records beyond the sources' positions.
        """
        request = wire.MarkStateRequest(
            **self._of,
            mark=name,
            known=known,
            reached=reached,
            moving=reached is None,
            settle=settle,
        )
        async with self.connect(self._sidecar) as channel:
            try:
                found = await StageStatesClient(channel).mark(request)
            except NotFoundError:
                return None
        if found.ahead:
            raise NotCaughtUpError(
                f"the state of transform {self.stage.service} includes records that its sources "
                "are still replaying, as after a crash, so it is inconsistent with the positions",
                "let the pipeline run until it has caught up, then retry",
            )
        self._patches = found.patches
        return found.since if found.noted else None

    async def forget(self, names: Sequence[str]) -> None:
        """Let the service stop tracking changes for these marks. Failures are ignored."""
        request = wire.MarkStateRequest(**self._of, forget=names)
        async with self.connect(self._sidecar) as channel:
            with contextlib.suppress(ControlError):
                await StageStatesClient(channel).mark(request)

    async def entries(self, since: str = "") -> AsyncGenerator[Sequence[wire.StateEntry], None]:
        """Yield batches of all entries, or of those changed since a mark.

        The next batch is prefetched while the caller processes the current one.

        Raises:
            UnavailableError: The instance no longer uses the database that `look` found.
        """
        async with self.connect(self._sidecar) as channel:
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
                f"transform {self.stage.service} has restarted with a different database",
                "retry",
            )
        return answer.entries

    async def differences(self, mark: str) -> set[EntryKey] | None:
        """Return the entries that may have changed since a mark. The pipeline must be paused.

        None means that any entry may have changed.
        """
        if not mark:
            return None
        now = secrets.token_hex(12)
        since = await self.mark(now, [mark], ())
        await self.forget([now])
        if since != mark or not self._patches:
            return None
        found: set[EntryKey] = set()
        async with contextlib.aclosing(self.entries(mark)) as changes:
            async for some in changes:
                found.update([(one.name, one.key, one.start) for one in some])
                if len(found) > DIFFERENCES_MAX:
                    return None
        return found

    async def replace(
        self, entries: Iterable[Entry], progress: Progress, *, mark: str = "", since: str = ""
    ) -> int:
        """Replace the stage's state with saved entries, and return how many were sent.

        Args:
            entries: The stage's entries from the checkpoint.
            progress: Receives progress messages.
            mark: The checkpoint's mark, if it has one.
            since: The checkpoint's mark, if `entries` contains only its `differences`.
        """
        total, requests = 0, self._requests(entries)
        async with self.connect(self._sidecar) as channel:
            client = StageStatesClient(channel)
            request: wire.WriteStateRequest | None = wire.WriteStateRequest(**self._of, first=True)
            while request is not None:
                total += len(request.entries)
                _, request = await asyncio.gather(
                    self._write(client, request, progress), asyncio.to_thread(next, requests, None)
                )
                progress.tell(f"{self.stage.stage}: {total:,} entries written")
            last = wire.WriteStateRequest(**self._of, total=total, mark=mark, since=since)
            await self._write(client, last, progress)
        return total

    async def _write(
        self, client: StageStatesClient, request: wire.WriteStateRequest, progress: Progress
    ) -> None:
        """Send a write, retrying on timeout: moving or deleting a large state can outlast a
        call.
        """
        for _ in range(WRITE_TRIES - 1):
            with contextlib.suppress(DeadlineError):
                return await client.write(request)
            progress.say(f"{self.stage.stage}: still waiting for its database")
        return await client.write(request)

    def _requests(self, entries: Iterable[Entry]) -> Iterator[wire.WriteStateRequest]:
        """Split entries into requests that fit in one message each."""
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
    client: RouterAdminClient,
    ref: PipelineRef,
    *,
    to_save: bool = False,
    connect: Connect = sidecar_channel,
) -> Sequence[StageState]:
    """Return the states of a pipeline's transforms.

    Raises:
        OperationError: A transform is unreachable or its state is split across databases; or
            `to_save` is set and no instance uses the stage's database.
    """
    status = await client.pipeline_status(ref.name, namespace=ref.namespace)
    if not status.summary.incarnation:
        raise RejectedError(
            "the routers run a release without checkpoint support", "upgrade them, then retry"
        )
    spec = (await document_now(client, ref))["spec"]
    stages = spec["stages"] if spec["delivery"] == Delivery.EXACTLY_ONCE else ()
    given_up = {one["id"]: one.get("abandonDatabase", "") for one in stages}
    found = []
    for stage, instances in await instances_now(client, status):
        for instance in instances:
            instance.connect = connect
        abandoned = given_up.get(stage.stage, "")
        if to_save and abandoned == stage.database:  # The stage has not used another database yet.
            abandoned = ""
        if state := await _shared(instances, stage, abandoned):
            if to_save and not state.is_in(stage.database):
                raise RejectedError(
                    f"no instance of transform {stage.service_name} uses the database "
                    f"{stage.database}, which holds the state of stage {stage.stage}",
                    "start an instance with that database, or restore an earlier checkpoint",
                )
            found.append(state)
    return found


async def instances_now(
    client: RouterAdminClient, status: admin_pb2.PipelineStatusResponse
) -> Iterator[tuple[admin_pb2.StageStatus, Sequence[StageState]]]:
    """Call `instances_of` with the services and sidecars that are currently registered."""
    services = [one.service for one in (await client.list("Service")).resources]
    sidecars = {one.name: one.sidecar.endpoint for one in (await client.list("Sidecar")).resources}
    return instances_of(status, services, sidecars)


def instances_of(
    status: admin_pb2.PipelineStatusResponse,
    services: Sequence[registry_pb2.Service],
    sidecars: Mapping[str, str],
) -> Iterator[tuple[admin_pb2.StageStatus, Sequence[StageState]]]:
    """Yield each transform of a pipeline, with the state of every instance of its service.

    Args:
        status: The pipeline's status.
        services: The registered services.
        sidecars: The address of each sidecar, by ID.
    """
    ref, incarnation = PipelineRef(*status.pipeline.split("/", 1)), status.summary.incarnation
    for stage in status.stages:
        if stage.kind != "Transform":
            continue
        stored_as = storage_id(status.summary.storage_ids, stage.stage)
        instances = [
            StageState(
                sidecars[one.sidecar_id], one, ref, stage.stage, incarnation, stored_as=stored_as
            )
            for one in services
            if one.description.name == (stage.connector_service or stage.service_name)
            and one.description.kind == info_pb2.KIND_TRANSFORM
            and one.namespace == ref.namespace
            and one.sidecar_id in sidecars
        ]
        yield stage, instances


async def _shared(
    instances: Sequence[StageState], stage: admin_pb2.StageStatus, abandoned: str
) -> StageState | None:
    """Return one of the instances that share a transform's state, or None if it is stateless.

    Instances that use the `abandoned` database are ignored. If any instance uses the stage's
    database, those with other databases are ignored too.
    """
    service = stage.service_name
    if not instances:
        raise UnavailableError(
            f"transform {service} of stage {stage.stage} is not running, so its state is "
            "inaccessible",
            "start it, then retry",
        )
    known = [one for one in instances if await one.look()]
    if known and abandoned:
        known = [one for one in known if not one.is_in(abandoned)]
        if not known:
            raise UnavailableError(
                f"transform {service} has only the database {abandoned}, which stage {stage.stage}"
                " has abandoned",
                "start it with another database, then retry",
            )
    known = [one for one in known if one.is_in(stage.database)] or known
    databases = {one.database for one in known}
    if len(databases) > 1 and len(names := {*map(name_of, databases)}) == 1:
        raise RejectedError(
            f"the instances of transform {service} have {len(databases)} copies of the database "
            f"{names.pop()}; after a pause, the pipeline would wait until only one remains",
            "stop the instances that use a copy; `conveyor status` names the excluded ones",
        )
    if len(databases) > 1:
        raise RejectedError(
            f"the instances of transform {service} have {len(databases)} databases, but a "
            "checkpoint needs them to share one",
            "run one instance, or give all instances the same PostgreSQL database",
        )
    return known[0] if known else None
