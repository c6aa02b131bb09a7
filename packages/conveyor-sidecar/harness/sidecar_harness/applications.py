"""Simulated applications that push records and retain them until they are acknowledged.

They play the role that positions play for a pull source. A batch that a sidecar returns, or held
when it died, is pushed again to any sidecar that accepts it.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import count

from conveyor_sdk.carrier.frame import write_u64
from conveyor_sidecar.core.effects import OpenPartition, OpenSource, PushEnded
from conveyor_sidecar.core.events import Event, SourceBatchRead
from sidecar_harness.ledger import Ledger
from sidecar_harness.records import encode, event_time_us, is_large, key_of, source_name
from sidecar_harness.services import SourceStream
from sidecar_harness.world import World

Report = Callable[[Event], None]
Given = tuple[str, list[int]]


class Applications:
    """The applications of one world, one for each partition of the ledger.

    Args:
        world: The clock.
        ledger: Receives the acknowledgements that the applications see.
    """

    def __init__(self, world: World, ledger: Ledger) -> None:
        self._world = world
        self._ledger = ledger
        self._waiting = {name: list(range(ledger.scenario.records)) for name in ledger.partitions}
        self._given: dict[int, tuple[Report, Given]] = {}
        self._numbers = count(1)
        self._idle: list[PushedStream] = []

    def open_source(self, opened: OpenSource, report: Report, faulty: bool) -> SourceStream:
        """Open the stream from all applications to a source instance."""
        stream = PushedStream(self._world, self._ledger, opened, report, faulty)
        stream.applications = self
        return stream

    def give(self, report: Report) -> tuple[int, list[str]] | None:
        """Return a numbered batch from one application, if records are waiting."""
        names = [name for name, waiting in self._waiting.items() if waiting]
        if not names:
            return None
        partition = self._world.chance.choice(names)
        waiting = self._waiting[partition]
        indexes = waiting[: self._world.chance.randint(1, 5)]
        del waiting[: len(indexes)]
        self._ledger.emitted(partition, indexes[-1] + 1)
        number = next(self._numbers)
        self._given[number] = (report, (partition, indexes))
        return number, [source_name(partition, index) for index in indexes]

    def ended(self, effect: PushEnded) -> None:
        """A sidecar acknowledges a batch, and reports the outcome of its records."""
        _, (partition, indexes) = self._given.pop(effect.push)
        self._ledger.acknowledged(partition, indexes)
        names = [source_name(partition, index) for index in indexes]
        for place, name in enumerate([name for name in names if not is_large(name)]):
            if place in effect.dead_lettered or not effect.outcome_unknown:
                self._ledger.told(name, dead_lettered=place in effect.dead_lettered)

    def returned(self, number: int) -> None:
        """Requeue a batch that a sidecar has returned."""
        _, (partition, indexes) = self._given.pop(number)
        self._waiting[partition] = sorted([*self._waiting[partition], *indexes])
        idle, self._idle = self._idle, []
        for stream in idle:
            stream.wake()

    def lost(self, report: Report) -> None:
        """Requeue the batches of a sidecar that died."""
        for number in [n for n, (holder, _) in self._given.items() if holder is report]:
            self.returned(number)

    def wait(self, stream: PushedStream) -> None:
        """Wake the stream when there is something to push."""
        self._idle.append(stream)


class PushedStream(SourceStream):
    """The stream of pushed records into one source instance.

    Attributes:
        applications: The applications that push.
    """

    applications: Applications

    def open_partition(self, effect: OpenPartition) -> None:
        """Start pushing into the partition, which has no position."""
        self._next[effect.partition] = 0
        self.wake()

    def _send_from(self, partition: str) -> None:
        given = self.applications.give(self._report)
        if given is None:
            self.applications.wait(self)
            return
        number, names = given
        for name in names:
            if is_large(name):  # Rejected on receipt, so the application knows.
                self._ledger.buried("reader", name)
        names = [name for name in names if not is_large(name)]
        if not names:
            self.applications.ended(PushEnded(number))
            self.wake()
            return
        body, lengths = encode(names)
        self._sent_records += len(names)
        self._sent_bytes += len(body)
        hashes = write_u64([key_of(name) for name in names])
        self._report(
            SourceBatchRead(
                self.source,
                self.stream,
                partition,
                body,
                lengths,
                b"pushed",
                key_hashes=hashes,
                push=number,
                event_time_us=event_time_us(names[-1]),
            )
        )
        self.wake()
