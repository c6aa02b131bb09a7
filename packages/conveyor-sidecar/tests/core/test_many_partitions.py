"""The cost of one partition does not depend on the number of partitions.

Work is counted in interpreter steps, which are the same on every machine.
"""

from __future__ import annotations

from typing import Any

import pytest

from conveyor_sidecar.core.effects import (
    CallService,
    CommitPositions,
    Drained,
    EndedUpTo,
    OpenPartition,
    PartitionReleased,
    RevokePartition,
)
from conveyor_sidecar.core.events import (
    CallFinished,
    Drain,
    Event,
    PositionsCommitted,
    SourceFailed,
    SourceRevoked,
    Tick,
)
from conveyor_sidecar.core.source.reader import OPENED_MAX
from conveyor_sidecar.core.table import SourcePartition
from sidecar_harness.effort import steps
from sidecar_harness.harness import Harness

FEW, MANY = 16, 4_096
HERE = {"src": "me", "k": "me"}
S = 1_000_000


def table(bench: Harness, count: int, revision: int = 1, **fields: Any) -> None:
    owned = tuple(SourcePartition("src", 0, str(n), term=5, **fields) for n in range(count))
    bench.table("src>k", HERE, revision=revision, partitions=owned)


def opened(bench: Harness) -> list[str]:
    """Advance time until no more partitions open, and return those that did."""
    names: list[str] = []
    while found := bench.got(OpenPartition):
        names += [one.partition for one in found]
        bench.do(Tick(), after_ms=1)
    return names


def reading(count: int) -> Harness:
    """Return a sidecar that reads `count` partitions and writes their records."""
    bench = Harness(linger_ms=0)
    bench.services_up("src", "k")
    table(bench, count)
    bench.open_source()
    assert len(opened(bench)) == count
    bench.do(Tick(), after_ms=1_000)
    return bench


def carry(bench: Harness, partition: str = "0") -> None:
    """Move one record from source to commit, then run a watermark round and a heartbeat."""
    bench.read("a", partition=partition, event_time_us=10 * S)
    bench.do(CallFinished(bench.one(CallService).call_id))
    if not bench.got(CommitPositions):
        bench.do(Tick(), after_ms=1_000)
    bench.do(PositionsCommitted(bench.one(CommitPositions).request_id))
    assert bench.one(EndedUpTo).partition == partition
    bench.do(Tick(), after_ms=1_000)
    assert bench.engine.statistics(bench.now_ms).uncommitted == 0


def test_a_record_costs_the_same_however_many_partitions_there_are() -> None:
    taken = []
    for count in (FEW, MANY):
        bench = reading(count)
        carry(bench, "1")
        taken.append(steps(lambda bench=bench: carry(bench)))
    assert taken[1] < 1.05 * taken[0]


def everything(count: int) -> int:
    """Write and commit one record for each partition, and return the total steps."""
    bench = Harness(linger_ms=0)
    committed: set[str] = set()
    answers: list[Event] = []

    def go_on() -> None:
        for effect in bench.effects:
            if isinstance(effect, CallService):
                answers.append(CallFinished(effect.call_id))
            elif isinstance(effect, CommitPositions):
                committed.update([one.partition.partition for one in effect.positions])
                answers.append(PositionsCommitted(effect.request_id))

    def live() -> None:
        bench.services_up("src", "k")
        table(bench, count)
        bench.open_source()
        for partition in opened(bench):
            bench.read("a", partition=partition)
            go_on()
            while answers:
                bench.do(answers.pop())
                go_on()
        while len(committed) < count:
            bench.do(answers.pop() if answers else Tick(), after_ms=50)
            go_on()

    return steps(live)


@pytest.mark.long
def test_ten_times_the_partitions_cost_ten_times_as_much() -> None:
    """The cost from the first table to the last commit is linear in the partitions."""
    assert everything(100) < 11 * everything(10)


@pytest.mark.long
def test_many_partitions_are_opened_in_portions() -> None:
    """Partitions open in batches to keep turns short, also after a stream failure."""
    bench = Harness()
    bench.services_up("src", "k")
    table(bench, MANY)
    bench.open_source()
    assert len(bench.got(OpenPartition)) == OPENED_MAX
    assert len(opened(bench)) == MANY
    bench.do(SourceFailed(bench.source, bench.stream, "gone"))
    bench.do(Tick(), after_ms=100)
    bench.open_source()
    assert sorted(opened(bench), key=int) == [str(n) for n in range(MANY)]


def test_a_stream_that_fails_while_partitions_are_opened_is_begun_anew() -> None:
    bench = Harness()
    bench.services_up("src", "k")
    table(bench, 3 * OPENED_MAX)
    bench.open_source()
    bench.do(SourceFailed(bench.source, bench.stream, "gone"))
    bench.do(Tick(), after_ms=100)
    bench.open_source()
    assert len(opened(bench)) == 3 * OPENED_MAX


@pytest.mark.long
def test_many_partitions_are_given_back_one_by_one() -> None:
    bench = reading(MANY)
    table(bench, MANY, revision=2, draining=True)
    assert len(bench.got(RevokePartition)) == MANY
    for number in range(MANY):
        bench.do(SourceRevoked(bench.source, bench.stream, str(number)))
        assert bench.one(PartitionReleased).partition.partition == str(number)
    assert len(bench.engine.statistics().open["p", "src"].released) == MANY


@pytest.mark.long
def test_a_sidecar_with_many_partitions_drains() -> None:
    bench = reading(MANY)
    bench.read("a", partition="7")
    call = bench.one(CallService)
    bench.do(Drain())
    assert len(bench.got(RevokePartition)) == MANY
    assert not bench.got(Drained)
    bench.do(CallFinished(call.call_id))
    bench.do(PositionsCommitted(bench.one(CommitPositions).request_id))
    assert bench.got(Drained)
