"""The incremental source watermark matches one computed from all partitions."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from conveyor_sidecar.core.event_time.source_watermark import SourceWatermark
from conveyor_sidecar.core.event_time.watermark import Flow, Inputs, PartitionClock
from conveyor_sidecar.core.source.partition import Partition, PartitionState, Reading
from conveyor_sidecar.core.table import PartitionKey, SourcePartition, WatermarkPolicy

POLICY = WatermarkPolicy(disorder_ms=10, idle_ms=1_000)
COUNT = 3

moves = st.tuples(
    st.integers(0, COUNT - 1), st.sampled_from(["read", "end", "open", "close", "finish", "round"])
)


def partition(number: int) -> Partition:
    key = PartitionKey("p", "src", str(number))
    return Partition(key, SourcePartition("src", 0, str(number), 1), False, lambda *_: None)


@settings(max_examples=100, deadline=None)
@given(st.lists(st.tuples(moves, st.booleans(), st.sampled_from([200, 700])), max_size=60))
def test_it_says_what_it_would_say_if_it_asked_all(history: list) -> None:
    source, inputs, now_ms = SourceWatermark(), Inputs(), 0
    partitions = [partition(number) for number in range(COUNT)]
    clocks = [PartitionClock() for _ in partitions]
    under_way: list[list[Reading]] = [[] for _ in partitions]
    source.changed.update(dict.fromkeys(partitions))
    for (number, move), blocked, later_ms in history:
        one = partitions[number]
        source.changed[one] = None
        if move == "read":
            reading = one.read(1, 1, one.next_ordinal + 1, b"x")
            reading.event_time_us = 1_000 * now_ms
            under_way[number].append(reading)
        elif move == "end" and under_way[number]:
            reading = under_way[number].pop(0)
            reading.release()
            clocks[number].ended(reading.event_time_us)
        elif move in ("open", "close") and one.state is not PartitionState.FINISHED:
            one.state = PartitionState.READING if move == "open" else PartitionState.CLOSED
        elif move == "finish":
            one.state = PartitionState.FINISHED
        elif move == "round":
            now_ms += later_ms
            source.look(inputs, POLICY, now_ms, blocked)
            asked = Inputs()
            for each, clock in zip(partitions, clocks, strict=True):
                busy = blocked or not each.reading or not each.empty
                said = clock.look(POLICY, now_ms, busy)
                finished = each.state is PartitionState.FINISHED and each.empty
                asked.hear(each.key.partition, said if not finished else _finished(said))
                assert source.quiet_ms(each, now_ms) == clock.quiet_ms(now_ms)
            assert (inputs.advance(), inputs.present) == (inputs.watermark, asked.advance())


def _finished(said):
    return type(said)(said.time_us, Flow.FINISHED)
