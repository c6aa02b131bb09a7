"""The end of input, at which a windowed instance emits its remaining results.

When all upstream sources and windowed stages have finished, the routers assign the instance a
partition, as if it were a source. Its service then gets an end-of-input record
(`conveyor_sdk.carrier.end_of_input`), and another one for as long as it produces outputs. Each such
record is tracked like a source's, with its number as a stable offset. After a crash the next owner
therefore sends the same record, and a service that stores its outputs returns the same ones. The
partition is committed as finished once all of this is acknowledged, and the pipeline completes
after that.

An end-of-input record is retried until it succeeds, however often it fails. As a dead letter it
would be redriven alone, with nothing to request the remaining windows. A pipeline therefore does
not complete before its last windows are emitted. The only exception is a record that crashes its
service, which is quarantined like any other.

After the first record that produces no output, one more record tells the service that it may delete
its stored outputs. Any earlier, an uncommitted position could still cause one of them to be
requested again.
"""

from __future__ import annotations

from typing import Protocol

from conveyor_sdk.carrier.end_of_input import END_OF_INPUT, TICK, TICK_PARTITION, end_of_input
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
_TYPES = END_OF_INPUT.encode(), TICK.encode()


class EndOwner(Protocol):
    """The instance that gets the end of input (`runner.Runner`)."""

    key: InstanceKey
    leaves: bool
    out_edges: OutEdges

    def settle(self) -> None:
        """See `callbacks.Part`."""
        ...

    def take(self, frame: Frame, ack: PendingAck) -> None:
        """Accept records into the stage; `ack` ends with them."""
        ...

    def take_commit_mark(self, mark: CommitMark) -> None:
        """Pass a commit mark to the service and downstream."""
        ...

    def raise_stable(self, origin: Origin, below: int) -> None:
        """Stop tracking records below the mark, and pass it downstream."""
        ...


class EndOfInput:
    """Sends the end-of-input records of one instance.

    Args:
        context: The engine's context.
        commits: Commits the positions.
        owner: The instance.

    Attributes:
        is_over: Whether the routers have recorded the end of input as finished.
        custody: The totals of the end-of-input records that are not yet committed.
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
        """The partitions whose last record produced outputs."""
        self._forgets: set[Partition] = set()
        """The partitions whose stored outputs the service may delete."""

    @property
    def has_ended(self) -> bool:
        """Whether the end of input is known here to be finished."""
        partitions = self._partitions.values()
        return self.is_over or (
            bool(partitions) and all(partition.committed_end for partition in partitions)
        )

    def update(self, pipeline: Pipeline) -> None:
        """Match the end-of-input partitions to the routing table."""
        every = pipeline.partitions_of(self._owner.key)
        mine = {name: one for name, one in every.items() if not name.startswith(TICK_PARTITION)}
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
        """Whether the instance has no end-of-input partition."""
        return not self._partitions

    def settle(self) -> None:
        """Send the next record, unless one is in flight or the partition is done or leaving."""
        if self._context.reads_no_more or self._owner.leaves:
            return
        for partition in self._partitions.values():
            if partition.empty and not (partition.read_out or partition.draining):
                self._ask(partition)

    def gave(self, tracked: TrackedFrame) -> None:
        """Note that these records produced outputs."""
        if not self._partitions:
            return
        for ack in tracked.acks:
            if isinstance(ack, Reading):
                self._gave.add(ack.partition)

    def fence(self, partition: Partition) -> None:
        """Drop a partition whose commit was rejected, until it is assigned a newer term."""
        name = partition.key.partition
        if self._partitions.get(name) is partition:
            self._fenced[name] = partition.term
            self._drop(partition)

    def close(self) -> None:
        """Drop all partitions, because the instance is gone."""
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


def has_control_records(tracked: TrackedFrame) -> bool:
    """Return whether a frame includes an end-of-input record or a tick."""
    return any(isinstance(ack, Reading) for ack in tracked.acks)


def asks_on(tracked: TrackedFrame, place: int = 0) -> bool:
    """Return whether a record is an end-of-input record or a tick, which others may follow."""
    return has_control_records(tracked) and any(
        kind in tracked.frame.select([place]).body for kind in _TYPES
    )
