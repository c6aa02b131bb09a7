"""Commit and read the positions of sources."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from conveyor_grpc.channel import TIMEOUT_S, LeaderChannel
from conveyor_grpc.wire import checkpoint_pb2 as wire
from conveyor_grpc.wire.checkpoint_pb2_grpc import CheckpointServiceStub


class CheckpointClient:
    """Calls `CheckpointService` on the leader."""

    def __init__(self, channel: LeaderChannel) -> None:
        self._channel = channel

    async def commit_positions(
        self,
        sidecar_id: str,
        commits: Iterable[wire.PositionCommit],
        *,
        timeout_s: float = TIMEOUT_S,
    ) -> wire.CommitPositionsResponse:
        """Commit the positions of partitions, and return one result per commit, in order.

        Commits are idempotent and monotonic, so they are retried after an unknown outcome. A fenced
        commit is reported in its result and does not raise.
        """
        request = wire.CommitPositionsRequest(sidecar_id=sidecar_id, commits=commits)
        return await self._channel.call(
            lambda channel: CheckpointServiceStub(channel).CommitPositions,
            request,
            timeout_s=timeout_s,
            repeatable=True,
        )

    async def get_positions(
        self, pipeline: str, stage: str = "", *, timeout_s: float = TIMEOUT_S
    ) -> Sequence[wire.Position]:
        """Return the committed positions of one source stage, or of all in a pipeline."""
        response = await self._channel.call(
            lambda channel: CheckpointServiceStub(channel).GetPositions,
            wire.GetPositionsRequest(pipeline=pipeline, stage=stage),
            timeout_s=timeout_s,
            repeatable=True,
        )
        return response.positions
