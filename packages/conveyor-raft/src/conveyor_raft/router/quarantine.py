"""The cluster-wide quarantine of poison records.

A sidecar that has identified a record that crashes a stage's service reports it to the routers.
With its next table, every sidecar diverts that record instead of calling the service. Only the
record's fingerprint is stored, never its contents.

A pipeline has at most `QUARANTINE_MAX` fingerprints, and the oldest are evicted. The leader decides
when one expires and proposes `ReleaseRecords`. Both commands are idempotent.
"""

from __future__ import annotations

from conveyor_raft.errors import CommandRejected
from conveyor_raft.router.commands import QuarantineRecords, ReleaseRecords
from conveyor_raft.router.outcome import Moment, Outcome
from conveyor_raft.router.records import QuarantinedRecord
from conveyor_raft.router.state import RouterState

QUARANTINE_MAX = 1_000
"""The maximum number of fingerprints per pipeline."""


def quarantine_records(state: RouterState, command: QuarantineRecords, moment: Moment) -> Outcome:
    """Quarantine the records. One that is already quarantined keeps its original time."""
    if command.pipeline_id not in state.pipelines:
        raise CommandRejected("unknown", f"there is no pipeline {command.pipeline_id!r}")
    for one in command.records:
        if (command.pipeline_id, one.stage, one.fingerprint) in state.quarantine:
            continue
        state.put(
            QuarantinedRecord(
                pipeline_id=command.pipeline_id,
                stage=one.stage,
                fingerprint=one.fingerprint,
                size=one.size,
                reason=one.reason,
                since_ms=moment.timestamp_ms,
                revision=moment.index,
            )
        )
    kept = state.quarantine_of(command.pipeline_id)
    for oldest in kept[: max(0, len(kept) - QUARANTINE_MAX)]:
        state.drop(oldest, "newer ones took its place")
    return Outcome()


def release_records(state: RouterState, command: ReleaseRecords, moment: Moment) -> Outcome:
    """Release the records, ignoring those that are not quarantined."""
    released = frozenset(command.fingerprints)
    for known in state.quarantine_of(command.pipeline_id):
        if known.fingerprint in released:
            state.drop(known, command.reason)
    return Outcome()
