"""Find and delete the data that deleted pipelines and removed or reset stages left behind.

The routers do not know where a deleted pipeline stored its data. Every registered service in the
namespace that has a database is therefore queried through its sidecar.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.clients.stage_states import StageStatesClient
from conveyor_grpc.errors import ControlError, NotFoundError
from conveyor_operations.identity import sidecar_channel
from conveyor_operations.pipelines.reference import PipelineRef
from conveyor_registry.core.stage_databases import NOT_REACHED
from conveyor_registry.model.storage_ids import storage_id
from conveyor_sdk.wire import state_pb2 as wire


class Holder(NamedTuple):
    """One instance of a service with a database."""

    service: str
    endpoint: str
    sidecar: str
    """The address of its sidecar."""


class Leftover(NamedTuple):
    """What one database stores for one stage that no longer runs."""

    holder: Holder
    database: str
    stored: wire.StoredStage

    @property
    def key(self) -> tuple[object, int, str]:
        """An identifier that is equal for all instances and services that share the database."""
        is_named = self.database and NOT_REACHED not in self.database
        where = self.database if is_named else self.holder
        return where, self.stored.incarnation, self.stored.stage


@dataclass(slots=True)
class Survey:
    """The services' responses.

    Attributes:
        asked: The names of the queried services.
        leftovers: The data that can be deleted, or that was deleted.
        unsupported: For each service that does not support purging, the reason.
        failed: For each service that could not be queried, the error.
        exists: Whether the pipeline exists, in which case its current stages' data is excluded.
    """

    asked: list[str] = field(default_factory=list)
    leftovers: list[Leftover] = field(default_factory=list)
    unsupported: dict[str, str] = field(default_factory=dict)
    failed: dict[str, str] = field(default_factory=dict)
    exists: bool = False


async def find_leftovers(client: RouterAdminClient, ref: PipelineRef) -> Survey:
    """Query all services for a pipeline's stored data, except that of its current stages."""
    sidecars = {one.name: one.sidecar.endpoint for one in (await client.list("Sidecar")).resources}
    services = (await client.list("Service", namespace=ref.namespace)).resources
    holders = sorted(
        {
            Holder(one.description.name, one.endpoint, sidecars[one.sidecar_id])
            for one in (resource.service for resource in services)
            if one.description.transactional and one.sidecar_id in sidecars
        }
    )
    survey = Survey(asked=sorted({one.service for one in holders}))
    listed = await asyncio.gather(*(_ask(one, ref, survey, delete=()) for one in holders))
    # Read last, so that a stage which started meanwhile counts as current.
    current = await _current_stages(client, ref)
    survey.exists = bool(current)
    found = {one.key: one for some in listed for one in some if one.key[1:] not in current}
    survey.leftovers = list(found.values())
    return survey


async def delete_leftovers(ref: PipelineRef, survey: Survey) -> None:
    """Delete the survey's leftovers, and replace them with those that were actually deleted."""
    found, survey.leftovers = survey.leftovers, []
    for holder in dict.fromkeys(one.holder for one in found):
        stages = [one.stored for one in found if one.holder == holder]
        survey.leftovers += await _ask(holder, ref, survey, delete=stages)


async def _current_stages(
    client: RouterAdminClient, ref: PipelineRef
) -> Collection[tuple[int, str]]:
    """Return each stage's incarnation and storage ID; sidecars of 0.1.0 send incarnation 0."""
    try:
        status = await client.pipeline_status(ref.name, namespace=ref.namespace)
    except NotFoundError:
        return ()
    return {
        (incarnation, storage_id(status.summary.storage_ids, one.stage))
        for one in status.stages
        for incarnation in (0, status.summary.incarnation)
    }


async def _ask(
    holder: Holder, ref: PipelineRef, survey: Survey, *, delete: Sequence[wire.StoredStage]
) -> list[Leftover]:
    request = wire.PurgeStateRequest(
        pipeline=str(ref),
        service=holder.service,
        endpoint=holder.endpoint,
        dry_run=not delete,
        stages=delete,
    )
    try:
        async with sidecar_channel(holder.sidecar) as channel:
            response = await StageStatesClient(channel).purge(request)
    except NotFoundError:
        survey.unsupported[holder.service] = "it does not support purging; upgrade its SDK"
        return []
    except ControlError as error:
        survey.failed[holder.service] = error.message
        return []
    if response.unsupported:
        survey.unsupported[holder.service] = response.unsupported
    return [Leftover(holder, response.database, one) for one in response.stages]
