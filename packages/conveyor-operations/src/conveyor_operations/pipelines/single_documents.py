"""Applying one document, which the routers take or refuse."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import RefusedError
from conveyor_grpc.wire import admin_pb2 as wire


async def apply_one(
    client: RouterAdminClient,
    document: bytes,
    refusal: str,
    *,
    expected_revision: int = 0,
    nothing_under_way: bool = False,
    dry_run: bool = False,
    allow_reset: Sequence[str] = (),
    renames: Mapping[str, str] | None = None,
) -> wire.AppliedDocument:
    """Apply a document; see `RouterAdminClient.apply`.

    Args:
        client: Of the routers.
        document: Canonical JSON.
        refusal: What the error says before the reasons.
        expected_revision: Refuse if anything was applied since; 0 takes any.
        nothing_under_way: The pipeline is stopped, and the caller sets its sources back.
        dry_run: Only ask whether they would take it.
        allow_reset: Stages whose state or positions may be discarded.
        renames: For a restored document, the current ID of a stage by the document's ID.

    Raises:
        ConflictError: The revision is another one.
        RefusedError: The routers do not take it, for reasons that the error has.
        ControlError: The routers cannot do it now.
    """
    response = await client.apply(
        [document],
        expected_revision=expected_revision,
        nothing_under_way=nothing_under_way,
        dry_run=dry_run,
        allow_reset=allow_reset,
        renames=renames,
    )
    (answer,) = response.documents
    if answer.outcome == wire.APPLY_OUTCOME_REFUSED:
        reasons = "; ".join(problem.message for problem in answer.problems) or answer.reason
        raise RefusedError(f"{refusal}: {reasons}")
    return answer
