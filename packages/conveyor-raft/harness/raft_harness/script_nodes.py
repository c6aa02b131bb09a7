"""The nodes of a script: real cores and a state machine with three special commands.

Every node rejects `refuse`, which is a normal result. `break` makes the machine fail and stops its
node. `clock` reads the node's clock, which a state machine must never do. All other commands are
summed, so equal sums mean equal commands.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterator, MutableMapping, Sequence

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.loading import LoadedState
from conveyor_raft.core.options import CoreOptions
from conveyor_raft.core.types import ClusterId, EntryKind, Identity, Incarnation, NodeId
from conveyor_raft.testing.agreed import States
from conveyor_raft.testing.hosted import RunningChecksum
from conveyor_raft.testing.simulated_node import SimulatedNode
from conveyor_raft.testing.violated import Violated
from raft_harness.script_words import NoChance, describe_entries

_CLUSTER = ClusterId(b"script")


class MachineBroke(Exception):  # noqa: N818 - the name describes the event
    """The state machine failed at an entry, so its node must stop."""


class ScriptMachine(RunningChecksum):
    """A script's state machine. `refused` holds the unreported rejected entries."""

    __slots__ = ("_clock", "refused")

    def __init__(self, clock: Callable[[], int]) -> None:
        """Begin empty; `clock` tells the time of the node."""
        super().__init__()
        self._clock = clock
        self.refused: list[int] = []

    def apply(self, frames: Sequence[Frame]) -> None:
        """Add all commands, but for those that are refused.

        Raises:
            MachineBroke: one of them is `break`.
        """
        for frame in frames:
            if frame.kind is not EntryKind.COMMAND:
                continue
            for index, command in enumerate(frame.payloads(), frame.first_index):
                if command == b"break":
                    raise MachineBroke(f"its state machine failed at entry {index}")
                if command == b"refuse":
                    self.refused.append(index)
                    continue
                self.digest = zlib.crc32(command, self.digest)
                if command == b"clock":
                    self.digest = zlib.crc32(b"%d" % self._clock(), self.digest)


def found_node(
    node_id: int,
    options: CoreOptions,
    loaded: LoadedState,
    clocks: MutableMapping[int, int],
    *,
    incarnation: bytes = b"",
    pipelined: bool = False,
) -> SimulatedNode:
    """Start a node on a disk with this content; its time is what `clocks` has for it."""
    clocks.setdefault(node_id, 0)
    incarnation = incarnation or b"%d" % node_id
    return SimulatedNode(
        Identity(_CLUSTER, NodeId(node_id), Incarnation(incarnation)),
        options,
        NoChance(),
        loaded,
        pipelined=pipelined,
        new_machine=lambda: ScriptMachine(lambda: clocks[node_id]),
    )


def apply_next(node: SimulatedNode, states: States) -> Iterator[str]:
    """Apply a node's next entries and describe the result. The node may stop."""
    try:
        frames = node.apply_next()
    except MachineBroke as broke:
        node.crash(0)
        yield f"node {node.node_id} stops: {broke}"
        return
    words = " ".join(describe_entries(frames)) or "the snapshot"
    yield f"node {node.node_id} has applied {words}"
    assert isinstance(node.machine, ScriptMachine)
    for index in node.machine.refused:
        yield f"  entry {index} is refused"
    node.machine.refused.clear()
    try:
        states.check(node)
    except Violated as violation:
        yield f"  {violation}"
