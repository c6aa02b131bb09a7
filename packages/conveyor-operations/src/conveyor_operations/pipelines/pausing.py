"""Pause or resume a pipeline by applying its document with a different `enabled` value."""

from __future__ import annotations

import contextlib

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ConflictError
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_operations.pipelines.single_documents import apply_one
from conveyor_registry.model import document_of, parse_document
from conveyor_registry.model.short_pause import holder_of, switched

ATTEMPTS = 5
"""Any concurrent apply causes a conflict, even the pause for another pipeline's checkpoint."""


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
    version: int | None = None,
) -> wire.AppliedDocument:
    """Pause or resume a pipeline.

    Args:
        client: The client for the routers.
        namespace: The pipeline's namespace.
        name: The pipeline's name.
        enabled: True to resume, False to pause.
        pause: The `short_pause` label of a pause that expires. If empty, the pause is indefinite.
        holder: If not None, proceed only if this holder has paused the pipeline.
        version: If not None, proceed only if the pipeline still has this version.

    Raises:
        NotFoundError: The pipeline does not exist.
        ConflictError: Every attempt conflicted with another apply.
        OtherPauseError: `holder` does not hold the pause, or the version has changed.
        RefusedError: The routers rejected the change.
        ControlError: The routers are unavailable.
    """

    async def attempt() -> wire.AppliedDocument:
        found = await client.get_at_revision("Pipeline", name, namespace=namespace)
        if version not in {None, found.resource.version}:
            raise OtherPauseError(f"another client has changed or paused pipeline {name!r}")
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

    for _ in range(ATTEMPTS - 1):
        with contextlib.suppress(ConflictError):
            return await attempt()
    return await attempt()
