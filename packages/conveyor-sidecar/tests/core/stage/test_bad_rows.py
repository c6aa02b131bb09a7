"""A stage counts the rows of tables, and dead-letters bad rows one by one."""

from dataclasses import replace

import pytest

from conveyor_sdk.carrier import Frame, Origin, record_field
from conveyor_sdk.carrier.frame import from_records, write_u32
from conveyor_sdk.wire import closed_pb2, record_pb2, tables_pb2
from conveyor_sidecar.core.effects import CallService, StoreDeadLetter
from conveyor_sidecar.core.events import (
    BadRow,
    CallFinished,
    DeadLetterStored,
    Failure,
    FailureKind,
    ServiceUp,
    Tick,
)
from conveyor_sidecar.core.messages import LaneMessage
from conveyor_sidecar.core.stage.runner import WAITS_FOR_TABLES
from conveyor_sidecar.core.table import Order
from sidecar_harness.harness import Harness, outputs_of

ORIGIN = Origin("p", "src", "0")


def tables(*rows: int, keyed: bool = False, first: int = 100) -> Frame:
    """Tables with these numbers of rows; 0 stands for a single record."""
    infos = [tables_pb2.TableInfo(rows=count) if count else None for count in rows]
    records = [record_pb2.Record(payload=b"arrow", table=info) for info in infos]
    fields = [record_field(record.SerializeToString()) for record in records]
    offsets = range(first, first + len(rows))
    frame = from_records(b"".join(fields), write_u32(map(len, fields)), ORIGIN, offsets)
    frame = replace(frame, rows_column=write_u32(rows) if any(rows) else b"")
    return frame.with_key_hashes([7] * len(rows)) if keyed else frame


def sink(*, accepts_tables: bool = True, order: Order = Order.NONE) -> Harness:
    bench = Harness(linger_ms=0)
    bench.do(ServiceUp("me/k", 2, accepts_tables=accepts_tables))
    bench.table("src>k", {"src": "up", "k": "me"}, edge={"order": order})
    bench.hello("src>k")
    return bench


def deliver(bench: Harness, frame: Frame, sequence: int = 1, lane: int = 1) -> None:
    bench.hear("in", LaneMessage(data=[frame.on_lane(lane, sequence, 1)]))


def bad(index: int, *rows: int) -> Failure:
    found = [BadRow(row, b"\x0a\x01%d" % row, f"row {row} is bad") for row in rows]
    return Failure(index, FailureKind.ROWS, "bad rows", rows=found)


def respond(bench: Harness, *failures: Failure) -> None:
    bench.do(CallFinished(bench.one(CallService).call_id, None, failures))


def store(bench: Harness) -> StoreDeadLetter:
    letter = bench.one(StoreDeadLetter)
    bench.do(DeadLetterStored(letter.letter_id))
    return letter


def skipped(bench: Harness) -> list[list[int]]:
    records = closed_pb2.RecordRun.FromString(bench.one(CallService).frame.body).records
    return [list(record.skipped_rows) for record in records]


def counts(bench: Harness, stage: str = "k") -> dict[str, int]:
    statistics = bench.engine.statistics()
    counters, held = statistics.stages["p", stage], statistics.open["p", stage]
    assert counters.received == counters.settled + held.in_hand
    names = ("received", "written", "dead", "duplicates", "filtered", "emitted")
    found = {name: getattr(counters, name) for name in names} | {"open": held.records}
    return {name: count for name, count in found.items() if count}


def test_bad_rows_are_stored_before_the_table_is_redelivered_without_them():
    bench = sink()
    deliver(bench, tables(10))
    first = bench.one(CallService)
    respond(bench, bad(0, 3, 5))
    assert not bench.got(CallService)
    assert counts(bench) == {"received": 10, "open": 10}

    letter = store(bench)
    assert [(one.row, one.reason) for one in letter.failures] == [
        (3, "row 3 is bad"),
        (5, "row 5 is bad"),
    ]
    assert letter.keeps_ids
    again = bench.one(CallService)
    assert (again.attempt, again.frame.lineage()) == (1, first.frame.lineage())
    assert skipped(bench) == [[3, 5]]

    respond(bench, bad(0, 0))
    third = store(bench)
    assert skipped(bench) == [[3, 5, 0]]
    respond(bench)

    ids = first.frame.lineage() + letter.frame.lineage() + third.frame.lineage()
    assert len({ids[at : at + 16] for at in range(0, len(ids), 16)}) == 4
    assert ORIGIN not in letter.frame.origins, "a commit mark would cover the rows"
    (done,) = bench.said().done
    assert done.low == 1
    assert {one for report in done.reports for one in report.dead_letters} == {(ORIGIN, 100)}
    assert counts(bench) == {"received": 10, "written": 7, "dead": 3}
    assert bench.engine.statistics().bytes == 0


def test_a_table_with_no_rows_left_is_acknowledged_once_they_are_stored():
    bench = sink()
    deliver(bench, tables(2))
    respond(bench, bad(0, 0, 1))
    assert not bench.said().done
    store(bench)
    assert not bench.got(CallService)
    assert bench.said().done[0].low == 1
    assert counts(bench) == {"received": 2, "dead": 2}


def test_later_records_of_the_key_wait_for_the_table():
    bench = sink(order=Order.KEY)
    deliver(bench, tables(4, 5, keyed=True))
    respond(bench, bad(0, 1), bad(1, 2))
    letter = bench.one(StoreDeadLetter)
    assert not bench.got(CallService)
    deliver(bench, tables(6, keyed=True, first=102), sequence=2)
    assert not bench.got(CallService)

    bench.do(DeadLetterStored(letter.letter_id))
    assert skipped(bench) == [[1]]
    respond(bench)
    assert list(bench.one(CallService).frame.offsets) == [101, 102]


def test_a_table_waits_for_an_earlier_dead_letter_of_its_key():
    bench = sink(order=Order.KEY)
    deliver(bench, tables(0, 5, keyed=True))
    respond(bench, Failure(0, FailureKind.REJECT, "no"), bad(1, 2))
    assert not bench.got(CallService)
    assert store(bench).failures[0].reason == "no"
    assert skipped(bench) == [[]]


def test_a_table_that_is_resent_to_a_new_instance_skips_its_stored_rows():
    bench = sink()
    deliver(bench, tables(10, 3))
    respond(bench, bad(0, 4))
    store(bench)
    bench.table("src>k", {"src": "up", "k": "me"}, revision=2, terms={"k": 2})
    bench.hello("src>k", lane=2, terms=(1, 2))
    deliver(bench, tables(10, 3), lane=2)
    assert skipped(bench) == [[4], []]
    respond(bench)
    assert counts(bench)["dead"] == 1
    assert bench.engine.statistics().bytes == 0


@pytest.mark.parametrize(
    ("rows", "failure", "problem"),
    [
        (0, bad(0, 0), "which is not a table"),
        (4, bad(0), "lists none"),
        (4, bad(0, 4), "lists row 4; the table has 4 rows"),
        (4, bad(0, 1, 1), "lists a row twice"),
    ],
)
def test_invalid_rows_violate_the_contract(rows, failure, problem):
    bench = sink()
    deliver(bench, tables(rows))
    for _ in range(2):
        respond(bench, failure)
        bench.do(Tick(), after_ms=100)
    respond(bench, failure)
    assert problem in store(bench).failures[0].reason
    assert counts(bench) == {"received": rows or 1, "dead": rows or 1}


def test_a_table_waits_for_a_service_that_accepts_it():
    bench = sink(accepts_tables=False)
    deliver(bench, tables(1))
    assert not bench.got(CallService)
    assert bench.engine.statistics().open["p", "k"].problem == WAITS_FOR_TABLES

    bench.do(ServiceUp("me/k", 2, accepts_tables=True))
    assert bench.one(CallService).attempt == 1
    assert not bench.engine.statistics().open["p", "k"].problem


def test_duplicates_count_as_their_rows():
    bench = sink()
    deliver(bench, tables(10))
    respond(bench)
    deliver(bench, tables(10), sequence=2)
    assert counts(bench) == {"received": 20, "written": 10, "duplicates": 10}


def test_a_transform_and_its_edge_count_rows():
    bench = Harness(linger_ms=0)
    bench.do(ServiceUp("me/t", accepts_tables=True))
    bench.table("src>t>k", {"t": "me", "k": "other"})
    bench.link_up()
    bench.hello("src>t")
    deliver(bench, tables(10, 20, 0))
    outputs = replace(outputs_of(("table", 0), ("record", 2)), rows=write_u32([6, 0]))
    bench.do(CallFinished(bench.one(CallService).call_id, outputs))

    assert list(bench.said().data[0].table_rows) == [6, 0]
    assert counts(bench, "t") == {"received": 31, "filtered": 24, "emitted": 7, "open": 31}
    statistics = bench.engine.statistics()
    assert statistics.edges["p", "t>k"].sent == statistics.backlogs["p", "t>k"].records == 7
