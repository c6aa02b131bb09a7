"""In a process at its memory limit, a record's cost does not grow with the pipelines."""

from __future__ import annotations

from dataclasses import replace

import pytest

from conveyor_sidecar.core.effects import CallService, OpenSource
from conveyor_sidecar.core.events import (
    CallFinished,
    SourceBatchRead,
    TableChanged,
)
from conveyor_sidecar.core.table import SourcePartition
from sidecar_harness.effort import steps
from sidecar_harness.harness import PIPELINE, Harness, records_of

HERE = {"src": "me", "k": "me"}


def full(pipelines: int) -> tuple[Harness, list[CallService]]:
    """Return a full engine with many pipelines, and one pending call for each.

    Together they need more room than the process has, and removing some of them frees too little
    for the others.
    """
    bench = Harness(linger_ms=0, records_max=500 * pipelines, retained_bytes_max=10**10)
    bench.services_up("src", "k")
    bench.table("src>k", HERE, partitions=(SourcePartition("src", 0, "0", term=5),))
    one = bench.engine.table.pipelines[PIPELINE]
    names = [str(number) for number in range(pipelines)]
    bench.do(TableChanged(replace(bench.engine.table, revision=2, pipelines={})))
    table = {name: replace(one, name=name) for name in names}
    bench.do(TableChanged(replace(bench.engine.table, revision=3, pipelines=table)))
    calls: list[CallService] = []
    body, lengths = records_of(*"a")
    for opened in bench.got(OpenSource):
        bench.do(SourceBatchRead(opened.source, opened.stream, "0", body, lengths, b"1"))
        calls += bench.got(CallService)
    assert len(calls) == pipelines
    gone = pipelines // 5
    table = {name: table[name] for name in names[gone:]}
    bench.do(TableChanged(replace(bench.engine.table, revision=4, pipelines=table)))
    return bench, calls[gone:]


@pytest.mark.long
def test_a_record_costs_the_same_however_many_pipelines_wait_for_room() -> None:
    """Freed room wakes one waiting pipeline, without polling the others."""
    taken = []
    for pipelines in (20, 200):
        bench, calls = full(pipelines)
        each = [steps(lambda b=bench, c=c: b.do(CallFinished(c.call_id))) for c in calls]
        taken.append(sum(each) // len(each))
    assert taken[1] < 1.5 * taken[0]


@pytest.mark.long
def test_ten_times_the_pipelines_take_ten_times_as_long_to_start() -> None:
    """Starting a pipeline does not scan the other pipelines."""
    taken = []
    for pipelines in (25, 250):
        bench, _ = full(pipelines)
        known = bench.engine.table
        one = next(iter(known.pipelines.values()))
        more = {f"more-{name}": replace(one, name=f"more-{name}") for name in known.pipelines}
        table = replace(known, revision=5, pipelines={**known.pipelines, **more})
        taken.append(steps(lambda b=bench, t=table: b.do(TableChanged(t))))
    assert taken[1] < 10.5 * taken[0]
