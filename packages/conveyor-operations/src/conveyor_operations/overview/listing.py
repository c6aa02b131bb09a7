"""Fetch resource lists and pipeline statuses from the routers."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import NotFoundError
from conveyor_grpc.wire import admin_pb2
from conveyor_registry.model import nearest

Fetch = Callable[[RouterAdminClient, str, str], Awaitable[list[Any]]]


def listed(*kinds: str) -> Fetch:
    """Return a fetcher for resources of these kinds, filtered by name if one is given."""

    async def fetch(client: RouterAdminClient, namespace: str, name: str) -> list[Any]:
        answers = await asyncio.gather(*(client.list(kind, namespace=namespace) for kind in kinds))
        found = [resource for answer in answers for resource in answer.resources]
        return chosen(found, name, names_of, kinds[0])

    return fetch


def names_of(resource: admin_pb2.Resource) -> tuple[str, ...]:
    """Return the names that select a resource. A service matches both its ID and its name."""
    if resource.HasField("service"):
        return resource.name, resource.service.description.name
    return (resource.name,)


def chosen(
    found: list[Any], name: str, names_of: Callable[[Any], tuple[str, ...]], kind: str
) -> list[Any]:
    """Return the resources with this name, or all of them if the name is empty.

    Raises:
        NotFoundError: No resource has this name. The message suggests the closest one.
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
    """Return the status of each pipeline, ordered by name.

    When all pipelines are listed, `problems` and `in_full_max` limit the detail; see
    `RouterAdminClient.list_pipelines`.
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
