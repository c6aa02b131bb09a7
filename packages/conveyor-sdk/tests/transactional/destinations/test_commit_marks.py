"""Commit marks: deduplication records stay few, and a redrive never repeats or loses an effect."""

from __future__ import annotations

import json
import logging
from itertools import pairwise
from typing import NamedTuple

import pytest
from deltalake import DeltaTable

from conveyor_sdk import Record, Reject, sink, transform
from conveyor_sdk.carrier import Origin, lineage
from conveyor_sdk.carrier.lineage import cursor_id
from conveyor_sdk.carrier.progress import CallProgress, CommitMark, MarkedCuts
from conveyor_sdk.databases import DeltaDatabase, ObjectDatabase
from conveyor_sdk.destinations.database import SqlTransaction
from conveyor_sdk.destinations.deduplication import written_records as deduplication
from conveyor_sdk.destinations.deduplication.written_records import has_handled
from conveyor_sdk.destinations.deduplication.written_runs import Run
from conveyor_sdk.handlers.calls.called_service import run_unwaiting
from conveyor_sdk.handlers.calls.record_requests import SinkRequest, TransformRequest
from conveyor_sdk.handlers.sinks import Sink
from conveyor_sdk.state import State
from conveyor_sdk.wire import record_pb2, sink_pb2, transform_pb2

STAGE = "default/p/count"
ORIGIN = Origin("default/p", "in", "0")


class Sent(NamedTuple):
    value: str
    offset: int
    origin: Origin = ORIGIN
    path: int = 0
    redriven: bool = False

    @property
    def id(self):
        return lineage(self.origin, self.offset, self.path)


def live(*offsets, origin=ORIGIN):
    return [Sent(f"r{offset}", offset, origin) for offset in offsets]


def redriven(*offsets):
    return [one._replace(redriven=True) for one in live(*offsets)]


def mark(committed, *, dead=(), origin=ORIGIN, start=0):
    bounds = [start - 1, *dead, committed]
    ranges = [(a + 1, b) for a, b in pairwise(bounds) if a + 1 < b]
    return CommitMark(origin, committed, ranges)


def call(service, records, *marks, ended=None):
    """Call a service as a sidecar does; return a transform's outputs as (value, route)."""
    request = sink_pb2.SinkRequest(
        call=record_pb2.Call(pipeline="default/p", stage="count"),
        records=[record_pb2.Record(payload=one.value.encode()) for one in records],
        lineage=b"".join(one.id for one in records),
    )
    if ended is None:
        paths = {}
        for one in records:
            paths.setdefault(one.origin, set()).add(one.path)
        ids = {int.from_bytes(one.id) for one in records if one.redriven}
        request.progress.CopyFrom(CallProgress(marks, paths, ids).to_wire())
    elif ended:
        request.ended = lineage(ORIGIN, ended, 0)
    kind = SinkRequest if isinstance(service, Sink) else TransformRequest
    data = run_unwaiting(service.answer(kind.parse(request.SerializeToString())))
    response = transform_pb2.TransformResponse.FromString(data)
    assert not response.failures, f"failed: {[(o.index, o.reason) for o in response.failures]}"
    return [record.payload.decode() for record in response.records]


def rows_of(database, table):
    with database.transaction() as transaction:
        return transaction.execute(f"SELECT count(*) FROM {table} WHERE stage = ?", (STAGE,))[0][0]


@pytest.fixture
def counting(target):
    @sink(database=target.database)
    def count(words: list[str], db):
        for word in words:
            db.execute(target.add, (word,))

    return count


@pytest.fixture
def once(target):
    """A stateful filter: only the first record with each value passes."""

    @transform(database=target.database)
    def once(word: str, state: State):
        seen = state.values("seen")
        if seen.get(word):
            return None
        seen[word] = True
        return word

    return once


def test_a_redrive_is_ignored_after_a_replay_has_written_the_record(target, counting):
    call(counting, live(0, 1, 2))
    call(counting, redriven(1))
    call(counting, live(3), mark(3))
    call(counting, redriven(1, 2))
    assert target.totals == {"r0": 1, "r1": 1, "r2": 1, "r3": 1}


def test_a_replay_is_ignored_after_a_redrive_has_written_the_record(target, counting):
    call(counting, redriven(1))
    call(counting, live(0, 1, 2))
    assert target.totals == {"r0": 1, "r1": 1, "r2": 1}


def test_a_committed_dead_letter_is_written_by_its_first_redrive_only(target, counting):
    call(counting, live(0, 2, 4))
    call(counting, [], mark(5, dead=[1, 3]))
    call(counting, redriven(1, 1, 2))
    call(counting, live(5), mark(5, dead=[1, 3]))
    call(counting, redriven(0, 1, 3), mark(6, dead=[1, 3]))
    assert target.totals == {f"r{offset}": 1 for offset in range(6)}


def test_a_replay_of_committed_records_applies_those_without_an_effect(target, once):
    """After a restore of the routers, a replay applies only records that had no effect."""
    call(once, live(0, 2))
    call(once, [], mark(3, dead=[1]))
    assert call(once, live(0, 1, 2)) == ["r1"]
    assert call(once, redriven(1)) == ["r1"]  # The sink deduplicates this stored output.


def test_both_copies_of_a_record_in_one_call_fail(target):
    @sink(database=target.database)
    def picky(word: str, db):
        raise Reject("no")

    with pytest.raises(AssertionError, match=r"failed: \[\(0, 'no'\), \(1, 'no'\)\]"):
        call(picky, [*redriven(0), *live(0)])


def test_a_record_that_was_written_before_it_was_dead_lettered(target, counting):
    """A redrive is ignored if the record was written before it was dead-lettered."""
    call(counting, live(0, 1, 2))
    call(counting, [], mark(3, dead=[1]))
    call(counting, redriven(1))
    assert target.totals == {"r0": 1, "r1": 1, "r2": 1}


def test_one_output_of_a_record_is_dead_lettered(target, counting):
    first, second = Sent("a", 0, path=7), Sent("b", 0, path=8)
    call(counting, [first])
    call(counting, [], mark(1, dead=[0]))
    for _ in range(2):
        call(counting, [first._replace(redriven=True), second._replace(redriven=True)])
    assert target.totals == {"a": 1, "b": 1}


def test_offsets_that_no_mark_describes_keep_their_exact_records(target, counting):
    """Offsets stay deduplicated if their reader died before its commit mark arrived."""
    call(counting, live(0, 2, 3))
    call(counting, [], mark(4, start=3))
    call(counting, redriven(0, 1, 2, 3))
    assert target.totals == {"r0": 1, "r1": 1, "r2": 1, "r3": 1}


def test_a_transform_keeps_the_outputs_that_a_redrive_may_need(target, once):
    assert call(once, live(0, 1, 2)) == ["r0", "r1", "r2"]
    call(once, [], mark(4, dead=[1, 3]))
    assert call(once, redriven(0, 1, 2, 3)) == ["r1", "r3"]
    call(once, live(4), mark(4, dead=[1, 3]))
    call(once, [], mark(5, dead=[1, 3]))
    assert call(once, redriven(3, 4)) == ["r3"]


def test_fan_out_leaves_one_row_for_each_partition(target, counting):
    origins = [ORIGIN._replace(partition=str(number)) for number in range(8)]
    for origin in origins:
        call(counting, [Sent("a", 0, origin, path) for path in range(1, 101)])
    call(counting, [], *[mark(1, origin=origin) for origin in origins])
    assert target.totals == {"a": 800}
    assert rows_of(target.database, "conveyor_written") == 8


@pytest.mark.long
@pytest.mark.parametrize(
    "target", ["sqlite", pytest.param("postgresql", marks=pytest.mark.long)], indirect=True
)
def test_ten_thousand_finished_partitions_leave_a_row_each(target):
    @transform(database=target.database)
    def same(words: list[str], db):
        return words

    marks = []
    for first in range(0, 10_000, 250):
        origins = [ORIGIN._replace(partition=f"{one}.csv") for one in range(first, first + 250)]
        call(same, [Sent("a", 0, origin, path) for origin in origins for path in (5, 9)], *marks)
        marks = [mark(1, origin=origin) for origin in origins]
    call(same, [], *marks)
    assert rows_of(target.database, "conveyor_written") == 10_000
    assert rows_of(target.database, "conveyor_outputs") == 0
    assert call(same, [Sent("a", 0, ORIGIN._replace(partition="17.csv"), 5)]) == []


def test_a_manifest_shrinks_without_a_new_object(tmp_path):
    folder = ObjectDatabase(tmp_path)

    @sink(database=folder)
    def archive(word: str, db):
        db.write(word, "words.txt")

    records = [Sent("a", 0, path=path) for path in range(1, 101)]
    call(archive, records)
    call(archive, [], mark(1))
    call(archive, records)
    assert len(json.loads((tmp_path / "_conveyor/manifest").read_bytes())["written"][STAGE]) == 1
    assert [data for _, data in folder.committed()] == [b"a\n" * 100]


def test_the_records_of_a_delta_table_shrink_without_a_new_row(tmp_path):
    @sink(database=DeltaDatabase(tmp_path))
    def archive(word: str, db):
        db.write({"word": word})

    records = [Sent("a", 0, path=path) for path in range(1, 101)]
    call(archive, records)
    call(archive, [], mark(1))
    call(archive, records)
    (stored,) = tmp_path.glob("_conveyor/**/*.json")
    assert len(json.loads(stored.read_bytes())) == 1
    assert DeltaTable(tmp_path).count() == 100


@pytest.mark.long
def test_the_history_of_dead_letters_is_capped(target, counting, monkeypatch, caplog):
    monkeypatch.setattr(SqlTransaction, "history_max", 10)
    for offset in range(0, 120, 3):
        call(counting, live(offset, offset + 1))
        call(counting, [], mark(offset + 3, dead=[offset + 2], start=offset))
    assert rows_of(target.database, "conveyor_written") <= 14
    call(counting, redriven(117, 119))
    assert not caplog.records
    with caplog.at_level(logging.WARNING):
        call(counting, redriven(2))
    assert "without deduplication" in caplog.text
    assert [target.totals[word] for word in ("r2", "r117", "r119")] == [1, 1, 1]


def test_instances_behind_old_and_new_sidecars_share_a_database(target, counting):
    call(counting, live(0, 1, 3), ended=0)
    call(counting, live(4), ended=4)
    call(counting, live(3, 4, 5))
    call(counting, live(5, 6), ended=4)
    call(counting, live(7), mark(6, start=4))
    call(counting, live(6, 7, 8), ended=6)
    call(counting, redriven(2, 5))  # The old mark covers 2 without writing it.
    call(counting, [], mark(9, start=4))
    call(counting, live(0, 8))
    assert target.totals == {f"r{offset}": 1 for offset in range(9)}


def test_a_checkpoint_sees_that_the_cursor_is_ahead_of_the_routers(target, once):
    call(once, live(0, 1, 2))
    call(once, [], mark(3))
    with target.database.transaction() as transaction:
        ahead = [
            has_handled(transaction, STAGE, [(cursor_id(ORIGIN) + offset + 1).to_bytes(16)])
            for offset in (2, 3)
        ]
    assert ahead == [True, False]


FIRST, SECOND = ORIGIN._replace(term=1), ORIGIN._replace(term=2)


def replay(origin, replays_from, first_offset=None):
    first_offset = replays_from if first_offset is None else first_offset
    return CommitMark(origin, replays_from=replays_from, first_offset=first_offset)


def test_a_replay_under_new_ids_emits_what_a_filter_had_passed(target, once):
    """A replay re-emits the outputs of uncommitted records, which never reached the sink."""
    assert call(once, live(0, 1, 2, origin=FIRST), replay(FIRST, 0)) == ["r0", "r1", "r2"]
    for _ in range(2):
        assert call(once, live(1, origin=SECOND), replay(SECOND, 1)) == ["r1", "r2"]
    assert call(once, live(2, 3, origin=SECOND), replay(SECOND, 1)) == ["r3"]
    call(once, [], mark(4, origin=SECOND, start=1)._replace(replays_from=1, first_offset=1))
    assert rows_of(target.database, "conveyor_outputs") == 0
    assert rows_of(target.database, "conveyor_written") <= 4


def test_a_graceful_handover_emits_nothing_again(once):
    call(once, live(0, 1, origin=FIRST), replay(FIRST, 0))
    assert call(once, live(2, origin=SECOND), replay(SECOND, 2)) == ["r2"]


def test_a_replay_within_one_term_emits_what_a_filter_had_passed(once):
    call(once, live(0, 1, origin=FIRST), replay(FIRST, 0))
    again = [Sent("r1", 2, FIRST), Sent("r2", 3, FIRST)]
    assert call(once, again, replay(FIRST, 1, first_offset=2)) == ["r1", "r2"]


def test_outputs_are_adopted_again_after_a_second_crash(once):
    third = ORIGIN._replace(term=3)
    call(once, live(0, 1, origin=FIRST), replay(FIRST, 0))
    call(once, live(0, origin=SECOND), replay(SECOND, 0))
    assert call(once, live(0, 1, origin=third), replay(third, 0)) == ["r0", "r1"]


def test_a_record_and_its_replay_in_one_call(once):
    both = [*live(0, origin=FIRST), *live(0, origin=SECOND)]
    assert call(once, both, replay(SECOND, 0)) == ["r0"]
    assert call(once, live(0, origin=SECOND), replay(SECOND, 0)) == ["r0"]


def test_many_abandoned_outputs_are_spread_over_calls_in_order(once, monkeypatch):
    monkeypatch.setattr(deduplication, "ADOPTED_BYTES_MAX", 20)
    call(once, live(*range(9), origin=FIRST), replay(FIRST, 0))
    calls = [call(once, live(offset, origin=SECOND), replay(SECOND, 0)) for offset in range(9)]
    assert [word for words in calls for word in words] == [f"r{offset}" for offset in range(9)]
    assert max(map(len, calls)) < 9


def test_one_call_adopts_more_than_one_record_may(once, monkeypatch):
    monkeypatch.setattr(deduplication, "ADOPTED_BYTES_MAX", 1)
    words = call(once, live(*range(9), origin=FIRST), replay(FIRST, 0))
    assert call(once, live(*range(9), origin=SECOND), replay(SECOND, 0)) == words


def test_a_redrive_in_flight_keeps_its_outputs_when_its_term_is_retired(once):
    letter = Sent("x", 1, FIRST, redriven=True)
    call(once, live(0, origin=FIRST), replay(FIRST, 0))
    call(once, live(2, origin=SECOND), replay(SECOND, 2))
    for offset in (3, 4):
        assert call(once, [letter], replay(SECOND, 2)) == ["x"]
        call(once, live(offset, origin=SECOND), replay(SECOND, 2))


def test_adopted_outputs_keep_their_routes(target):
    @transform(database=target.database)
    def routed(word: str, state: State):
        return Record(word).to("late") if word == "r0" else word

    call(routed, live(0, 1, origin=FIRST), replay(FIRST, 0))
    call(routed, [Sent("r1", 0, SECOND)], replay(SECOND, 0))
    with target.database.transaction() as transaction:
        first = int.from_bytes(lineage(SECOND, 0, 0))
        kept = transform_pb2.TransformResponse.FromString(
            transaction.answers(STAGE, [first])[first]
        )
    assert [record.payload for record in kept.records] == [b"r0", b"r1", b"r1"]
    assert list(kept.routes) == ["late", "", ""]


def cut(*ranges, committed=0):
    """A mark that lists tables from offset 0 on, or from a committed offset."""
    return mark(committed)._replace(cuts=MarkedCuts(committed, ranges))


def test_a_replay_in_other_tables_is_held_until_a_seek(once):
    """Offsets below 10 are committed. Rows 10 to 19 were a table, and 20 and 21 single rows."""
    call(once, live(9), cut((0, 10)))
    call(once, live(19, 20, 21), cut((10, 20), committed=10))
    for offset, ranges, differs in [
        (14, [(0, 15)], 0),  # Across the cursor.
        (39, [(0, 15), (30, 40)], 0),  # The tables after a conflict wait too.
        (14, [(0, 10), (10, 15)], 10),
        (19, [(0, 10), (10, 15), (15, 20)], 10),  # With the ID of the stored table.
        (10, [(0, 10)], 10),  # A single row of that table.
        (29, [(10, 20), (20, 30)], 20),  # Over the single rows.
    ]:
        with pytest.raises(AssertionError, match=rf"other tables .*offset {differs}\).* to 10,"):
            call(once, live(offset), cut(*ranges))
    assert call(once, live(14), cut((0, 15)), mark(0, origin=ORIGIN._replace(term=7))) == []
    same = cut((0, 4), (4, 10), (10, 20), (22, 30))  # Committed rows may be cut anywhere.
    assert call(once, live(3, 9, 19, 20, 29), same) == ["r19", "r20", "r29"]


def test_stored_cuts_are_deleted_once_they_are_committed(target, counting):
    call(counting, live(9, 10, 19), cut((0, 10), (11, 20)))
    call(counting, [], cut(committed=20))
    first = cursor_id(ORIGIN)
    with target.database.transaction() as transaction:
        assert len(transaction.touching(STAGE, [Run(first, first + (1 << 68))])) == 1
