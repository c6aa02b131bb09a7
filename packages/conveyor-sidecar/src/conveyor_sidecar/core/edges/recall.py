"""Collects the records that a failing consumer of an ordered edge returns.

A failed record cannot be returned alone, because later records of its key would overtake it. The
consumer therefore also returns every record of that lane that it has not started, and every record
that arrives later (`stage.nacks`). The producer pauses the lane at the first nack. Once every frame
of the lane is acknowledged, none of its records is in flight at the consumer or downstream, and the
returned records can be rerouted in their original order.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import groupby

from conveyor_sidecar.core.account.budget import Budget
from conveyor_sidecar.core.lanes.ack_tracking import TrackedFrame
from conveyor_sidecar.core.lanes.partial_acks import Ranges, ranges_of
from conveyor_sidecar.core.messages import Nack


class Recall:
    """The records that the consumer of one paused lane has returned so far.

    Attributes:
        frames: The frames with returned records, by sequence.
    """

    def __init__(self, budget: Budget) -> None:
        self.frames: dict[int, TrackedFrame] = {}
        self._budget = budget
        self._nacks: dict[int, dict[int, Nack]] = {}
        """The nacks by sequence and record index."""

    def add(self, tracked: TrackedFrame, nack: Nack) -> None:
        """Keep the records that a nack names; `tracked` is the frame that the lane retains."""
        if nack.sequence not in self.frames:
            self.frames[nack.sequence] = tracked.fork(tracked.frame)
            self._budget.bytes += len(tracked.frame.body)
        self._nacks.setdefault(nack.sequence, {}).update(dict.fromkeys(nack.places, nack))

    def take(self) -> Iterator[tuple[TrackedFrame, str]]:
        """Yield the records in their original order, each failed one alone with its error."""
        for sequence in sorted(self.frames):
            tracked, nacks = self.frames[sequence], self._nacks[sequence]
            for nack, run in groupby(sorted(nacks), nacks.__getitem__):
                places = list(run)
                for some in [[place] for place in places] if nack.reason else [places]:
                    frame = replace(tracked.frame.select(some), attempt=nack.attempt)
                    self._budget.bytes += len(frame.body)
                    yield tracked.fork(frame), nack.reason
            self._drop(sequence)

    def reopen(self, retained: list[TrackedFrame], ended: dict[int, Ranges]) -> None:
        """Mark returned records of retained frames as open, because the lane closes early.

        They are redelivered with their frames. `take` then yields only those of earlier frames.
        """
        for tracked in retained:
            sequence = tracked.frame.sequence
            if sequence not in self.frames:
                continue
            ranges = [(0, tracked.frame.count - 1)] if tracked.ended else ended.get(sequence, [])
            places = {place for first, last in ranges for place in range(first, last + 1)}
            ended[sequence] = ranges_of(sorted(places.difference(self._nacks[sequence])))
            tracked.ended = False
            self._drop(sequence)

    def _drop(self, sequence: int) -> None:
        tracked = self.frames.pop(sequence)
        del self._nacks[sequence]
        self._budget.bytes -= len(tracked.frame.body)
        tracked.release()
