"""The chain as a Bytewax dataflow with one worker: `python bytewax_chain.py COUNT RECORD_BYTES`.

Everything is in one process. Prints the seconds that it took.
"""

from __future__ import annotations

import sys
import time

import bytewax.operators as op
from bytewax.dataflow import Dataflow
from bytewax.inputs import DynamicSource, StatelessSourcePartition
from bytewax.outputs import DynamicSink, StatelessSinkPartition
from bytewax.testing import run_main

BATCH = 500


class Records(StatelessSourcePartition):
    def __init__(self, count: int, size: int) -> None:
        self.left, self.size = count, size

    def next_batch(self):
        if not self.left:
            raise StopIteration
        records = min(BATCH, self.left)
        self.left -= records
        return [bytes(self.size) for _ in range(records)]


class Source(DynamicSource):
    def build(self, step_id, worker_index, worker_count):
        return Records(int(sys.argv[1]), int(sys.argv[2]))


class Counter(StatelessSinkPartition):
    def __init__(self, seen: list[int]) -> None:
        self.seen = seen

    def write_batch(self, items) -> None:
        self.seen[0] += len(items)


class Sink(DynamicSink):
    seen = [0]  # noqa: RUF012 - there is only one worker

    def build(self, step_id, worker_index, worker_count):
        return Counter(self.seen)


if __name__ == "__main__":
    flow = Dataflow("chain")
    passed = op.map("pass", op.input("source", flow, Source()), lambda value: value)
    op.output("sink", passed, Sink())
    began = time.monotonic()
    run_main(flow)
    assert Sink.seen == [int(sys.argv[1])]
    print(time.monotonic() - began)
