"""Outlier detection: ejects the instances of a stage that fail far more than the others.

A broken instance fails quickly and looks idle, so load balancing would send it most records. A
producer therefore counts the records that each consumer has acknowledged or returned after a
failure. An instance that fails most of its records while the others do not is ejected ("set
aside"). It then gets an occasional single record as a probe, until one is acknowledged. At most
`SHARE` of the instances are ejected at once, because a widespread failure has another cause and the
remaining instances could not carry the load.

An instance *flaps* if it is ejected again soon after it was reinstated. Each flap doubles the time
for which it stays ejected, whatever it acknowledges meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass

HALF_LIFE_MS = 10_000
"""The half-life of the counts."""
RECORDS_MIN = 5
"""The minimum number of records needed to judge an instance."""
FAILING = 0.5
"""An instance can be ejected only if its failure rate is above this."""
WORSE = 4
"""Its failure rate must also be at least this multiple of the other instances' median."""
SHARE = 0.5
"""The maximum fraction of instances that are ejected at once."""
PROBE_MIN_MS, PROBE_MAX_MS = 1_000, 30_000
STABLE_MS = 60_000
"""An instance that has served this long since it was reinstated no longer counts as flapping."""
DAMPING_MAX_MS = 60_000


@dataclass(slots=True)
class _Record:
    """An instance's recent results, and its next probe if it is ejected."""

    ended: float = 0.0
    failed: float = 0.0
    since_ms: int = 0
    wait_ms: int = 0
    probe_ms: int = 0
    probed: bool = False
    reason: str = ""
    reinstated_ms: int | None = None
    penalty_ms: int = 0
    damped_until_ms: int = 0

    def eject(self, now_ms: int) -> None:
        flaps = self.reinstated_ms is not None and now_ms - self.reinstated_ms < STABLE_MS
        self.penalty_ms = min(2 * self.penalty_ms, DAMPING_MAX_MS) if flaps else PROBE_MIN_MS
        self.wait_ms, self.probe_ms = PROBE_MIN_MS, now_ms + self.penalty_ms
        self.damped_until_ms, self.probed = self.probe_ms if flaps else 0, False

    def age(self, now_ms: int) -> None:
        share = 0.5 ** ((now_ms - self.since_ms) / HALF_LIFE_MS)
        self.ended, self.failed, self.since_ms = self.ended * share, self.failed * share, now_ms

    @property
    def total(self) -> float:
        return self.ended + self.failed


class Outliers:
    """One producer's view of an edge's consumers, by instance number."""

    def __init__(self) -> None:
        self._known: dict[int, _Record] = {}

    @property
    def set_aside(self) -> dict[int, str]:
        """The ejected instances, each with its latest failure."""
        return {
            index: f"{one.reason} (flapping)" if one.damped_until_ms else one.reason
            for index, one in self._known.items()
            if one.wait_ms
        }

    def keep_only(self, instances: Collection[int]) -> None:
        """Drop the state of all other instances."""
        self._known = {index: one for index, one in self._known.items() if index in instances}

    def replaced(self, instance: int) -> None:
        """Reset an instance whose process was replaced."""
        self._known.pop(instance, None)

    def ended(self, instance: int, records: int, now_ms: int) -> None:
        """Count acknowledged records. This reinstates an ejected instance, unless it is damped."""
        known = self._of(instance, now_ms)
        if known.wait_ms and now_ms >= known.damped_until_ms:
            known.failed = known.wait_ms = 0
            known.reinstated_ms = now_ms
        known.ended += records

    def failed(self, instance: int, records: int, reason: str, now_ms: int) -> bool:
        """Count records that an instance returned. Return whether that ejects it."""
        known = self._of(instance, now_ms)
        known.failed += records
        known.reason = reason
        if known.wait_ms:
            if known.probed:  # Otherwise the record was sent before the ejection.
                known.probed = False
                known.wait_ms = min(2 * known.wait_ms, PROBE_MAX_MS)
                known.probe_ms = now_ms + known.wait_ms
            return False
        if not self._stands_out(instance, now_ms):
            return False
        known.eject(now_ms)
        return True

    def eject(self, instance: int, instances: int, reason: str, now_ms: int) -> bool:
        """Eject an instance on the evidence of `key_routing`, if `SHARE` allows it."""
        known = self._of(instance, now_ms)
        if known.wait_ms or len(self.set_aside) + 1 > SHARE * instances:
            return False
        known.reason = reason
        known.eject(now_ms)
        return True

    def may_have(self, instance: int, present: Iterable[int]) -> bool:
        """Return whether an instance gets regular traffic, given the reachable instances."""
        known = self._known.get(instance)
        if known is None or not known.wait_ms:
            return True
        aside = self.set_aside
        return all(other in aside for other in present)

    def probe(self, now_ms: int, possible: Callable[[int], bool] = lambda _: True) -> int | None:
        """Return an instance that is due for a probe, and for which one is `possible`."""
        for index, one in self._known.items():
            if one.wait_ms and one.probe_ms <= now_ms and possible(index):
                one.probe_ms, one.probed = now_ms + one.wait_ms, True
                return index
        return None

    def _of(self, instance: int, now_ms: int) -> _Record:
        known = self._known.setdefault(instance, _Record(since_ms=now_ms))
        known.age(now_ms)
        return known

    def _stands_out(self, instance: int, now_ms: int) -> bool:
        if len(self.set_aside) + 1 > SHARE * len(self._known):
            return False
        known = {index: self._of(index, now_ms) for index in list(self._known)}
        own = known.pop(instance)
        others = sorted([one.failed / one.total for one in known.values() if one.total >= 1])
        if own.total < RECORDS_MIN or not others:
            return False
        share = own.failed / own.total
        return share > FAILING and share >= WORSE * others[(len(others) - 1) // 2]
