"""The validated parameters of a test run."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from random import Random

from conveyor_sdk.errors import SdkError
from conveyor_sdk.testing.results import PIPELINE
from conveyor_sdk.testing.topology import Stage
from conveyor_sdk.wire import record_pb2


@dataclass(frozen=True, slots=True)
class Scenario:
    """The arguments of `run_pipeline` that concern the whole run, with durations in microseconds.

    Raises:
        SdkError: An argument is invalid.
    """

    resume: Mapping[str, object]
    records: int | None
    duplicate: bool
    batch: int
    tick_us: int
    silence_us: int
    disorder_us: int
    crashes: float
    seed: int | None
    """The random seed, or None if nothing is random."""
    incarnation: int

    def __post_init__(self) -> None:
        if self.batch < 1:
            raise SdkError(f"batch={self.batch}: use 1 or more")
        if not 0 <= self.crashes <= 1:
            raise SdkError(f"crashes={self.crashes}: use a fraction of the calls, from 0 to 1")
        if self.silence_us and not self.tick_us:
            raise SdkError('silence needs a clock; add one, for example with tick="10s"')

    def chance(self, purpose: str) -> Random:
        """Return an independent random number generator for one purpose."""
        return Random(f"{self.seed} {purpose}")

    def call(self, stage: Stage, attempt: int) -> record_pb2.Call:
        """Return the metadata of a call to a stage's service."""
        assert stage.service is not None
        return record_pb2.Call(
            service=stage.service.name,
            pipeline=PIPELINE,
            stage=stage.name,
            assignment_term=1,
            attempt=attempt,
            config=stage.config,
            sidecar="test",
            incarnation=self.incarnation,
            dead_letter_routes=True,
            table_output=stage.table_output,
            last_attempt=attempt >= stage.attempts,
        )
