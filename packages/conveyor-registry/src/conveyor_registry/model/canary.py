"""The `canary` key of a stage: a trial of another version of its service."""

import re
from enum import StrEnum
from typing import Annotated, Any

from pydantic import BeforeValidator, Field, PlainSerializer, WithJsonSchema, field_validator

from conveyor_registry.model.policies import ManifestPart
from conveyor_registry.model.units import Count, DurationMs, Ratio, Within, format_duration

_PERCENT = re.compile(r"(100(\.0{1,3})?|[0-9]{1,2}(\.[0-9]{1,3})?) ?%")


def _fraction(value: Any) -> float:
    if not isinstance(value, str) or _PERCENT.fullmatch(value) is None:
        raise ValueError(f"{value!r} is not a percentage from 0% to 100%; write it like 10%")
    return float(value.removesuffix("%")) / 100


def format_percent(fraction: float) -> str:
    """Format a fraction: 0.125 becomes `12.5%`."""
    return f"{round(100 * fraction, 3):g}%"


Percent = Annotated[
    float,
    BeforeValidator(_fraction),
    PlainSerializer(format_percent, return_type=str),
    WithJsonSchema({"type": "string", "pattern": f"^{_PERCENT.pattern}$"}),
]
"""A fraction from 0 to 1, written as a percentage in a document."""

ServiceVersion = Annotated[
    str,
    Field(max_length=256),
    WithJsonSchema({"type": ["string", "number", "boolean"], "maxLength": 256}),
]
"""The version that a service reports. The empty string selects services that report none."""


class Promotion(StrEnum):
    """What happens to a canary that has passed."""

    AUTOMATIC = "automatic"
    MANUAL = "manual"


class CanaryPolicy(ManifestPart):
    """A new version of a stage's service, its share of the records, and the test it must pass."""

    version: ServiceVersion
    """Version that the canary instances report. Must differ from the stage's `version`."""
    share: Percent = 0.1
    """Share of the records that the canary receives. On an ordered edge, the share of the keys or
    partitions.
    """
    duration_ms: Annotated[DurationMs, Within("1s", "7d")] = 300_000
    """How long the canary must run before it passes. It can be rolled back at any time."""
    min_records: Annotated[Count, Field(ge=1, le=1_000_000_000)] = 100
    """Number of records that the canary must process before it passes."""
    max_error_increase: Percent = 0.01
    """Percentage points by which the canary's error rate may exceed the stable version's."""
    max_slowdown: Annotated[Ratio, Field(ge=1, le=1_000)] = 2.0
    """Factor by which the canary may be slower than the stable version."""
    max_latency_ms: Annotated[DurationMs, Within("1ms", "10m")] | None = None
    """Limit on the canary's typical time per record, regardless of the stable version's."""
    promotion: Promotion = Promotion.AUTOMATIC
    """With `automatic`, a canary that passes receives all records. With `manual`, it keeps its
    share until you change the stage's `version`.
    """

    @field_validator("share")
    @classmethod
    def _check_share(cls, share: float) -> float:
        if not share:
            raise ValueError("a canary without records cannot be judged; use a share above 0%")
        return share

    def describe(self) -> str:
        """Summarize the policy for `conveyor plan`."""
        return (
            f"{format_percent(self.share)} to version {self.version!r}, with {self.promotion}"
            f" promotion after {format_duration(self.duration_ms)} and {self.min_records} records"
        )
