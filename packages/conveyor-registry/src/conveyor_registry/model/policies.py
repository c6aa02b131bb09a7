"""Policies for delivery, retries, batching, slow consumers, dead letters and checkpoints.

Every number is range-checked here, so later code can rely on it. A stage overrides its service
document key by key, so a batch policy may be partial; `BatchPolicy.over` fills in the missing keys.
"""

from enum import StrEnum
from typing import Annotated, NamedTuple, Self

from pydantic import BaseModel, ConfigDict, Field, model_validator
from pydantic.alias_generators import to_camel
from pydantic_core import PydanticCustomError

from conveyor_registry.model.checkpoint_location import CheckpointLocation
from conveyor_registry.model.units import ByteCount, Count, DurationMs, Ratio, Within

RETRY_ATTEMPTS_MAX = 100
CALL_TIMEOUT_DEFAULT_MS = 30_000
BATCH_RECORDS_MAX = 10_000


def _key_of(field: str) -> str:
    return to_camel(field.removesuffix("_ms"))


class ManifestPart(BaseModel):
    """Base class of all document parts: immutable, camelCase keys, no unknown keys.

    The manifest key `timeout: 30s` maps to the field `timeout_ms`: the unit suffix appears only in
    Python. The docstring below a field is its description in the JSON Schema, in editors and in the
    reference.
    """

    model_config = ConfigDict(
        frozen=True,
        extra="forbid",
        alias_generator=_key_of,
        populate_by_name=True,
    )


class Delivery(StrEnum):
    """The delivery guarantee of a pipeline."""

    AT_LEAST_ONCE = "at-least-once"
    EFFECTIVELY_ONCE = "effectively-once"
    EXACTLY_ONCE = "exactly-once"


class Order(StrEnum):
    """The ordering guarantee of an edge. With `KEY`, equal keys go to the same instance."""

    NONE = "none"
    KEY = "key"
    PARTITION = "partition"


class Slow(StrEnum):
    """What an edge does when its consumer cannot keep up."""

    BLOCK = "block"
    SPILL = "spill"
    DEAD_LETTER = "dead-letter"
    DROP = "drop"


class Miss(StrEnum):
    """What a lookup stage does with a record whose key has no value."""

    PASS = "pass"  # noqa: S105
    RETRY = "retry"
    DEAD_LETTER = "dead-letter"


class RetryPolicy(ManifestPart):
    """Retry limit and exponential backoff of a stage: `backoff * 2**n` up to `max`, with jitter."""

    attempts: Annotated[Count, Field(ge=1, le=RETRY_ATTEMPTS_MAX)] = 5
    """Maximum number of delivery attempts, including the first, after which the record is
    dead-lettered. Calls to an unavailable or busy service do not count.
    """
    backoff_ms: Annotated[DurationMs, Within("1ms", "1h")] = 100
    """Delay before the first retry. It doubles with each further retry."""
    max_ms: Annotated[DurationMs, Within("1ms", "1h")] = 10_000
    """Maximum delay between attempts, even if the service requests a longer one. Must be at least
    `backoff`.
    """
    jitter: Annotated[Ratio, Field(ge=0, le=1)] = 0.2
    """Fraction by which each delay is randomly lengthened or shortened, so that records that failed
    together are not all retried together.
    """

    @model_validator(mode="after")
    def _check_order(self) -> Self:
        if self.backoff_ms > self.max_ms:
            raise PydanticCustomError("retry", "backoff must not be longer than max")
        return self

    def delay_ms(self, failures: int) -> int:
        """Return the delay after `failures` failed attempts (at least 1), without jitter."""
        return min(self.max_ms, self.backoff_ms << min(failures - 1, 32))


class Batch(NamedTuple):
    """A batch policy with all values resolved."""

    records: int
    bytes: int
    linger_ms: int


BATCH_DEFAULT = Batch(records=2_000, bytes=1 << 20, linger_ms=5)


class BatchPolicy(ManifestPart):
    """Size limits of a call or frame. Omitted keys are inherited."""

    records: Annotated[Count, Field(ge=1, le=BATCH_RECORDS_MAX)] | None = None
    """Maximum number of records per call; the service's own limit applies if it is lower. Defaults
    to 2000 if neither the stage nor the service document sets it.
    """
    bytes: Annotated[ByteCount, Within("1B", "4032KiB")] | None = None
    """Maximum total size of the records in one call; a larger record is sent alone. Defaults to
    1MiB if neither the stage nor the service document sets it.
    """
    linger_ms: Annotated[DurationMs, Within("0ms", "60s")] | None = None
    """Accepted but ignored. The sidecar decides automatically how long to wait for a batch to
    fill.
    """

    def over(self, base: Batch = BATCH_DEFAULT) -> Batch:
        """Return this policy with its unset keys taken from `base`."""
        return Batch(
            records=base.records if self.records is None else self.records,
            bytes=base.bytes if self.bytes is None else self.bytes,
            linger_ms=base.linger_ms if self.linger_ms is None else self.linger_ms,
        )


class WatermarkPolicy(ManifestPart):
    """How the watermark of each source partition follows the event times of its records."""

    max_out_of_orderness_ms: Annotated[DurationMs, Within("0ms", "7d")] = 5_000
    """How far the watermark lags behind the newest event time in a partition. A record that is
    older than the watermark is late.
    """
    idle_timeout_ms: Annotated[DurationMs, Within("1s", "366d")] = 60_000
    """Time without records after which a partition is idle and no longer holds back the watermark.
    The partition counts again from its next record.
    """


class DeadLetterPolicy(ManifestPart):
    """Retention time and disk limit for the pipeline's dead letters on each sidecar."""

    keep_ms: Annotated[DurationMs, Within("1s", "366d")] = 7 * 86_400_000
    """How long a dead letter is retained before it is deleted."""
    bytes: Annotated[ByteCount, Within("64KiB", "1024GiB")] = 1 << 30
    """Maximum disk space for the pipeline's dead letters on each sidecar. At the limit, a stage
    that needs to dead-letter a record blocks, so nothing is dropped.
    """


class CheckpointPolicy(ManifestPart):
    """The schedule, retention and location of the checkpoints that the cluster takes."""

    every_ms: Annotated[DurationMs, Within("1s", "366d")]
    """Time from the end of one checkpoint to the start of the next. A checkpoint is skipped if the
    pipeline is not running or has read nothing new.
    """
    keep: Annotated[Count, Field(ge=1, le=1_000)] = 24
    """Number of scheduled checkpoints to retain. Manual checkpoints are never deleted."""
    to: CheckpointLocation | None = None
    """`s3://BUCKET/PREFIX`, or a directory that all routers share. Defaults to the first location
    that the routers' setting `checkpoints.locations` allows.
    """


class SpillPolicy(ManifestPart):
    """How many bytes an edge may spill to disk while its consumer is slow."""

    bytes: Annotated[ByteCount, Within("64KiB", "1024GiB")] = 1 << 30
    """Maximum disk space that the edge may use at each upstream instance. At the limit, the edge
    applies backpressure.
    """
