"""Pause or resume a pipeline by applying its document with a different `enabled` value."""

from __future__ import annotations

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_operations.pipelines.single_documents import apply_one
from conveyor_registry.model import document_of, parse_document
from conveyor_registry.model.short_pause import holder_of, switched


class OtherPauseError(Exception):
    """Another client has resumed the pipeline or taken over the pause."""


async def enable(
    client: RouterAdminClient,
    namespace: str,
    name: str,
    *,
    enabled: bool,
    pause: str = "",
    holder: str | None = None,
) -> wire.AppliedDocument:
    """Pause or resume a pipeline.

    Args:
        client: The client for the routers.
        namespace: The pipeline's namespace.
        name: The pipeline's name.
        enabled: True to resume, False to pause.
        pause: The `short_pause` label of a pause that expires. If empty, the pause is indefinite.
        holder: If not None, proceed only if this holder has paused the pipeline.

    Raises:
        NotFoundError: The pipeline does not exist.
        ConflictError: Another apply happened concurrently.
        OtherPauseError: `holder` does not hold the pause.
        RefusedError: The routers rejected the change.
        ControlError: The routers are unavailable.
    """
    found = await client.get_at_revision("Pipeline", name, namespace=namespace)
    document = parse_document(found.resource.document).plain()
    if holder is not None and (
        document["spec"]["enabled"] or holder_of(document["metadata"]["labels"]) != holder
    ):
        raise OtherPauseError(f"another client has resumed or paused pipeline {name!r}")
    return await apply_one(
        client,
        document_of(switched(document, enabled=enabled, pause=pause)).canonical(),
        f"pipeline {name!r} was not changed",
        expected_revision=found.revision,
    )
