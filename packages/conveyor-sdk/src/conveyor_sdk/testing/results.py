"""What a test learns of a run."""

from __future__ import annotations

from dataclasses import dataclass, field

from conveyor_sdk.wire import source_pb2

PIPELINE = "test"
"""The name of the pipeline in each call."""


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """A record that did not get through.

    Attributes:
        stage: Name of the service that failed it.
        payload: What it was given; nothing for a value that the source could not send.
        reason: The last failure's.
        detail: The stack trace, if there was one; or that value, cut short.
        attempts: How often it was tried.
    """

    stage: str
    payload: bytes
    reason: str
    detail: str
    attempts: int


@dataclass(slots=True)
class PipelineRun:
    """What became of the records.

    Attributes:
        records_read: Records that the source gave.
        filtered: Inputs of transforms that had no output and no failure.
        written: Values that the sink took (or that left the last transform), decoded from JSON
            where they are JSON.
        dead_letters: The others, and values without a payload form.
        oversize: Records above the limit, as the source named them.
        positions: For each partition that was read the position up to which all has ended. With
            several sources a partition is named `SOURCE/PARTITION`.
        source_failures: For each partition that failed the reason.
        crashes: How often the services were killed.
        seed: By which crashes and disorder are repeated; None: nothing was left to chance.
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
