"""What routers list, and the statuses of pipelines."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import NotFoundError
from conveyor_grpc.wire import admin_pb2
from conveyor_registry.model import nearest

Fetch = Callable[[RouterAdminClient, str, str], Awaitable[list[Any]]]


def listed(*kinds: str) -> Fetch:
    """Fetch resources of kinds; a name given keeps that one, in ``default`` if not told."""

    async def fetch(client: RouterAdminClient, namespace: str, name: str) -> list[Any]:
        answers = await asyncio.gather(*(client.list(kind, namespace=namespace) for kind in kinds))
        found = [resource for answer in answers for resource in answer.resources]
        return chosen(found, name, names_of, kinds[0])

    return fetch


def names_of(resource: admin_pb2.Resource) -> tuple[str, ...]:
    """What a resource may be called: services by their id and by the name they describe."""
    if resource.HasField("service"):
        return resource.name, resource.service.description.name
    return (resource.name,)


def chosen(
    found: list[Any], name: str, names_of: Callable[[Any], tuple[str, ...]], kind: str
) -> list[Any]:
    """Those with the name, or all when none is given.

    Raises:
        NotFoundError: there is none of this name; the message names the nearest.
    """
    if not name:
        return found
    kept = [resource for resource in found if name in names_of(resource)]
    if not kept:
        close = nearest(name, {known for resource in found for known in names_of(resource)})
        meant = f"; did you mean {close!r}?" if close else ""
        raise NotFoundError(f"there is no {kind} named {name!r}{meant}")
    return kept


CONCURRENT_MAX = 16


async def pipeline_statuses(
    client: RouterAdminClient,
    namespace: str,
    name: str,
    *,
    problems: bool = True,
    in_full_max: int = 0,
) -> list[admin_pb2.PipelineStatusResponse]:
    """The status of each pipeline, in the order of their names.

    Those of many are without `problems` if these are not wanted, and as brief as `in_full_max` says
    (`RouterAdminClient.list_pipelines`).
    """
    if name:
        resources = await listed("Pipeline")(client, namespace, name)
    else:
        resources = list(
            await client.list_pipelines(
                namespace=namespace, problems=problems, in_full_max=in_full_max
            )
        )
    if all(resource.HasField("status") for resource in resources):
        return [resource.status for resource in resources]
    limit = asyncio.Semaphore(CONCURRENT_MAX)

    async def one(resource: Any) -> admin_pb2.PipelineStatusResponse | None:
        if resource.HasField("status"):
            status: admin_pb2.PipelineStatusResponse = resource.status
            return status
        async with limit:
            try:
                return await client.pipeline_status(resource.name, namespace=resource.namespace)
            except NotFoundError:
                return None

    statuses = await asyncio.gather(*(one(resource) for resource in resources))
    return [status for status in statuses if status is not None]
