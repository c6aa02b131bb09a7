"""Quarantined poison records: deduplication, limit, release and purge."""

from __future__ import annotations

import pytest

from conveyor_raft.errors import CommandRejected
from conveyor_raft.router import RouterCommand, RouterState, quarantine

C = RouterCommand
P = "default/flights"


def poison(number: int, stage: str = "enrich") -> dict[str, object]:
    return {"stage": stage, "fingerprint": f"{number:032x}", "size": 200, "reason": "it died"}


@pytest.fixture
def known(log):
    """A log with a pipeline."""
    log(C.CreatePipeline(pipeline_id=P, manifest=b"{}", digest="d1"))
    return log


def fingerprints(log) -> list[int]:
    return [int(row.fingerprint, 16) for row in log.state.quarantine_of(P)]


def test_a_record_is_remembered_once(known):
    """The first report advances the table revision, and a second changes nothing."""
    tables = known.state.table_revision
    assert known(C.QuarantineRecords(pipeline_id=P, records=(poison(1),))).changed
    assert known.state.table_revision > tables
    known.now_ms += 1_000
    assert not known(C.QuarantineRecords(pipeline_id=P, records=(poison(1),))).changed
    (row,) = known.state.quarantine_of(P)
    assert (row.stage, row.size, row.reason, row.since_ms) == ("enrich", 200, "it died", 1_000)


def test_the_oldest_make_room(known, monkeypatch):
    """At a pipeline's limit, the oldest quarantined records are evicted."""
    monkeypatch.setattr(quarantine, "QUARANTINE_MAX", 3)
    for number in range(5):
        known(C.QuarantineRecords(pipeline_id=P, records=(poison(number),)))
    assert fingerprints(known) == [2, 3, 4]


def test_a_release_forgets_it_in_every_stage(known):
    """A release covers all stages and ignores unknown fingerprints."""
    records = (poison(1), poison(1, "store"), poison(2))
    known(C.QuarantineRecords(pipeline_id=P, records=records))
    release = C.ReleaseRecords(pipeline_id=P, fingerprints=(f"{1:032x}", f"{7:032x}"))
    assert known(release).changed
    assert fingerprints(known) == [2]
    assert not known(release).changed


def test_it_lives_in_snapshots_and_goes_with_its_pipeline(known):
    """The quarantine survives a snapshot and is purged with its pipeline."""
    known(C.QuarantineRecords(pipeline_id=P, records=(poison(1),)))
    again = RouterState.from_bytes(known.state.to_bytes())
    assert again.quarantine == known.state.quarantine != {}
    known(C.DeletePipeline(pipeline_id=P))
    known(C.PurgePipeline(pipeline_id=P))
    assert known.state.quarantine == {}
    with pytest.raises(CommandRejected, match="there is no pipeline"):
        known(C.QuarantineRecords(pipeline_id=P, records=(poison(1),)))
