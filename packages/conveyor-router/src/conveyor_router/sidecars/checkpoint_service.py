"""The `CheckpointService`, which stores the committed positions of source partitions.

A commit from a former owner gets the result `FENCED`. The other commits in the request still apply.
"""

from __future__ import annotations

from conveyor_grpc.convert.positions import commit_of, position_message
from conveyor_grpc.errors import InvalidRequestError, NotFoundError
from conveyor_grpc.interceptors import Context
from conveyor_grpc.wire import checkpoint_pb2 as wire
from conveyor_grpc.wire.checkpoint_pb2_grpc import CheckpointServiceServicer
from conveyor_raft.router import Refusal, RefusalCode
from conveyor_registry.core.tick_partitions import is_tick_partition
from conveyor_router.control_plane import ControlPlane

COMMITS_MAX = 4_096

_OUTCOMES = {
    RefusalCode.FENCED: wire.COMMIT_OUTCOME_FENCED,
    RefusalCode.UNKNOWN: wire.COMMIT_OUTCOME_UNKNOWN_PARTITION,
}


class CheckpointServicer(CheckpointServiceServicer):
    """Serves `CheckpointService` on the leader."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane = plane

    async def CommitPositions(  # noqa: N802
        self, request: wire.CommitPositionsRequest, context: Context
    ) -> wire.CommitPositionsResponse:
        """Commit positions, and return a result for each."""
        self._plane.require_leading()
        if len(request.commits) > COMMITS_MAX:
            raise InvalidRequestError(
                f"the request has {len(request.commits)} commits; the limit is {COMMITS_MAX}"
            )
        commits = [commit_of(message) for message in request.commits]
        if not commits:
            return wire.CommitPositionsResponse(revision=self._plane.feed.revision.value)
        revision, refusals = await self._plane.committer.commit(commits)
        return wire.CommitPositionsResponse(
            revision=revision, results=[_result(refusal) for refusal in refusals]
        )

    async def GetPositions(  # noqa: N802
        self, request: wire.GetPositionsRequest, context: Context
    ) -> wire.GetPositionsResponse:
        """Return the committed positions of a pipeline's partitions."""
        state = await self._plane.leader_state()
        if request.pipeline not in state.pipelines:
            raise NotFoundError(f"there is no pipeline {request.pipeline!r} (namespace/name)")
        positions = [
            position_message(record)
            for record in state.positions_of(request.pipeline)
            if not is_tick_partition(record.partition)
            if not request.stage or record.stage == request.stage
        ]
        return wire.GetPositionsResponse(positions=positions, revision=state.revision)


def _result(refusal: Refusal | None) -> wire.CommitResult:
    if refusal is None:
        return wire.CommitResult(outcome=wire.COMMIT_OUTCOME_COMMITTED)
    return wire.CommitResult(
        outcome=_OUTCOMES.get(refusal.code, wire.COMMIT_OUTCOME_REFUSED),
        current_term=refusal.current_term,
        message=refusal.message,
    )
