"""The result of `explain`."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

Outcome = Literal[
    "not-read",
    "no-record",
    "in-flight",
    "dead-letter",
    "written",
    "dropped",
    "consumed",
    "filtered",
    "unknown",
]


@dataclass(frozen=True, slots=True)
class RecordStep:
    """Something that happened to a record, or to records derived from it.

    Attributes:
        kind: A stable identifier, such as `read`, `written`, `not-selected` or `retrying`.
        stage: The stage, or the consumer if the step is on an edge.
        producer: The upstream stage if the step is on an edge, and otherwise an empty string.
        description: The step in words.
        records: The number of records. A table counts as its rows.
        sidecar: The sidecar that reported the step; empty for the kind `unknown`.
        seconds_ago: When it last happened, or None if it is in progress or unknown.
        redriven: Whether it is part of a redrive.
        letter: The name of a stored dead letter, or an empty string.
    """

    kind: str
    stage: str
    producer: str
    description: str
    records: int
    sidecar: str = ""
    seconds_ago: float | None = None
    redriven: bool = False
    letter: str = ""


@dataclass(frozen=True, slots=True)
class RecordOutcome:
    """What became of a source record.

    Attributes:
        source: The source's stage ID.
        partition: The partition.
        offset: The offset.
        outcome: `not-read`, `no-record`, `in-flight`, `dead-letter`, `written`, `dropped`,
            `consumed`, `filtered` or `unknown`. If branches differ, the first of these applies.
        sentence: The outcomes of all branches, in words.
        complete: Whether the record is accounted for on every branch.
        written_by: The sinks that are known to have written it, or records derived from it.
        dead_letters: The names of its stored dead letters.
        steps: The evidence, from the source to the sinks. For a row, that of its table.
        notes: What is not known, and why.
        unreachable: The sidecars that did not respond or are too old, and may know more.
    """

    source: str
    partition: str
    offset: int
    outcome: Outcome
    sentence: str
    complete: bool
    written_by: tuple[str, ...] = ()
    dead_letters: tuple[str, ...] = ()
    steps: tuple[RecordStep, ...] = ()
    notes: tuple[str, ...] = ()
    unreachable: tuple[str, ...] = ()
