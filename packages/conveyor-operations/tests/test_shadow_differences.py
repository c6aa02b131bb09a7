"""Mismatches are decoded into differences, and missing results never count as equal."""

from typing import Any

import pyarrow as pa
import pytest

from conveyor_grpc.errors import NotReadyError
from conveyor_grpc.wire import shadows_pb2 as wire
from conveyor_operations.shadows.comparing import ComparisonReader
from conveyor_operations.shadows.differences import Differ
from conveyor_operations.shadows.fields import path_name
from conveyor_operations.shadows.report import ComparisonReport
from conveyor_sdk.wire.record_pb2 import Record

State = wire.ReadComparisonResponse


def table(**columns: Any) -> Record:
    rows, out = pa.table(columns), pa.BufferOutputStream()
    with pa.ipc.new_stream(out, rows.schema) as writer:
        writer.write_table(rows)
    return Record(payload=out.getvalue().to_pybytes(), table={"rows": rows.num_rows})


def mismatch(*outputs: bytes | Record, number: int = 1) -> wire.Mismatch:
    records = [Record(payload=one) if isinstance(one, bytes) else one for one in outputs]
    stable, shadow = (wire.ShadowOutcome(outputs=[one], routes=[""]) for one in records)
    return wire.Mismatch(number=number, rows=records[0].table.rows, stable=stable, shadow=shadow)


@pytest.mark.parametrize(
    ("stable", "shadow", "fields"),
    [
        (b'{"a":1,"b":"\\u0041"}', b'{"b": "A", "a": 1}', []),
        (b'{"a":NaN}', b'{"a": NaN}', []),
        (b'{"a":null}', b"{}", ["a"]),
        (b'{"a":1,"b":1,"c":1,"d":[]}', b'{"a":true,"b":"1","c":1.0,"d":{}}', list("abcd")),
        (b'{"a":0.10000000000000000001}', b'{"a":0.1}', ["a"]),
        (b'{"a.b":1}', b'{"a":{"b":1}}', ["a.b", "a.b"]),
        (b'{"a":[{"b":1},{"b":2}]}', b'{"a":[{"b":1},{"b":3}]}', ["a[1].b"]),
        (b'{"@type":1}', b'{"@type":2}', ["@payload.@type"]),
        (b"\xff", b"\xfe", ["@payload"]),
        (Record(key=b"\xff"), Record(headers={"h": ""}), ["@key", "@headers.h"]),
        (table(a=[1, 2, 2]), table(a=[2, 1, 2]), []),
        (table(a=[1, 2, 2]), table(a=[2, 1]), ["@output"]),
        (table(a=[1, 2], b=[0, None]), table(b=[5, 0], a=[2, 1]), ["b"]),
        (table(a=[1]), table(a=pa.array([1], pa.int8())), ["@schema.a"]),
        (table(a=[float("nan")]), table(a=pa.array([None], pa.float64())), ["a"]),
        (table(a=[b"\xff"]), table(a=[b"\xfe"]), ["a"]),
        (*(table(a=pa.array([ns], pa.timestamp("ns"))) for ns in (1, 2)), ["a"]),
    ],
)
def test_differing_fields(stable: Any, shadow: Any, fields: list[str]) -> None:
    found = Differ().differences(mismatch(stable, shadow))
    assert [path_name(one.path) for one in found] == fields


def test_an_ignored_path_covers_list_items_but_not_similar_names() -> None:
    pair = mismatch(b'{"a":[{"at":1,"atom":1}],"at":1}', b'{"a":[{"at":2,"atom":2}],"at":2}')
    found = Differ(ignore=frozenset({"a.at"})).differences(pair)
    assert [path_name(one.path) for one in found] == ["a[0].atom", "at"]


def test_a_masked_field_names_no_row_and_appears_in_no_missing_row() -> None:
    pair = mismatch(table(email=["x@a", "x@b"], n=[1, 1]), table(email=["x@a"], n=[2]))
    found = Differ(mask=frozenset({"email"})).differences(pair)
    assert len(found) == 2
    assert "x@" not in repr(found)


async def collected(*states: State, for_s: float | None = None) -> ComparisonReport:
    """Read from a sidecar that passes through these states and stays in the last."""
    remaining, report = list(states), ComparisonReport("default/p", "s", "1", "2", limit=10)

    class Sidecar:
        async def read(self, _: wire.ReadComparisonRequest) -> State:
            return remaining.pop(0) if remaining else states[-1]

    await ComparisonReader(Sidecar(), "c", Differ(), report).collect(for_s, settle_s=0)
    return report


@pytest.mark.asyncio
async def test_evicted_and_unreadable_mismatches_are_inconclusive() -> None:
    broken = Record(payload=b"?", table={"rows": 2})
    kept = [mismatch(b"{}", b"{ }", number=4), mismatch(broken, broken, number=5)]
    counts = {"identical": 94, "mismatched": 6}
    report = await collected(State(run="a", counts=counts, latest=5, mismatches=kept))
    missed = report.not_compared
    assert (report.equal, missed["not_retained"], missed["unreadable"]) == (95, 3, 2)
    assert report.verdict() == report.verdict(0.96) == "inconclusive"
    assert report.verdict(0.95) == "equal"


@pytest.mark.asyncio
@pytest.mark.virtual_time
async def test_a_window_disregards_earlier_results_and_detects_a_restart() -> None:
    old = {"identical": 5, "mismatched": 1, "failed": 9}
    before = State(run="a", counts=old, latest=1)
    after = State(run="a", counts={**old, "identical": 8}, latest=1)
    report = await collected(before, after, for_s=1)
    assert (report.equal, report.verdict()) == (3, "equal")
    assert (await collected(before, for_s=1)).verdict(0) == "inconclusive"
    with pytest.raises(NotReadyError, match="restarted"):
        await collected(before, State(run="b"), for_s=1)
