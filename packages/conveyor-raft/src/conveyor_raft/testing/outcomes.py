"""Invariants of proposals.

* Every proposal completes exactly once.
* An acknowledged proposal is committed unchanged and is durable on a quorum.
* The acknowledging node has applied it.
* A rejected proposal is never committed.
"""

from __future__ import annotations

from collections.abc import Sequence

from conveyor_raft.core.types import Applied, Outcome, Proposed
from conveyor_raft.testing.agreed import Agreed
from conveyor_raft.testing.copies import Copies
from conveyor_raft.testing.simulated_node import SimulatedNode
from conveyor_raft.testing.violated import Violated


class Outcomes:
    """Checks the proposals of one run."""

    def __init__(self, agreed: Agreed, copies: Copies) -> None:
        """Start with no pending proposals."""
        self._agreed = agreed
        self._copies = copies
        self._open: dict[int, tuple[int, Proposed, Sequence[bytes]]] = {}
        self._refused: set[bytes] = set()

    def on_proposed(
        self, node: SimulatedNode, token: int, proposed: Proposed, payloads: Sequence[bytes]
    ) -> None:
        """Record an accepted proposal."""
        self._open[token] = node.node_id, proposed, payloads

    def on_refused(self, payloads: Sequence[bytes]) -> None:
        """Record payloads that must never be committed."""
        self._refused.update(payloads)

    def on_finished(self, node: SimulatedNode, token: int, outcome: Outcome) -> None:
        """Check that a token completes once, and is durable on a quorum if applied."""
        if token not in self._open:
            raise Violated("every proposal ends once", f"token {token} ended twice: {outcome}")
        _, proposed, payloads = self._open.pop(token)
        if not isinstance(outcome, Applied):
            return
        last = outcome.last_index
        if last > node.state_index:
            raise Violated(
                "acknowledged is applied",
                f"token {token} of node {node.node_id} ends with entry {last}; its state machine"
                f" is at {node.state_index}",
            )
        if last >= len(self._agreed.committed) or self._agreed.committed[last] != proposed.term:
            raise Violated(
                "acknowledged is committed",
                f"token {token} of node {node.node_id}: entry {last} of term {proposed.term}"
                " is not what was committed",
            )
        self._copies.check(
            last,
            proposed.term,
            self._agreed.deciders[last],
            f"token {token} was acknowledged",
        )
        for offset, payload in enumerate(payloads):
            key = (proposed.first_index + offset, proposed.term)
            entry = self._agreed.entries.get(key)
            if entry is None or entry.payload != payload:
                raise Violated("acknowledged is committed", f"entry {key} is not what was proposed")

    def on_crash(self, node: SimulatedNode) -> None:
        """Drop the pending proposals of a crashed node."""
        for token in [token for token, (owner, *_) in self._open.items() if owner == node.node_id]:
            del self._open[token]

    @property
    def open_changes(self) -> int:
        """The number of pending membership changes."""
        return sum(not payloads for _, _, payloads in self._open.values())

    @property
    def open_tokens(self) -> int:
        """The number of pending proposals."""
        return len(self._open)

    def at_the_end(self) -> None:
        """Run the checks that need the complete run."""
        for index, term in enumerate(self._agreed.committed):
            entry = self._agreed.entries.get((index, term))
            if entry is not None and entry.payload in self._refused:
                raise Violated("refused is never committed", f"entry {index} of term {term}")
