"""What a reader has heard ended it never sends again, whoever dies around it.

The ledger allows a record to come twice if it was open when something failed. This law is closer:
when a consumer dies, only those of its records come again whose end its producer had not heard of.
It is held where records begin, at the lanes of sources: a record that a transform has made may end,
and be made again because another one of the same parent has not. Where links lose frames in silence
it is not held: nothing that was said of a lane counts once its accounts disagree.

A partition that is assigned anew, perhaps to the same reader, is read again from what was
committed. Nobody waits any more for what is under way of it, but a lane that is resumed still
delivers that before the records of the new term. So a record may end once for each term under which
it was read.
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
"""In the place of a record of which no more is heard: it has ended, or was given back."""


class HeardEnds:
    """What one life of a sidecar has sent from its sources, and what it has heard of it.

    Args:
        name: Of the sidecar.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self._edges: dict[int, str] = {}
        self._open: defaultdict[int, dict[int, list[str]]] = defaultdict(dict)
        self._ended: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self._terms: dict[str, int] = {}
        self._read: defaultdict[str, set[int]] = defaultdict(set)

    def learns(self, event: TableChanged) -> None:
        """Partitions are read under these terms from now on."""
        for pipeline in event.table.pipelines.values():
            self._terms.update({one.partition: one.term for one in pipeline.partitions})

    def reads(self, event: SourceBatchRead) -> None:
        """Records come from a source."""
        term = self._terms.get(event.partition, 0)
        for name in decode(event.body, event.lengths):
            self._read[name].add(term)

    def hears(self, message: LaneMessage) -> None:
        """A consumer says what has ended, and what it gives back."""
        for nack in message.nacks:
            _take(self._open[nack.lane].get(nack.sequence, []), nack.places)
        answers = message.hello_ack.lanes if message.hello_ack else []
        for done in [*message.done, *[answer.done for answer in answers]]:
            if done is not None and done.lane in self._edges:
                self._end(done)

    def says(self, message: LaneMessage) -> None:
        """A bundle leaves."""
        for end in message.ends:
            self._edges.pop(end.lane, None)  # What was on it goes elsewhere: later words are late.
        for opening in message.hello.lanes if message.hello else ():
            if opening.producer.stage == "reader":
                self._edges[opening.lane] = opening.edge
        for frame in message.data:
            if frame.lane in self._edges and frame.sequence not in self._open[frame.lane]:
                self._send(frame)

    def _send(self, frame: Frame) -> None:
        names = self._open[frame.lane][frame.sequence] = names_of(frame)
        if frame.key_hashes_column:
            return  # What came after a record of its turn that is sent again comes after it again.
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
    """Return the records at these places of a frame, and leave nothing there."""
    taken = []
    for place in places:
        if place < len(names):
            taken.append(names[place])
            names[place] = _NOTHING
    return taken
