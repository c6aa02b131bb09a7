"""The end of input: an instance with windows gives out what it still has.

When every source that leads to a stage is finished, and every such stage before it, the routers
give its instance a partition, as if it were a source. Then its service gets a record that says so
(`conveyor_sdk.carrier.end_of_input`), and another one as long as something comes of it. Each is in
custody like what a source has sent, and has its number as an offset that is stable: whoever goes on
after a crash asks the same again, and a service that remembers its answers gives the same. The end
of the partition is committed when all of that has ended, and the pipeline is completed after it.

Such a record is tried until it succeeds, however often it fails: as a dead letter it would come
back alone, when nobody asks for the rest any more. So a pipeline is not completed before its last
windows are there. Only one that kills its service is given up, like any other.

The service is told that it may forget its answers with one more record, after the first of which
nothing came. Before, a position that was not committed yet could lead back to one of them.
"""

from __future__ import annotations

from typing import Protocol

from conveyor_sdk.carrier.end_of_input import END_OF_INPUT, end_of_input
from conveyor_sdk.carrier.frame import Frame, from_records, write_u32
from conveyor_sdk.carrier.lineage import Origin
from conveyor_sdk.carrier.progress import CommitMark
from conveyor_sidecar.core.context import EngineContext
from conveyor_sidecar.core.edges.out_edges import OutEdges
from conveyor_sidecar.core.lanes.ack_tracking import PendingAck, TrackedFrame
from conveyor_sidecar.core.source.commits import Commits
from conveyor_sidecar.core.source.partition import InFlight, Partition, Reading
from conveyor_sidecar.core.table import InstanceKey, PartitionKey, Pipeline

_OFFSET_BYTES = 8
_TYPE = END_OF_INPUT.encode()


class EndOwner(Protocol):
    """The instance that is asked (`runner.Runner`)."""

    key: InstanceKey
    leaves: bool
    out_edges: OutEdges

    def settle(self) -> None:
        """See `callbacks.Part`."""
        ...

    def take(self, frame: Frame, ack: PendingAck) -> None:
        """Take records into the stage; `ack` ends with them."""
        ...

    def take_commit_mark(self, mark: CommitMark) -> None:
        """Pass a commit mark to the service and downstream."""
        ...

    def raise_stable(self, origin: Origin, below: int) -> None:
        """Forget what is below the mark, and tell those downstream."""
        ...


class EndOfInput:
    """What one instance is asked at the end.

    Args:
        context: The engine's.
        commits: Where positions go.
        owner: The instance.

    Attributes:
        is_over: The routers have said that nothing is left.
        custody: What the service was asked and what has come of it, until it is committed.
    """

    def __init__(self, context: EngineContext, commits: Commits, owner: EndOwner) -> None:
        self.is_over = False
        self.custody = InFlight()
        self._context = context
        self._commits = commits
        self._owner = owner
        self._partitions: dict[str, Partition] = {}
        self._fenced: dict[str, int] = {}
        self._gave: set[Partition] = set()
        """Something came of the last record."""
        self._forgets: set[Partition] = set()
        """The service may forget what it has answered."""

    @property
    def has_ended(self) -> bool:
        """Whether nothing is left, as far as it is known here."""
        partitions = self._partitions.values()
        return self.is_over or (
            bool(partitions) and all(partition.committed_end for partition in partitions)
        )

    def update(self, pipeline: Pipeline) -> None:
        """Ask for what the table says, and for nothing else."""
        mine = pipeline.partitions_of(self._owner.key)
        self.is_over = bool(mine) and all(one.finished for one in mine.values())
        for name, partition in list(self._partitions.items()):
            assigned = mine.get(name)
            if assigned is None or assigned.term > partition.term:
                self._drop(partition)
        for name, assigned in mine.items():
            known = self._partitions.get(name)
            if known is not None:
                known.draining = assigned.draining
            elif not assigned.finished and assigned.term > self._fenced.get(name, -1):
                key = PartitionKey(self._owner.key.pipeline, self._owner.key.stage, name)
                self._partitions[name] = Partition(
                    key,
                    assigned,
                    True,
                    self._ended,
                    self.custody,
                    awaits_marks=pipeline.is_exactly_once,
                )
                # From now on services are told what is committed, not what is acknowledged.
                self._owner.take_commit_mark(self._partitions[name].commit_mark())

    @property
    def rests(self) -> bool:
        """Nothing is to be asked, whatever happens."""
        return not self._partitions

    def settle(self) -> None:
        """Ask, unless an answer is awaited, all is said, or others are to ask."""
        if self._context.reads_no_more or self._owner.leaves:
            return
        for partition in self._partitions.values():
            if partition.empty and not (partition.read_out or partition.draining):
                self._ask(partition)

    def gave(self, tracked: TrackedFrame) -> None:
        """Something came of these records."""
        if not self._partitions:
            return
        for ack in tracked.acks:
            if isinstance(ack, Reading):
                self._gave.add(ack.partition)

    def fence(self, partition: Partition) -> None:
        """A commit was refused: somebody else asks; only a newer term revives it."""
        name = partition.key.partition
        if self._partitions.get(name) is partition:
            self._fenced[name] = partition.term
            self._drop(partition)

    def close(self) -> None:
        """The instance is gone."""
        for partition in list(self._partitions.values()):
            self._drop(partition)

    def _ask(self, partition: Partition) -> None:
        number = partition.next_ordinal
        body = end_of_input(self._context.watermarks.get(self._owner.key))
        position = (number + 1).to_bytes(_OFFSET_BYTES, "big")
        reading = partition.read(1, len(body), number + 1, position)
        reading.since_ms = self._context.now_ms
        frame = from_records(body, write_u32([len(body)]), partition.origin, [number])
        self._owner.take(frame, reading)

    def _ended(self, partition: Partition, reading: Reading, passed: int) -> None:
        if partition.dropped:
            return
        gave = partition in self._gave
        self._gave.discard(partition)
        if gave:
            self._owner.out_edges.raise_stable(partition.origin, partition.low_ordinal)
        elif partition.low_ordinal > 1 and partition not in self._forgets:
            self._forgets.add(partition)
            self._owner.raise_stable(partition.origin, partition.low_ordinal)
        else:
            partition.read_to_end()
        self._commits.add(partition)
        self._context.touch(self._owner)

    def _drop(self, partition: Partition) -> None:
        del self._partitions[partition.key.partition]
        self._gave.discard(partition)
        self._forgets.discard(partition)
        partition.drop()


def asks_on(tracked: TrackedFrame, place: int = 0) -> bool:
    """Whether a record is a question of `EndOfInput`, after which others may follow."""
    return (
        any(isinstance(ack, Reading) for ack in tracked.acks)
        and _TYPE in tracked.frame.select([place]).body
    )
