"""Finds an open circuit breaker in a pipeline's status."""

from typing import NamedTuple

from conveyor_grpc.wire.admin_pb2 import PipelineStatusResponse


class OpenBreaker(NamedTuple):
    """A breaker's stage and error, what to do about it, and how many records it holds."""

    problem: str
    remedy: str
    held: int


def open_breaker(status: PipelineStatusResponse) -> OpenBreaker | None:
    """Return the first open breaker, if there is one."""
    for stage in status.stages:
        for one in stage.policies:
            if (one.policy, one.state) == ("circuitBreaker", "open"):
                held = int(one.gauges.get("held_records", 0))
                return OpenBreaker(f"stage {stage.stage!r}: {one.message}", one.remedy, held)
    return None
