"""Planner inputs that only the leader knows, because they are not replicated."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

DRAIN_MAX_MS = 25_000
"""The drain timeout. After it, a draining pipeline is stopped and an unreleased partition is
reassigned. Unacknowledged records are then read again.
"""


@dataclass(frozen=True, slots=True)
class Observations:
    """What the leader has learnt from heartbeats about drains and handovers.

    Attributes:
        drained: The `(pipeline, sidecar)` pairs for which the sidecar, knowing that the pipeline is
            draining, has reported that nothing is in flight.
        released: The revoked source partitions that their owners have drained, as `(pipeline,
            stage, partition)`.
        drain_max_ms: The drain timeout in milliseconds.
        remarks: Text for operators, by pipeline. It becomes part of the pipeline's reason, so each
            change is replicated.
        worked_off: The departing instances of other stages that have drained or timed out, as
            `(pipeline, stage, index)`.
    """

    drained: Collection[tuple[str, str]] = frozenset()
    released: Collection[tuple[str, str, str]] = frozenset()
    redriven: Collection[str] = frozenset()
    """The pipelines with a redrive in progress. They do not complete, and a completed pipeline gets
    its stages back.
    """
    drain_max_ms: int = DRAIN_MAX_MS
    remarks: Mapping[str, str] = field(default_factory=dict)
    worked_off: Collection[tuple[str, str, int]] = frozenset()
    skips_waits: bool = False
    """Whether to plan as if the delays of `rebalance` policies were over, for a forecast."""

    def changed_since(self, earlier: Observations) -> set[str]:
        """Return the pipelines whose observations differ from `earlier`."""
        changed: set[str] = set(self.redriven) ^ set(earlier.redriven)
        changed |= {fact[0] for fact in set(self.drained) ^ set(earlier.drained)}
        changed |= {fact[0] for fact in set(self.released) ^ set(earlier.released)}
        changed |= {fact[0] for fact in set(self.worked_off) ^ set(earlier.worked_off)}
        return changed | {fact[0] for fact in self.remarks.items() ^ earlier.remarks.items()}
