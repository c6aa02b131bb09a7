"""The cost of a frame does not depend on the number of producers.

Work is counted in interpreter steps, which are the same on every machine.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from conveyor_sidecar.core.effects import CallService
from conveyor_sidecar.core.events import CallFinished
from conveyor_sidecar.core.messages import Done, End, LaneMessage
from sidecar_harness.effort import steps
from sidecar_harness.harness import Harness, frame_of

FEW, MANY = 10, 1_000
ROOMY, NARROW = 10**8, 500
"""Stage limits at which every lane has a full window, or few lanes have more than a record."""


def consumer(producers: int, **options: int) -> Harness:
    """Return a sink with `producers` lanes, each on its own link."""
    bench = Harness(linger_ms=0, **options)
    bench.services_up("k")
    bench.table("src>k", {"src": "up", "k": "me"})
    for number in range(producers):
        bench.hello("src>k", link=f"in-{number}", producer=number, boot=f"boot-{number}")
    return bench


def carry(bench: Harness, sequence: int, link: str = "in-0") -> None:
    """Deliver a frame, write it, and check that it is acknowledged."""
    bench.frame(sequence, "a", offsets=(sequence,), link=link)
    bench.do(CallFinished(bench.one(CallService).call_id))
    assert bench.said(link).done == [Done(1, sequence)]


@pytest.mark.parametrize("stage_records_max", [ROOMY, NARROW])
def test_a_frame_costs_the_same_however_many_producers_there_are(stage_records_max: int) -> None:
    taken = []
    for count in (FEW, MANY):
        bench = consumer(count, stage_records_max=stage_records_max, records_max=10**9)
        carry(bench, 1)
        taken.append(steps(lambda bench=bench: carry(bench, 2)))
    assert taken[1] < 1.5 * taken[0]


def test_room_that_a_producer_leaves_goes_to_those_that_were_refused() -> None:
    """Credit that a producer frees goes to waiting lanes, without a request from them."""
    bench = consumer(3, stage_records_max=8, records_max=10**6, frame_records=4)
    for gone, heir, limit in (("in-0", "in-1", 7), ("in-1", "in-2", 8)):
        bench.hear(gone, LaneMessage(ends=[End(1, 0, "it is gone")]))
        assert [credit.records_limit for credit in bench.said(heir).credits] == [limit]


def test_lanes_of_one_link_are_told_of_their_ends_in_one_message() -> None:
    """A deferrable acknowledgement is sent with the next urgent one on the same link."""
    bench = Harness(linger_ms=0, first_call_records=100)
    bench.services_up("k", concurrency=4)
    bench.table("src>k", {"src": "up", "k": "me"})
    calls = {}
    for lane, producer in ((1, 0), (2, 1)):
        bench.hello("src>k", lane=lane, producer=producer)
        for sequence in (1, 2):
            sent = frame_of("a", offsets=(10 * lane + sequence,))
            sent = replace(sent, lane=lane, sequence=sequence, producer_term=1)
            bench.hear("in", LaneMessage(data=[sent]))
            calls[lane, sequence] = bench.one(CallService).call_id
    bench.do(CallFinished(calls[1, 1]))
    bench.do(CallFinished(calls[2, 1]))
    assert not bench.said("in").done
    bench.do(CallFinished(calls[2, 2]))
    assert bench.said("in").done == [Done(2, 2), Done(1, 1)]
