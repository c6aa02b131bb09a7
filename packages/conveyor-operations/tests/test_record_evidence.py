"""`explain` claims nothing that the sidecars' responses leave open."""

import grpc.aio
import pytest

from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.wire.accounts_pb2 import TraceRecordRequest, TraceRecordResponse
from conveyor_operations.dead_letters.sidecars import Holder
from conveyor_operations.records import explaining
from conveyor_operations.records.evidence import Evidence
from conveyor_sdk.carrier.table_paths import cut_path

WHOLE = cut_path(by_key=False)


def step(kind: str, place: str, path: int = 0, rows: int = 0, **fields) -> dict:
    producer, _, stage = place.rpartition(">")
    named = {"kind": kind, "stage": stage, "producer": producer}
    return {**named, "offset": 9, "paths": [path], "rows": [rows], **fields}


def explain(*steps: dict, offset: int = 9, **fields):
    responses = {"a": TraceRecordResponse(steps=steps, **fields)}
    return Evidence("in", "0", offset, {}, may_be_row=True, responses=responses).outcome()


def test_a_forgotten_branch_may_have_written_the_record() -> None:
    """One filtering branch does not make the record filtered."""
    found = explain(step("read", "in"), step("not-selected", "in>x"), step("sent", "in>y"))
    assert (found.outcome, found.complete) == ("unknown", False)
    assert "its outcome at y is not known" in found.sentence


def test_a_removed_dead_letter_is_not_an_outcome() -> None:
    """It may have been redriven under another ID."""
    found = explain(step("read", "in"), step("sent", "in>x"), step("dead-lettered", "x"))
    assert (found.outcome, found.steps[-1].kind) == ("unknown", "removed")


def test_the_dead_letter_of_a_forgotten_table_may_be_any_row() -> None:
    """It has the offset of the table's last row."""
    found = explain(step("dead-letter", "x", 5, is_row=True))
    assert (found.outcome, found.dead_letters) == ("unknown", ())


AS_ROWS = [step("processed", "x", WHOLE, 2), step("sent", "x>y", 1), step("sent", "x>y", 2)]


@pytest.mark.parametrize(
    ("steps", "outcome"),
    [
        ([step("written", "x", WHOLE, 2)], "written"),
        ([step("filtered", "x", WHOLE, 2)], "filtered"),
        ([step("written", "x", WHOLE, 1)], "unknown"),
        ([step("reshaped", "x", WHOLE, 2), AS_ROWS[1], step("written", "y", 1)], "unknown"),
        ([*AS_ROWS, step("written", "y", 1), step("written", "y", 2)], "written"),
        ([*AS_ROWS, step("written", "y", 1), step("dead-letter", "y", 2)], "unknown"),
        ([*AS_ROWS, step("written", "y", 1)], "unknown"),
    ],
)
def test_a_row_has_the_outcome_that_all_rows_share(steps: list[dict], outcome: str) -> None:
    """Rows are not tracked individually."""
    table = {"first_offset": 8, "rows": 2, "offsets": [9]}
    read = step("read", "in", WHOLE, 2), step("sent", "in>x", WHOLE, 2)
    assert explain(*read, *steps, offset=8, batches=[{"table": table}]).outcome == outcome


@pytest.mark.asyncio
async def test_an_older_sidecar_may_have_read_the_record() -> None:
    """A server without the method is named, and the record is not reported as unread."""
    server = grpc.aio.server()
    old = Holder("old", f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}", 0)
    await server.start()
    evidence = Evidence("in", "0", 9, {})
    try:
        await explaining._ask(
            old, TraceRecordRequest(), evidence, lambda at: LeaderChannel([at]), 60
        )
    finally:
        await server.stop(None)
    found = evidence.outcome()
    assert (found.outcome, found.unreachable) == ("unknown", ("old",))
    assert "too old" in found.notes[0]
