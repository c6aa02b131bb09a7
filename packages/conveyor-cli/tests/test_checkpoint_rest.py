"""Consecutive checkpoints each pause a pipeline, which resumes after the last."""

import asyncio
from collections.abc import Callable
from pathlib import Path

from click.testing import Result

from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.wire import admin_pb2
from conveyor_operations.checkpoints.pause import pausing
from conveyor_operations.pipelines.pausing import enable
from conveyor_operations.pipelines.reference import PipelineRef
from conveyor_registry.model.short_pause import label_text

PLACE = PipelineRef("default", "resting")


class LateClient(RouterAdminClient):
    """A client whose first status arrives only after the pipeline has been resumed."""

    is_first = True

    async def pipeline_status(
        self, name: str, *, namespace: str = ""
    ) -> admin_pb2.PipelineStatusResponse:
        status = await super().pipeline_status(name, namespace=namespace)
        if self.is_first:
            self.is_first = False
            await enable(self, namespace, name, enabled=True)
        return status


def test_a_pause_that_ends_just_then_is_not_taken_for_that_of_an_operator(
    endpoint: str, run: Callable[..., Result], flights: Path
) -> None:
    async def rest_behind_another() -> None:
        async with LeaderChannel([endpoint]) as channel:
            other = RouterAdminClient(channel)
            pause = label_text(60, "another checkpoint")
            await enable(other, PLACE.namespace, PLACE.name, enabled=False, pause=pause)
            async with pausing(LateClient(channel), PLACE, 10, drained=False) as rest:
                assert not (await other.pipeline_status(PLACE.name)).summary.enabled
                await rest.check()
            assert (await other.pipeline_status(PLACE.name)).summary.enabled

    run("apply", "-f", "-", stdin=flights.read_text().replace("name: flights", "name: resting"))
    try:
        asyncio.run(rest_behind_another())
    finally:
        run("delete", "pipeline", PLACE.name)
