"""Applies a source stage's `rebalance` policy to the moves that the assignor wants.

Only optional moves are deferred: those whose owner could keep reading the partition. The assignor
already counts instances that are within their start-up delay, so when several start in succession,
each partition moves directly to its final owner.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

from conveyor_registry.model.scaling import RebalancePolicy


class Deferral(NamedTuple):
    """Partitions that wait for the policy: why, how many, and until when if that is known."""

    state: str
    partitions: int
    due_ms: int | None = None


class RebalanceGate:
    """Decides which moves of one stage may start in one plan.

    Args:
        policy: The stage's policy.
        now_ms: The time on the log's clock.
        round_ms: When the stage's last round of moves started, if this leader knows.
        skips_waits: Whether only a freeze defers moves, as in a forecast of the final assignment.

    Attributes:
        deferral: What was deferred, if anything.
        round_ms: The argument, updated for the next plan.
    """

    def __init__(
        self, policy: RebalancePolicy, now_ms: int, round_ms: int | None, *, skips_waits: bool
    ) -> None:
        self._policy = RebalancePolicy(freeze=policy.freeze) if skips_waits else policy
        self._now_ms = now_ms
        self.round_ms = round_ms
        self.deferral: Deferral | None = None

    def defers_start(self, partitions: int, registered_ms: Collection[int]) -> bool:
        """Return whether the first assignment waits for more instances than those registered."""
        due_ms = self._due_ms(min(registered_ms, default=None), self._policy.delay_ms)
        if due_ms is not None and partitions:
            self.deferral = Deferral("starting", partitions, due_ms)
        return due_ms is not None

    def deferred(self, moves: Mapping[int, int], revoked_ms: Collection[int]) -> set[int]:
        """Return the partitions that stay with their owners for now.

        Args:
            moves: For each partition with an optional move, when its next owner registered.
            revoked_ms: When each move that is still in progress started.
        """
        policy = self._policy
        self.round_ms = max(revoked_ms, default=self.round_ms)
        ready = [one for one, at in moves.items() if self._due_ms(at, policy.delay_ms) is None]
        state, due_ms = "pacing", self._due_ms(self.round_ms, policy.every_ms)
        if policy.freeze:
            state, due_ms, ready = "frozen", None, []
        elif moves and not ready:
            state, due_ms = "delayed", min(moves.values()) + policy.delay_ms
        elif revoked_ms or due_ms is not None:
            ready = []
        staying = moves.keys() - ready[: policy.max_moves]
        if staying:
            self.deferral = Deferral(state, len(staying), due_ms)
        return staying

    def _due_ms(self, since_ms: int | None, wait_ms: int) -> int | None:
        """Return when a wait ends, or None if it is over."""
        if since_ms is None or not wait_ms or since_ms + wait_ms <= self._now_ms:
            return None
        return since_ms + wait_ms
