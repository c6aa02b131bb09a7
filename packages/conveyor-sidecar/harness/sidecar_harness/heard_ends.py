"""Checks that a reader never resends a record whose acknowledgement it has received.

The ledger allows a duplicate of any record that was in flight during a fault. This invariant is
stricter: when a consumer dies, only its unacknowledged records are redelivered. It is checked on
source lanes only, because an acknowledged transform output may be produced again if a sibling is
unacknowledged. It is not checked on lossy links, where mismatched counts invalidate a lane's
acknowledgements.

A reassigned partition, even on the same reader, is reread from its committed position. Its records
in flight are abandoned, but a resumed lane still delivers them before those of the new term. A
record may therefore be acknowledged once per term in which it was read.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable

from conveyor_sdk.carrier.frame import Frame
from conveyor_sidecar.core.events import SourceBatchRead, TableChanged
from conveyor_sidecar.core.messages import Done, LaneMessage
from sidecar_harness.ledger import Broken
from sidecar_harness.records import decode, names_of

_NOTHING = ""
"""The placeholder for a record that was acknowledged or returned."""


class HeardEnds:
    """Tracks the source records that one sidecar process sent and their outcomes.

    Args:
        name: The sidecar's name.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self._edges: dict[int, str] = {}
        self._open: defaultdict[int, dict[int, list[str]]] = defaultdict(dict)
        self._ended: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self._terms: dict[str, int] = {}
        self._read: defaultdict[str, set[int]] = defaultdict(set)

    def learns(self, event: TableChanged) -> None:
        """Record the current terms of the partitions."""
        for pipeline in event.table.pipelines.values():
            self._terms.update({one.partition: one.term for one in pipeline.partitions})

    def reads(self, event: SourceBatchRead) -> None:
        """Record a batch from a source."""
        term = self._terms.get(event.partition, 0)
        for name in decode(event.body, event.lengths):
            self._read[name].add(term)

    def hears(self, message: LaneMessage) -> None:
        """Record a consumer's acknowledgements and returned records."""
        for nack in message.nacks:
            _take(self._open[nack.lane].get(nack.sequence, []), nack.places)
        answers = message.hello_ack.lanes if message.hello_ack else []
        for done in [*message.done, *[answer.done for answer in answers]]:
            if done is not None and done.lane in self._edges:
                self._end(done)

    def says(self, message: LaneMessage) -> None:
        """Check an outgoing bundle."""
        for end in message.ends:
            # Its records are rerouted, so later messages are stale.
            self._edges.pop(end.lane, None)
        for opening in message.hello.lanes if message.hello else ():
            if opening.producer.stage == "reader":
                self._edges[opening.lane] = opening.edge
        for frame in message.data:
            if frame.lane in self._edges and frame.sequence not in self._open[frame.lane]:
                self._send(frame)

    def _send(self, frame: Frame) -> None:
        names = self._open[frame.lane][frame.sequence] = names_of(frame)
        if frame.key_hashes_column:
            return  # The successors of a resent record in its ordering group are resent after it.
        edge = self._edges[frame.lane]
        for name in names:
            if self._ended[edge][name] >= len(self._read[name]):
                raise Broken(f"{self._name} sends {name} on {edge} again, and had heard of its end")

    def _end(self, done: Done) -> None:
        ended, open_frames = self._ended[self._edges[done.lane]], self._open[done.lane]
        for part in done.parts:
            names = open_frames.get(part.sequence, [])
            for first, last in part.places:
                ended.update(_take(names, range(first, last + 1)))
        for sequence in list(open_frames):
            if sequence <= done.low or any(low <= sequence <= up for low, up in done.ranges):
                ended.update(open_frames.pop(sequence))


def _take(names: list[str], places: Iterable[int]) -> list[str]:
    """Remove and return the records at these indexes of a frame."""
    taken = []
    for place in places:
        if place < len(names):
            taken.append(names[place])
            names[place] = _NOTHING
    return taken
