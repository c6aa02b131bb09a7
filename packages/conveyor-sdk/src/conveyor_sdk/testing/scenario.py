"""What is to happen in a run, as its parts need it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from random import Random

from conveyor_sdk.errors import SdkError
from conveyor_sdk.testing.results import PIPELINE
from conveyor_sdk.wire import record_pb2


@dataclass(frozen=True, slots=True)
class Scenario:
    """The arguments of `run_pipeline`, with durations in microseconds.

    Raises:
        SdkError: They make no sense.
    """

    resume: Mapping[str, object]
    records: int | None
    attempts: int
    duplicate: bool
    config: dict[str, str]
    batch: int
    out_of_order_us: int
    idle_us: int
    tick_us: int
    silence_us: int
    disorder_us: int
    crashes: float
    seed: int | None
    """None: nothing is left to chance."""
    incarnation: int

    def __post_init__(self) -> None:
        if self.batch < 1:
            raise SdkError(f"batch={self.batch}: use 1 or more")
        if not 0 <= self.crashes <= 1:
            raise SdkError(f"crashes={self.crashes}: use a share of the calls, from 0 to 1")
        if 0 < self.tick_us < 1000:
            raise SdkError("tick: a clock ticks each millisecond at most")
        if self.silence_us and not self.tick_us:
            raise SdkError('silence is a time in which a clock ticks: add one, as tick="10s"')

    def chance(self, purpose: str) -> Random:
        """Return the random numbers for one purpose, which do not depend on those for others."""
        return Random(f"{self.seed} {purpose}")

    def call(self, name: str, attempt: int) -> record_pb2.Call:
        """Return what a call to the service of this name carries."""
        return record_pb2.Call(
            service=name,
            pipeline=PIPELINE,
            stage=name,
            assignment_term=1,
            attempt=attempt,
            config=self.config,
            sidecar="test",
            incarnation=self.incarnation,
            dead_letter_routes=True,
        )
