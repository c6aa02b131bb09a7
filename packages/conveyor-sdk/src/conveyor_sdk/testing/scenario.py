"""The validated parameters of a test run."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from random import Random

from conveyor_sdk.errors import SdkError
from conveyor_sdk.testing.results import PIPELINE
from conveyor_sdk.wire import record_pb2
from conveyor_sdk.wire.tables_pb2 import TABLE_OUTPUT_UNSPECIFIED, TableOutput


@dataclass(frozen=True, slots=True)
class Scenario:
    """The arguments of `run_pipeline`, with durations in microseconds.

    Raises:
        SdkError: An argument is invalid.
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
    """The random seed, or None if nothing is random."""
    incarnation: int
    table_outputs: Mapping[str, TableOutput.ValueType] = field(default_factory=dict)
    """By service name, what the service emits for a table. By default, JSON rows."""

    def __post_init__(self) -> None:
        if self.batch < 1:
            raise SdkError(f"batch={self.batch}: use 1 or more")
        if not 0 <= self.crashes <= 1:
            raise SdkError(f"crashes={self.crashes}: use a fraction of the calls, from 0 to 1")
        if 0 < self.tick_us < 1000:
            raise SdkError("tick is too short; the minimum is 1ms")
        if self.silence_us and not self.tick_us:
            raise SdkError('silence needs a clock; add one, for example with tick="10s"')

    def chance(self, purpose: str) -> Random:
        """Return an independent random number generator for one purpose."""
        return Random(f"{self.seed} {purpose}")

    def call(self, name: str, attempt: int) -> record_pb2.Call:
        """Return the metadata of a call to the service `name`."""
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
            table_output=self.table_outputs.get(name, TABLE_OUTPUT_UNSPECIFIED),
            last_attempt=attempt >= self.attempts,
        )
