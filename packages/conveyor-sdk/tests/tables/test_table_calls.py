"""The responses of table handlers to calls that a sidecar makes."""

import asyncio
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

from conveyor_sdk import Record, Reject, sink, transform
from conveyor_sdk.clock import TICK
from conveyor_sdk.destinations import SqliteDatabase
from conveyor_sdk.destinations.deduplication.stored_outputs import merged_answer
from conveyor_sdk.handlers.calls.call_parts import joined, parts_of, single_answers
from conveyor_sdk.handlers.calls.record_requests import SinkRequest, TransformRequest
from conveyor_sdk.state import State
from conveyor_sdk.tables import ipc
from conveyor_sdk.tables.row_metadata import Columns
from conveyor_sdk.tables.wire_records import bucket_of, table_record
from conveyor_sdk.wire import record_pb2, sink_pb2, transform_pb2
from conveyor_sdk.wire.record_pb2 import FAILURE_KIND_BUSY, FAILURE_KIND_REJECT, FAILURE_KIND_ROWS
from conveyor_sdk.wire.tables_pb2 import TABLE_OUTPUT_BY_KEY, TABLE_OUTPUT_WHOLE


def record(key: str = "", event_time: str = "", **columns: Any) -> record_pb2.Record:
    made = table_record(pa.table(columns), Columns(key, event_time))
    message = record_pb2.Record.FromString(made.others)
    message.payload = made.payload
    return message


def request(
    records: Sequence[record_pb2.Record],
    ids: Sequence[int] = (),
    output: Any = TABLE_OUTPUT_WHOLE,
    turns: Sequence[int] = (),
) -> bytes:
    call = record_pb2.Call(pipeline="p", stage="s", table_output=output)
    lineage = b"".join((2**100 + one).to_bytes(16) for one in ids or range(len(records)))
    message = sink_pb2.SinkRequest(call=call, records=records, lineage=lineage, turns=turns)
    return message.SerializeToString()


def transformed(service: Any, data: bytes) -> transform_pb2.TransformResponse:
    answer = asyncio.run(service.answer(TransformRequest.parse(data)))
    return transform_pb2.TransformResponse.FromString(answer)


def failures(service: Any, data: bytes) -> Sequence[record_pb2.Failure]:
    answer = asyncio.run(service.answer(SinkRequest.parse(data)))
    return sink_pb2.SinkResponse.FromString(answer).failures


def values(response: transform_pb2.TransformResponse) -> list[list[object]]:
    return [ipc.decode(one.payload)["n"].to_pylist() for one in response.records]


@transform(concurrency=4)
def positive(table: pa.Table) -> pa.Table:
    if min(table["n"].to_pylist()) < 0:
        raise Reject("negative")
    return table


def test_only_table_handlers_accept_tables() -> None:
    assert asyncio.run(positive.describe()).accepts_tables
    assert not asyncio.run(transform(name="a")(lambda value: value).describe()).accepts_tables


def test_a_bad_row_keeps_its_index_metadata_and_types_for_the_redrive() -> None:
    moment = datetime(2024, 1, 1, tzinfo=UTC)
    row = {"n": Decimal("-1.50"), "k": b"\xff", "t": moment}
    table = record(
        "k", "t", n=[Decimal(-9), Decimal(1), row["n"]], k=[b"a", b"b", b"\xff"], t=[moment] * 3
    )
    table.skipped_rows.append(0)
    table.headers["h"] = "v"
    response = transformed(positive, request([table]))
    [failure] = response.failures
    [bad] = failure.rows
    assert (failure.kind, bad.row, bad.reason) == (FAILURE_KIND_ROWS, 2, "negative")
    assert not response.records
    letter = record_pb2.Record.FromString(bad.record)
    assert (letter.key, letter.event_time.ToDatetime(UTC)) == (b"\xff", moment)
    assert (dict(letter.headers), letter.HasField("table")) == ({"h": "v"}, False)

    table.skipped_rows.append(2)
    response = transformed(positive, request([table]))
    assert (values(response), response.records[0].skipped_rows) == ([[1]], [])

    seen = []

    @sink
    def fixed(table: pa.Table) -> None:
        seen.extend(table.to_pylist())

    edited = record_pb2.Record(payload=b'{"other": 1}', row_schema=letter.row_schema)
    assert not failures(fixed, request([letter]))
    assert not failures(fixed, request([edited]))
    assert seen == [row, {"other": 1}]


def test_an_unreadable_table_fails_alone() -> None:
    corrupt, miscounted, empty = record(n=[1]), record(n=[1]), record(n=[1])
    corrupt.payload = corrupt.payload[:-30]
    miscounted.table.rows = 2
    empty.payload = ipc.encode(pa.table({"n": [1]}).select([]))
    response = transformed(positive, request([corrupt, miscounted, record(n=[5]), empty]))
    assert (values(response), response.parents) == ([[5]], [2])
    for failure, words in zip(
        response.failures, ("not a valid Arrow", "declares 2", "no columns"), strict=True
    ):
        assert failure.kind == FAILURE_KIND_REJECT
        assert failure.reason.startswith("stage s: ")
        assert words in failure.reason


def test_outputs_take_the_form_that_the_call_asks_for() -> None:
    table = record("n", n=range(100))
    rows = transformed(positive, request([table], output=0))
    assert [one.key for one in rows.records] == [b"%d" % n for n in range(100)]
    assert not rows.rows
    assert not any(one.HasField("table") for one in rows.records)
    buckets = transformed(positive, request([table], output=TABLE_OUTPUT_BY_KEY))
    assert buckets.rows == list(map(len, values(buckets)))
    for one, numbers in zip(buckets.records, values(buckets), strict=True):
        assert {bucket_of(b"%d" % n) for n in numbers} == {bucket_of(one.key)}


def test_row_counts_survive_splitting_and_merging_responses() -> None:
    @transform(concurrency=4)
    def mixed(table: pa.Table) -> object:
        return table if table.num_rows > 1 else Record("single")

    whole = TransformRequest.parse(request([record(n=range(n)) for n in (1, 3, 1, 2, 1)]))
    parts = parts_of(mixed, whole)
    assert len(parts) == 5
    answer = joined(whole, parts, [asyncio.run(mixed.answer(part.request)) for part in parts])
    merged = merged_answer([one.SerializeToString() for one in single_answers(whole, answer)])
    for data in (answer, merged):
        assert transform_pb2.TransformResponse.FromString(data).rows == [0, 3, 0, 2, 0]


@pytest.fixture
def stateful(tmp_path: Path) -> Iterator[Any]:
    database = SqliteDatabase(tmp_path / "state.db")

    @transform(database=database)
    def counted(table: pa.Table, state: State) -> pa.Table:
        counts = state.values()
        counts["rows"] = counts.get("rows", 0) + table.num_rows
        return positive(table)  # type: ignore[no-any-return]

    @counted.at_tick
    def so_far(state: State) -> pa.Table:
        return pa.table({"n": [state.values().get("rows", 0)]})

    yield counted
    database.close()


def test_concatenated_tables_are_stored_as_outputs_of_the_earliest(stateful: Any) -> None:
    late, early = (record("", "t", n=[n], t=[datetime(n, 1, 1, tzinfo=UTC)]) for n in (2025, 2020))
    first = transformed(stateful, request([late, early]))
    assert (values(first), first.parents, first.rows) == ([[2025, 2020]], [1], [2])
    again = transformed(stateful, request([early, record(n=[7]), late], ids=[1, 2, 0]))
    assert (values(again), again.parents, again.rows) == ([[2025, 2020], [7]], [0, 1], [2, 1])
    tick = record_pb2.Record(payload=b"{}", type=TICK)
    assert values(transformed(stateful, request([tick], ids=[3]))) == [[3]]


def test_a_table_does_not_overtake_one_of_its_key_that_has_bad_rows(stateful: Any) -> None:
    tables = [record(n=numbers) for numbers in ([1, -1], [2], [3])]
    tables[2].key = b"another"
    response = transformed(stateful, request(tables))
    assert values(response) == [[3]]

    @sink
    def save(table: pa.Table) -> None:
        positive(table)

    for failed in (response.failures, failures(save, request(tables, turns=[0, 0, 1]))):
        assert [one.kind for one in failed] == [FAILURE_KIND_ROWS, FAILURE_KIND_BUSY]


def test_tables_whose_dictionaries_cannot_be_combined_arrive_separately() -> None:
    sizes = []

    @sink
    def save(batch: pa.RecordBatch) -> None:
        sizes.append(batch.num_rows)

    kind = pa.dictionary(pa.int8(), pa.string())
    tables = [record(n=pa.array([f"{k}{n}" for n in range(100)], kind)) for k in "ab"]
    assert not failures(save, request(tables))
    assert sizes == [100, 100]


def test_a_bad_row_that_is_too_large_as_json_can_be_redriven() -> None:
    row = {"n": -1, "raw": bytes(3_500_000)}
    [failure] = transformed(positive, request([record("n", n=[-1], raw=[row["raw"]])])).failures
    letter = record_pb2.Record.FromString(failure.rows[0].record)
    seen = []

    @sink
    def fixed(table: pa.Table) -> None:
        seen.extend(table.to_pylist())

    assert not failures(fixed, request([letter, record_pb2.Record(payload=b'{"n": 2}')]))
    assert (seen, letter.key) == ([row, {"n": 2}], b"-1")


def test_tables_without_a_key_column_keep_their_own_keys(stateful: Any) -> None:
    tables = [record(n=[1]), record(n=[2])]
    tables[0].key, tables[1].key = b"a", b"b"
    response = transformed(stateful, request(tables))
    assert (values(response), [one.key for one in response.records]) == ([[1], [2]], [b"a", b"b"])
