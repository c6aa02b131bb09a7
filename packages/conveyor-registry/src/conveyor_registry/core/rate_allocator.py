"""Divides one rate limit among sidecars according to their demand.

A slot (`model.rate_shares`) is granted only after its previous holder has reported a
share without it, or has lost its instances. A sidecar that cannot reach the leader can therefore
keep its share. A new leader rebuilds the state from the reports, and moves no slot until it has
them all.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Sequence
from dataclasses import dataclass

from conveyor_registry.model.rate_shares import SLOTS, Grant, Usage

ROUND_MS = 250
"""How often the shares are recomputed."""
_SILENT_MS = 2_000
_RESERVE = 0.01
"""The fraction that is divided evenly, so that every sidecar makes progress without routers."""
_ALL = (1 << SLOTS) - 1


@dataclass(slots=True)
class _Holder:
    usage: Usage
    sequence: int
    heard_ms: int
    slots: int
    """Every slot that the sidecar may be using: those reported, and those granted since."""
    target: int = 0


class RateAllocator:
    """The leader's state for one limit.

    Args:
        per_second: The limit.
        members: The sidecar processes that run an instance under the limit.
        recover_until_ms: How long to wait for their first reports.
    """

    def __init__(self, per_second: float, members: Collection[str], recover_until_ms: int) -> None:
        self.per_second = per_second
        self.members = members
        self._unheard = set(members)
        self._recover_until_ms = recover_until_ms
        self._holders: dict[str, _Holder] = {}
        self._next_round_ms = 0
        self._paused_until_ms = 0

    def report(self, member: str, sequence: int, usage: Usage, now_ms: int) -> bool:
        """Record a sidecar's usage, and return whether the grants of others may have changed."""
        holder = self._holders.get(member)
        if member not in self.members or (holder is not None and sequence < holder.sequence):
            return False
        if holder is None:
            holder = self._holders[member] = _Holder(usage, sequence, now_ms, 0)
            self._unheard.discard(member)
            self._next_round_ms = now_ms
        # A repeated request does not prove that the sidecar missed the response to the first.
        slots = usage.slots | (holder.slots if sequence == holder.sequence else 0)
        has_changed = bool(holder.slots & ~slots)
        holder.usage, holder.sequence = usage, sequence
        holder.heard_ms, holder.slots = now_ms, slots
        if usage.pause_ms and now_ms + usage.pause_ms > self._paused_until_ms:
            self._paused_until_ms = now_ms + usage.pause_ms
            has_changed = True
        return has_changed

    def grant(self, member: str, sequence: int, now_ms: int) -> Grant | None:
        """Return the response to a sidecar's latest report, or None for any other report."""
        if now_ms >= self._next_round_ms:
            self._plan(now_ms)
        holder = self._holders.get(member)
        if holder is None or holder.sequence != sequence:
            return None
        taken = 0
        for other in self._holders.values():
            if other is not holder:
                taken |= other.slots
        slots = holder.slots & ~taken  # A sidecar that was presumed dead may report reused slots.
        if not self._unheard:
            slots = _lowest(slots, holder.target)
            slots |= _lowest(_ALL & ~(taken | slots), holder.target - slots.bit_count())
        holder.slots |= slots
        pause_ms = max(0, self._paused_until_ms - now_ms)
        return Grant(holder.usage.limit, slots, self.per_second, pause_ms)

    def _plan(self, now_ms: int) -> None:
        """Set each sidecar's target, leaving silent members the shares that they have."""
        self._next_round_ms = now_ms + ROUND_MS
        self._unheard.intersection_update(self.members if now_ms < self._recover_until_ms else ())
        active, available = [], _ALL
        for member, holder in list(self._holders.items()):
            is_silent = now_ms - holder.heard_ms > _SILENT_MS
            if member not in self.members:
                holder.target = 0
                if is_silent:
                    del self._holders[member]
            elif is_silent:
                available &= ~holder.slots
            else:
                active.append(holder)
        if not active:
            return
        total = available.bit_count()
        floor = max(1, int(total * _RESERVE / len(active)))
        rest = max(0, total - floor * len(active))
        fractions = _fractions([one.usage for one in active], self.per_second * rest / SLOTS)
        cumulative, given = 0.0, 0
        for holder, fraction in zip(active, fractions, strict=True):
            cumulative += fraction * rest
            holder.target, given = floor + round(cumulative) - given, round(cumulative)


def _fractions(usages: Sequence[Usage], capacity: float) -> list[float]:
    """Divide a rate by max-min fairness. The surplus goes to the saturated, or else to all."""
    rates, left = [0.0] * len(usages), capacity
    for rank, index in enumerate(sorted(range(len(usages)), key=lambda i: usages[i].demand)):
        rates[index] = min(usages[index].demand, left / (len(usages) - rank))
        left -= rates[index]
    weights = [one.demand if one.is_saturated else 0.0 for one in usages]
    if not any(weights):
        weights = [1.0] * len(usages)
    total = sum(weights)
    return [
        (rate + left * (weight / total)) / (capacity or 1)
        for rate, weight in zip(rates, weights, strict=True)
    ]


def _lowest(mask: int, count: int) -> int:
    """Return the lowest `count` set bits of a mask."""
    width = bisect_left(range(SLOTS), count, key=lambda n: (mask & ((1 << n) - 1)).bit_count())
    return mask & ((1 << width) - 1)
