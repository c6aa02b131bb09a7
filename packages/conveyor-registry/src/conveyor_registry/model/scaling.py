"""Policies for the number of a stage's replicas, and for moving partitions between them."""

from typing import Annotated, Self

from pydantic import Field, model_validator
from pydantic_core import PydanticCustomError

from conveyor_registry.model.policies import ManifestPart
from conveyor_registry.model.units import Count, DurationMs, Flag, Ratio, Within, format_duration

Replicas = Annotated[Count, Field(ge=1, le=1_024)]


class AutoscalePolicy(ManifestPart):
    """How the routers compute the number of replicas that a stage needs."""

    min: Replicas = 1
    """Minimum number of replicas."""
    max: Replicas
    """Maximum number of replicas. The stage's `parallelism` applies if it is lower."""
    utilization: Annotated[Ratio, Field(ge=0.1, le=0.9)] = 0.7
    """Fraction of the time for which the handlers should be busy after scaling."""
    catch_up_ms: Annotated[DurationMs, Within("1s", "1d")] = 300_000
    """Time within which the added replicas should clear a backlog."""
    window_ms: Annotated[DurationMs, Within("1s", "1h")] = 30_000
    """How long the load is measured for each decision."""
    scale_down_after_ms: Annotated[DurationMs, Within("1s", "1d")] = 300_000
    """How long the stage must have needed fewer replicas before the number is reduced."""

    @model_validator(mode="after")
    def _check_order(self) -> Self:
        if self.min > self.max:
            raise PydanticCustomError("autoscale", "min must not be greater than max")
        return self

    def describe(self) -> str:
        """Summarize the policy."""
        return f"{self.min} to {self.max} replicas, sized for {self.utilization:.0%} utilization"


class RebalancePolicy(ManifestPart):
    """Limits on moving source partitions between healthy instances. Failover is never limited."""

    delay_ms: Annotated[DurationMs, Within("0ms", "1h")] = 0
    """How long a new instance must be registered before it takes partitions from others. The first
    assignment also waits until one instance has been registered for this long.
    """
    max_moves: Annotated[Count, Field(ge=1, le=100_000)] | None = None
    """Maximum number of partitions that move in one round. If unset, all move at once."""
    every_ms: Annotated[DurationMs, Within("0ms", "1d")] = 0
    """Minimum time between the starts of two rounds. A round always waits for the previous one to
    finish.
    """
    freeze: Flag = False
    """Set to `true` to leave partitions with their healthy owners, however uneven that is."""

    def describe(self) -> str:
        """Summarize the policy."""
        if self.freeze:
            return "frozen: partitions move only when their owner fails or leaves"
        text = f"partitions move {f'{self.max_moves} at a time' if self.max_moves else 'together'}"
        if self.every_ms:
            text += f", at most every {format_duration(self.every_ms)}"
        if self.delay_ms:
            text += f", to instances that have been up for {format_duration(self.delay_ms)}"
        return text
