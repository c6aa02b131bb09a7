"""The global record of a run: every entry written, and which entries are committed.

It checks log matching (an index and a term identify one entry and its predecessor) and state
machine safety (an index identifies one state). The record holds one value per key, so it detects
any disagreement between nodes.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.types import EntryKind
from conveyor_raft.testing.simulated_node import SimulatedNode
from conveyor_raft.testing.violated import Violated


class Entry(NamedTuple):
    """An entry as it was first submitted to any disk."""

    previous_term: int
    kind: EntryKind
    payload: bytes


class Agreed:
    """The entries of one run.

    Attributes:
        committed: The term of each committed entry, by index.
        committed_in: The term of the leader that first committed each entry.
        deciders: The configuration that committed each entry.
    """

    def __init__(self) -> None:
        """Start with only the placeholder at index 0."""
        self.entries: dict[tuple[int, int], Entry] = {}
        self._matched: dict[int, tuple[Frame, int]] = {}  # Includes the preceding term.
        self.committed: list[int] = [0]
        self.committed_in: list[int] = [0]
        self.deciders: list[Membership | None] = [None]

    def register(self, frame: Frame, previous: int | None) -> None:
        """Record a frame and its preceding term, or compare them with the record."""
        matched = self._matched.get(id(frame))  # Frames are retained, so IDs are unique.
        if matched is not None and matched[1] == previous:
            return  # This frame was already checked after an entry of this term.
        index, term = frame.first_index, frame.term
        behind = previous
        for payload in frame.payloads():
            entry = self.entries.get((index, term))
            if entry is None:
                if previous is not None:
                    self.entries[index, term] = Entry(previous, frame.kind, payload)
            elif (
                entry.payload != payload
                or entry.kind is not frame.kind
                or (previous is not None and entry.previous_term != previous)
            ):
                raise Violated("log matching", f"two entries {index} of term {term}")
            previous = term
            index += 1  # type: ignore[assignment]
        if behind is not None:
            self._matched[id(frame)] = frame, behind

    def compare(self, frames: Iterable[Frame], previous: int | None) -> None:
        """Compare a whole log with the record, entry by entry."""
        for frame in frames:
            self.register(frame, previous)
            previous = frame.term

    def commit(self, frames: Iterable[Frame], term: int, decider: Membership | None) -> None:
        """Record that a leader committed the next entries."""
        for frame in frames:
            self.committed.extend([frame.term] * frame.count)
            self.committed_in.extend([term] * frame.count)
            self.deciders.extend([decider] * frame.count)


class States:
    """The state of the state machines of one run, by applied index."""

    def __init__(self) -> None:
        """Start with the state before the first entry."""
        self._by_index: dict[int, int] = {0: 0}

    def check(self, node: SimulatedNode) -> None:
        """Compare a node's state with the first one that was seen at its index."""
        expected = self._by_index.setdefault(node.state_index, node.state)
        if expected != node.state:
            raise Violated(
                "state machine safety",
                f"node {node.node_id} has state {node.state:08x} at index {node.state_index},"
                f" another node {expected:08x}",
            )
