"""Pausing a pipeline, and having it go on: its own document is applied with another `enabled`."""

from __future__ import annotations

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_operations.pipelines.single_documents import apply_one
from conveyor_registry.model import document_of, parse_document
from conveyor_registry.model.short_pause import holder_of, switched


class OtherPauseError(Exception):
    """Somebody has resumed the pipeline, or paused it for something else."""


async def enable(
    client: RouterAdminClient,
    namespace: str,
    name: str,
    *,
    enabled: bool,
    pause: str = "",
    holder: str | None = None,
) -> wire.AppliedDocument:
    """Have a pipeline read on from its positions, or read no more.

    Args:
        client: Of the routers.
        namespace: Of the pipeline.
        name: Of the pipeline.
        enabled: Whether it reads.
        pause: For how long it reads no more, as `short_pause` writes it; empty: until somebody
            resumes it.
        holder: Only if it is paused for this one; None: in any case.

    Raises:
        NotFoundError: there is no such pipeline.
        ConflictError: somebody has applied something at the same moment.
        OtherPauseError: it is not paused for `holder`.
        RefusedError: the routers do not take it, for reasons that the error has.
        ControlError: the routers cannot do it now.
    """
    found = await client.get_at_revision("Pipeline", name, namespace=namespace)
    document = parse_document(found.resource.document).plain()
    if holder is not None and (
        document["spec"]["enabled"] or holder_of(document["metadata"]["labels"]) != holder
    ):
        raise OtherPauseError(f"somebody has resumed pipeline {name!r}, or paused it, meanwhile")
    return await apply_one(
        client,
        document_of(switched(document, enabled=enabled, pause=pause)).canonical(),
        f"pipeline {name!r} stays as it is",
        expected_revision=found.revision,
    )
