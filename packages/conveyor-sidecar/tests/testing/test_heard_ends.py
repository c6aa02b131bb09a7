"""The simulator's invariant that an acknowledged record is never resent, on one engine."""

from dataclasses import replace

import pytest

from conveyor_sdk.carrier.frame import write_u64
from conveyor_sidecar.core.effects import Effect, OpenLink, SendLaneMessage
from conveyor_sidecar.core.events import (
    Event,
    LinkDown,
    LinkUp,
    SourceBatchRead,
    SourceRevoked,
    Tick,
)
from conveyor_sidecar.core.messages import Done, LaneMessage, PartlyDone
from conveyor_sidecar.core.table import SourcePartition
from sidecar_harness.harness import Harness, records_of
from sidecar_harness.ledger import Broken
from sidecar_harness.sidecar_rules import SidecarRules


class WatchedReader(Harness):
    """A source sidecar whose messages to a remote sink are checked against the invariants."""

    def __init__(self) -> None:
        super().__init__(linger_ms=0)
        self.rules = SidecarRules("me")
        self.services_up("reader")
        self.assign(term=5, revision=1)
        self.open_source()
        self.link = self.link_up()

    def do(self, event: Event, after_ms: int = 0) -> list[Effect]:
        """Handle an event, and pass it and the resulting messages to the checker."""
        self.rules.hears(event)
        super().do(event, after_ms)
        for effect in self.got(SendLaneMessage):
            self.rules.says(effect.message)
        return self.effects

    def assign(self, term: int, revision: int) -> None:
        """Assign partition 0 under this term."""
        mine = SourcePartition("reader", 0, "0", term=term)
        runs = {"reader": "me", "k": "other"}
        self.table("reader>k", runs, revision=revision, partitions=(mine,), stable_offsets=True)

    def batch(self, *names: str) -> None:
        """Deliver records from the source, starting at offset 0."""
        offsets, position = write_u64(range(len(names))), len(names).to_bytes(8, "big")
        body, lengths = records_of(*names)
        self.do(SourceBatchRead(self.source, self.stream, "0", body, lengths, position, offsets))

    def sent(self) -> list[tuple[int, bytes]]:
        """Return the sequence and the body of each frame that the last event sent."""
        return [(frame.sequence, frame.body) for frame in self.said().data]


def test_a_record_that_is_read_again_may_end_once_more() -> None:
    """A record that is read again may be sent again, but not after its second acknowledgement."""
    reader = WatchedReader()
    reader.batch("a")
    reader.do(LinkDown(reader.link))
    reader.assign(term=6, revision=2)
    reader.do(SourceRevoked(reader.source, reader.stream, "0"))
    reader.do(Tick(), after_ms=100)
    link = reader.one(OpenLink).link
    reader.do(LinkUp(link))
    reader.accept(link, next_sequence=1)
    assert reader.sent() == [(1, b"a")]
    reader.hear(link, LaneMessage(done=[Done(1, 1)]))
    reader.batch("a")
    assert reader.sent() == [(2, b"a")]
    frame = reader.said().data[0]
    reader.hear(link, LaneMessage(done=[Done(1, 2)]))
    with pytest.raises(Broken, match="me sends a on reader>k again, and had heard of its end"):
        reader.rules.says(LaneMessage(data=[replace(frame, sequence=3)]))


def test_a_record_that_has_ended_before_its_frame_is_not_sent_again() -> None:
    """After a partial acknowledgement, only the rest of the frame may be resent."""
    reader = WatchedReader()
    reader.batch("a", "b")
    frame = reader.said().data[0]
    part = PartlyDone(1, [(0, 0)])
    # A partial acknowledgement is repeated whenever more of its frame completes.
    for _ in range(2):
        reader.hear(reader.link, LaneMessage(done=[Done(1, 0, [], (part,))]))
    reader.rules.says(LaneMessage(data=[replace(frame.select([1]), sequence=2)]))
    with pytest.raises(Broken, match="me sends a on reader>k again"):
        reader.rules.says(LaneMessage(data=[replace(frame.select([0]), sequence=3)]))
