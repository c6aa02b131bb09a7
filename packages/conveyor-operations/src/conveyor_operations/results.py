"""The results that `Client` and `AsyncClient` return, and the errors that carry a result."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Literal

from conveyor_operations.errors import MissingError, RejectedError
from conveyor_operations.pipelines.reference import PipelineRef


@dataclass(frozen=True, slots=True)
class DataEffect:
    """An effect of an apply or seek on a stage's state, positions or output.

    Attributes:
        stage: The stage ID, or an empty string if the whole pipeline is affected.
        kind: A stable identifier, such as `state-lost`, `reread` or `counted-twice`.
        message: A description of the effect.
        needs_confirmation: Whether the change is rejected without `allow_reset`.
    """

    stage: str
    kind: str
    message: str
    needs_confirmation: bool


@dataclass(frozen=True, slots=True)
class DocumentResult:
    """The outcome of an apply for one document.

    Attributes:
        kind: The document kind, such as `Pipeline`.
        namespace: The document's namespace.
        name: The document's name.
        outcome: `created`, `updated`, `unchanged`, `refused`, or `skipped` if the document is
            valid but another one was rejected.
        version: The pipeline's version after the apply; 0 for other kinds.
        phase: The phase that the pipeline is in or will enter; empty for other kinds.
        reason: What a `Pending` pipeline is waiting for.
        errors: The reasons for a rejection, each prefixed with its file and line.
        warnings: Problems that do not prevent the apply, in the same form.
        effects: What the change does to stored data.
    """

    kind: str
    namespace: str
    name: str
    outcome: str
    version: int
    phase: str
    reason: str
    errors: tuple[str, ...]
    warnings: tuple[str, ...]
    effects: tuple[DataEffect, ...]


@dataclass(frozen=True, slots=True)
class ApplyResult:
    """The result of `apply`.

    Attributes:
        revision: The cluster's revision, as reported by the leader.
        documents: One result for each document, in the order of the files.
    """

    revision: int
    documents: tuple[DocumentResult, ...]


class ApplyRejectedError(RejectedError):
    """The cluster rejected at least one document, so none was applied.

    Attributes:
        result: The outcome, errors and effects for each document.
    """

    def __init__(self, message: str, hint: str, result: ApplyResult) -> None:
        super().__init__(message, hint)
        self.result = result


@dataclass(frozen=True, slots=True)
class Position:
    """The committed position of a source partition.

    Attributes:
        stage: The source's stage ID.
        partition: The partition's name.
        ordinal: The number of the next record to read.
        position: The position in the notation that `seek` accepts, or `start`.
    """

    stage: str
    partition: str
    ordinal: int
    position: str


@dataclass(frozen=True, slots=True)
class StageStatus:
    """The counters of one stage, summed over its instances.

    Attributes:
        stage: The stage ID.
        kind: `Source`, `Transform`, `Sink` or `Lookup`.
        service: The name of the service that runs the stage.
        instances: The number of assigned instances.
        records_in: Records received, including redeliveries.
        records_out: Records emitted, or written by a sink.
        dead_lettered: Records that were dead-lettered.
        in_flight: Records that are not yet acknowledged.
        records_per_second: The current input rate, or None if it is unknown.
        last_error: The most recent error, or an empty string.
    """

    stage: str
    kind: str
    service: str
    instances: int
    records_in: int
    records_out: int
    dead_lettered: int
    in_flight: int
    records_per_second: float | None
    last_error: str


@dataclass(frozen=True, slots=True)
class PipelineStatus:
    """The state of one pipeline.

    Attributes:
        pipeline: The pipeline's name.
        version: The version of its document.
        enabled: False while the pipeline is paused.
        phase: The phase, such as `Pending`, `Running`, `Stopped` or `Completed`.
        reason: Why the pipeline is in that phase, or an empty string.
        dead_letters: The number of dead letters that sidecars store for it.
        stages: The counters of each stage.
        positions: The committed position of each source partition.
        silent_sidecars: Sidecars without a current report. If there are any, the counters are
            incomplete.
    """

    pipeline: PipelineRef
    version: int
    enabled: bool
    phase: str
    reason: str
    dead_letters: int
    stages: tuple[StageStatus, ...]
    positions: tuple[Position, ...]
    silent_sidecars: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class ClusterStatus:
    """The result of `status`.

    Attributes:
        leader: The address of the leading router.
        routers: The role of each router by address, such as `follower` or `unreachable`.
        sidecars: The IDs of the registered sidecars.
        pipelines: The selected pipelines.
        details: Everything that `conveyor status -o json` prints.
    """

    leader: str
    routers: Mapping[str, str]
    sidecars: tuple[str, ...]
    pipelines: tuple[PipelineStatus, ...]
    details: Mapping[str, Any] = field(repr=False)

    def pipeline(self, pipeline: str | PipelineRef) -> PipelineStatus:
        """Return the status of one pipeline.

        Raises:
            MissingError: The pipeline is not among `pipelines`.
        """
        wanted = PipelineRef.parse(pipeline)
        for status in self.pipelines:
            if status.pipeline == wanted:
                return status
        raise MissingError(f"this status does not include pipeline {wanted}")


@dataclass(frozen=True, slots=True)
class SeekResult:
    """The result of `seek`.

    Attributes:
        before: The positions of the selected partitions before the seek.
        effects: Which stages skip records, count them twice or write them again.
    """

    before: tuple[Position, ...]
    effects: tuple[DataEffect, ...]


@dataclass(frozen=True, slots=True)
class DeadLetterGroup:
    """Dead letters that failed at the same stage for the same reason.

    Attributes:
        group: The group's fingerprint, which `redrive` accepts.
        stage: The stage that dead-lettered the records.
        reason: The error of the latest dead letter.
        letters: The number of dead letters.
        latest: The name of the latest dead letter, as `NUMBER@SIDECAR`.
    """

    group: str
    stage: str
    reason: str
    letters: int
    latest: str


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """One dead letter and its record.

    Attributes:
        name: Its name, as `NUMBER@SIDECAR`.
        stage: The stage that dead-lettered the record.
        reason: The error.
        payload: The exact payload, or None if it was not stored. A table is an Arrow IPC stream.
        key: The record's key.
        headers: The record's headers.
        event_time: The event time in RFC 3339 format, or None.
        digest: The SHA-256 of this version of the record, as in the audit log.
        edited_by: Who edited the dead letter last, or None if it is unedited.
        edited_at: When that was, in UTC.
    """

    name: str
    stage: str
    reason: str
    payload: bytes | None
    key: bytes
    headers: Mapping[str, str]
    event_time: str | None
    digest: str
    edited_by: str | None
    edited_at: datetime | None


@dataclass(frozen=True, slots=True)
class RedriveResult:
    """The result of `redrive`.

    Attributes:
        sent: Dead letters that were sent into the pipeline, or would be in a dry run.
        acknowledged: Dead letters whose records were written, filtered or dead-lettered again.
            The originals have been removed.
        failed: Dead letters that could not be delivered. They are kept.
        unfit: Dead letters whose records were not stored or exceed the size limit. They are kept.
        stray: Dead letters whose stage is a source or is no longer in the pipeline. They are kept.
        reason: The most recent delivery failure, or an empty string.
        unreachable: The sidecars that did not respond, and may hold more dead letters.
    """

    sent: int
    acknowledged: int
    failed: int
    unfit: int
    stray: int
    reason: str
    unreachable: tuple[str, ...]

    @property
    def complete(self) -> bool:
        """Whether every selected dead letter that can ever be sent was acknowledged."""
        return self.sent == self.acknowledged and not self.stray and not self.unreachable


@dataclass(frozen=True, slots=True)
class TappedRecord:
    """A record that `tap` observed.

    Attributes:
        at: When the sidecar observed the record, in UTC.
        stage: The stage that received it.
        attempt: The number of the delivery attempt.
        key: The key as text, or in hexadecimal if it is binary.
        type: The record's type, or an empty string.
        event_time: The event time in RFC 3339 format, or None.
        headers: The record's headers.
        value: The decoded value if it is JSON; otherwise text, or hexadecimal if it is binary.
        partition: The partition of its source record, or None for a row of a table.
        offset: That record's offset, for `explain`.
    """

    at: datetime
    stage: str
    attempt: int
    key: str
    type: str
    event_time: str | None
    headers: Mapping[str, str]
    value: Any
    partition: str | None = None
    offset: int | None = None


@dataclass(frozen=True, slots=True)
class CheckpointResult:
    """The result of `checkpoint`.

    Attributes:
        name: The path or URL to pass to `restore`.
        taken_at: When the checkpoint was taken, in UTC.
        positions: The saved source positions.
        size: The checkpoint's size in bytes, including data shared with earlier checkpoints.
        new_bytes: The bytes written for this checkpoint.
        paused_seconds: How long the pipeline was paused.
    """

    name: str
    taken_at: datetime
    positions: tuple[Position, ...]
    size: int
    new_bytes: int
    paused_seconds: float


@dataclass(frozen=True, slots=True)
class RestoreResult:
    """The result of `restore`.

    Attributes:
        pipeline: The restored pipeline.
        enabled: False if the pipeline was paused before the restore, and therefore stays paused.
        paused_seconds: How long the restore kept the pipeline paused.
    """

    pipeline: PipelineRef
    enabled: bool
    paused_seconds: float


@dataclass(frozen=True, slots=True)
class SwitchResult:
    """The result of `switch`.

    Attributes:
        pipeline: The switched pipeline.
        outcome: `switched` or `unchanged`. In a `SwitchFailedError` it is `rolled back`, or
            `not running` if the pipeline stays on the failed version.
        savepoint: The name of the checkpoint of the old version; empty if nothing changed.
        reason: Why the new version failed, or an empty string.
        records_written: The number of records that the new version's sinks wrote.
    """

    pipeline: PipelineRef
    outcome: Literal["switched", "unchanged", "rolled back", "not running"]
    savepoint: str = ""
    reason: str = ""
    records_written: int = 0


class SwitchFailedError(RejectedError):
    """The new version of a pipeline was applied and failed its trial.

    Attributes:
        result: Whether the pipeline was rolled back, and the savepoint's name.
    """

    def __init__(self, message: str, hint: str, result: SwitchResult) -> None:
        super().__init__(message, hint)
        self.result = result
