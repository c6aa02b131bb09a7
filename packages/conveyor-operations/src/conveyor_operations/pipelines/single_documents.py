"""Apply a single document, and raise an error if it is rejected."""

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
    incompatible_state: Mapping[str, str] | None = None,
) -> wire.AppliedDocument:
    """Apply a document; see `RouterAdminClient.apply`.

    Args:
        client: The client for the routers.
        document: The document as canonical JSON.
        refusal: The start of the error message, to which the reasons are appended.
        expected_revision: Fail if anything was applied after this revision. 0 disables the check.
        nothing_under_way: The pipeline is stopped, and the caller will rewind its sources.
        dry_run: Only check whether the routers would accept the document.
        allow_reset: Stages whose state or positions may be discarded.
        renames: For a restored document, the current ID of each of its stages.
        incompatible_state: The transforms that cannot use their state any more, and why.

    Raises:
        ConflictError: The revision has changed.
        RefusedError: The routers rejected the document.
        ControlError: The routers are unavailable.
    """
    response = await client.apply(
        [document],
        expected_revision=expected_revision,
        nothing_under_way=nothing_under_way,
        dry_run=dry_run,
        allow_reset=allow_reset,
        renames=renames,
        incompatible_state=incompatible_state,
    )
    (answer,) = response.documents
    if answer.outcome == wire.APPLY_OUTCOME_REFUSED:
        reasons = "; ".join(problem.message for problem in answer.problems) or answer.reason
        raise RefusedError(f"{refusal}: {reasons}")
    return answer
