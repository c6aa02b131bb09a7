"""The results of a test run."""

from __future__ import annotations

from dataclasses import dataclass, field

from conveyor_sdk.wire import source_pb2

PIPELINE = "test"
"""The pipeline name that handlers see during a test run."""


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """A record that was dead-lettered during a test run.

    Attributes:
        stage: The ID of the stage in which it failed. Without a manifest, the service's name.
        payload: The payload that the service received. Empty for a value that the source could not
            encode, and the original bytes for `Unreadable` input.
        reason: The reason for the last failure.
        detail: The stack trace, if there was one, or an excerpt of the value that could not be
            encoded.
        attempts: The number of attempts.
        rows: The number of rows, if a whole table failed. The payload is then an Arrow IPC stream.
            The payload of a single bad row is a JSON object.
    """

    stage: str
    payload: bytes
    reason: str
    detail: str
    attempts: int
    rows: int = 1


@dataclass(slots=True)
class PipelineRun:
    """The result of `run_pipeline`. A table counts as its number of rows.

    Attributes:
        records_read: The number of records that the sources produced.
        filtered: The number of transform inputs that had no output and did not fail, and of
            records that matched no edge.
        written: The values that the sinks accepted, or that left the last transform. JSON payloads
            are decoded, and each row of a table is a dictionary of Python values.
        written_to: The same values by the stage ID of their sink.
        dead_letters: The records that failed, and the values that could not be encoded.
        oversize: The records that exceeded the size limit, as the source reported them.
        positions: The committed position of each partition that was read. With several sources, a
            partition is named `SOURCE/PARTITION`.
        backlogs: The last `Backlog` of each partition that reported one.
        source_failures: The reason for each partition that failed.
        crashes: The number of simulated crashes.
        seed: The seed that reproduces the crashes and disorder, or None if nothing was random.
    """

    records_read: int = 0
    filtered: int = 0
    written: list[object] = field(default_factory=list)
    dead_letters: list[DeadLetter] = field(default_factory=list)
    oversize: list[source_pb2.Oversize] = field(default_factory=list)
    positions: dict[str, object] = field(default_factory=dict)
    source_failures: dict[str, str] = field(default_factory=dict)
    crashes: int = 0
    seed: int | None = None
    backlogs: dict[str, int] = field(default_factory=dict)
    written_to: dict[str, list[object]] = field(default_factory=dict)
