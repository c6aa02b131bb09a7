"""Policies that protect a failing or cold service: circuit breaker, retry budget, slow start."""

from typing import Annotated

from pydantic import Field

from conveyor_registry.model.policies import ManifestPart
from conveyor_registry.model.units import Count, DurationMs, Flag, Ratio, Within, format_duration

HOLD_DEFAULT_MS = 60_000
DEPLOY_HOLD_DEFAULT_MS = 1_800_000


class CircuitBreakerPolicy(ManifestPart):
    """When a failing stage stops and holds its records instead of dead-lettering them."""

    enabled: Flag = True
    """If false, every record that runs out of attempts is dead-lettered, even during an outage."""
    failures: Annotated[Count, Field(ge=1, le=100_000)] = 10
    """Number of consecutive records that may run out of attempts without opening the breaker."""
    hold_ms: Annotated[DurationMs, Within("1s", "366d")] | None = None
    """Interval at which an open breaker dead-letters some records, in case the records are at fault
    and not the service. Defaults to 1m, or to 30m if the instance has processed no record since its
    service started, as after a bad deploy.
    """

    def release_interval_ms(self, *, has_worked: bool = True) -> int:
        """Return the effective `hold`, given whether the service has processed any record."""
        return self.hold_ms or (HOLD_DEFAULT_MS if has_worked else DEPLOY_HOLD_DEFAULT_MS)

    def describe(self) -> str:
        """Summarize the policy for `conveyor plan`."""
        if not self.enabled:
            return "disabled, so an outage dead-letters records"
        hold = format_duration(self.release_interval_ms())
        return f"opens after {self.failures} consecutive failures and holds records for {hold}"


class RetryBudgetPolicy(ManifestPart):
    """How many records each instance may retry. Further retries wait; none is dropped."""

    ratio: Annotated[Ratio, Field(ge=0, le=100)] = 0.2
    """Retries that each successful record earns."""
    min_per_second: Annotated[Count, Field(ge=1, le=1_000_000)] = 10
    """Retries per second that are allowed in addition, even if no record succeeds."""

    def describe(self) -> str:
        """Summarize the policy for `conveyor plan`."""
        return f"{self.ratio:g} retries per success, plus {self.min_per_second}/s per instance"


class SlowStartPolicy(ManifestPart):
    """How gradually a new instance receives its share of the records on unordered edges."""

    window_ms: Annotated[DurationMs, Within("1s", "1h")] = 30_000
    """Time in which the instance's share grows from a tenth to its full size."""

    def describe(self) -> str:
        """Summarize the policy for `conveyor plan`."""
        return f"a new instance reaches its full share in {format_duration(self.window_ms)}"
