"""Invariants of membership changes.

* Configurations meet: every quorum of a configuration intersects every quorum of its predecessor.
This is checked exhaustively.
* One change at a time: a leader appends a configuration only after the previous one is committed.
* Own term first: a leader appends a configuration only after committing an entry of its term.
* Removed nodes never win: a leader is a voter, or does not know that its removal is committed.
* Learners do not ask: a node that was never a voter according to its log does not request votes.
* In force when appended: a node uses the latest configuration in its log.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from functools import cache
from itertools import combinations

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.types import EntryKind, LogIndex, RaftRole
from conveyor_raft.testing.simulated_node import SimulatedNode
from conveyor_raft.testing.violated import Violated

Halves = Sequence[Sequence[int]]


def is_quorum(halves: Halves, nodes: Collection[int]) -> bool:
    """Return whether the nodes include a majority of each group."""
    return all(2 * len([voter for voter in half if voter in nodes]) > len(half) for half in halves)


@cache
def meet(one: Halves, other: Halves) -> bool:
    """Return whether all quorums of the two configurations intersect."""
    everybody = {node for half in (*one, *other) for node in half}
    return not any(
        is_quorum(one, group) and is_quorum(other, everybody - {*group})
        for size in range(1, len(everybody) + 1)
        for group in combinations(sorted(everybody), size)
    )


class ConfigurationRules:
    """The configurations of one run, by entry ID."""

    def __init__(self, nodes: Mapping[int, SimulatedNode]) -> None:
        """Start with the configurations that are on disk."""
        self._by_id: dict[tuple[int, int], Membership] = {}
        self._checked: dict[int, tuple[int, int, int]] = dict.fromkeys(nodes, (0, 0, 0))
        for node in nodes.values():
            for frame in node.disk.frames:
                self.register(frame)

    def register(self, frame: Frame) -> None:
        """Record the configurations in a frame that is about to be written."""
        if frame.kind is EntryKind.CONFIG:
            for entry in frame.entries():
                self._by_id[entry.index, entry.term] = Membership.decode(entry.payload)

    def on_append(self, node: SimulatedNode, frame: Frame) -> None:
        """Check a configuration that a leader is about to write."""
        core = node.core
        history = core.configurations
        if core.role is not RaftRole.LEADER or frame.term != core.term or len(history) < 2:
            return
        (before_index, before), (index, after) = history[-2:]
        if index != frame.last_index:
            return
        if not meet(before.halves, after.halves):
            raise Violated(
                "configurations meet",
                f"node {node.node_id} goes from {before.halves} to {after.halves} at {index}",
            )
        if before_index > core.commit_index:
            raise Violated(
                "one change at a time",
                f"node {node.node_id} appended configuration {index}; {before_index} is not"
                f" committed (up to {core.commit_index})",
            )
        if core.term_at(core.commit_index) != core.term:
            raise Violated(
                "own term first",
                f"node {node.node_id} appended configuration {index} in term {core.term} without a"
                " committed entry of it",
            )

    def on_leader(self, node: SimulatedNode) -> None:
        """Check that a new leader was eligible."""
        core = node.core
        since, membership = core.configurations[-1]
        if node.node_id not in membership.electors and since <= core.commit_index:
            raise Violated(
                "removed nodes never win",
                f"node {node.node_id} leads term {core.term}; it has no vote since entry {since}",
            )

    def on_campaign(self, node: SimulatedNode) -> None:
        """Check that a candidate is eligible."""
        history = node.core.configurations
        if not any(node.node_id in membership.electors for _, membership in history):
            raise Violated("learners do not ask", f"node {node.node_id} campaigns")

    def after_event(
        self, node: SimulatedNode, history: Sequence[tuple[LogIndex, Membership]]
    ) -> None:
        """Check a node's active configuration if it has changed."""
        index, membership = history[-1]
        mark = (node.life, index, len(history))
        if self._checked[node.node_id] == mark:
            return
        self._checked[node.node_id] = mark
        term = node.core.term_at(index)
        expected = None if term is None else self._by_id.get((index, term))
        if expected is not None and expected != membership:
            raise Violated(
                "in force when appended",
                f"node {node.node_id} works with {membership}, but entry {index} is {expected}",
            )
        for later in range(index + 1, node.core.last_id.index + 1):
            later_term = node.core.term_at(LogIndex(later))
            if later_term is not None and (later, later_term) in self._by_id:
                raise Violated(
                    "in force when appended", f"node {node.node_id} passes over entry {later}"
                )
