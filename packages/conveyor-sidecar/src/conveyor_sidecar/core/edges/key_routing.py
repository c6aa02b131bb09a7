"""Routes the keys of an ordered edge to instances, working around broken ones.

"Key" here means the turn defined in `order`, so it may be a partition. Every key has a home
instance. A record that its instance returns after a failure (`recall`) gets a *trial*: it is sent
alone to another instance. Later records of its key are parked here until the trial ends, and then
go to their home instance as before. A poison record therefore moves no other record.

Only a successful trial counts against the instance that failed. After `STRIKES_MAX` of them without
a success of its own, the instance is ejected (`outliers`) and its keys are spread over the others.
One key is periodically sent to it as a probe; when a record succeeds there, all its keys return.

Routes change only in `refresh`. The sender then requeues all waiting records, and `rebalance_gate`
holds a key back until its records in flight elsewhere are acknowledged.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping

from conveyor_sdk.carrier.frame import Frame
from conveyor_sidecar.core.edges.canary_split import CanarySplit
from conveyor_sidecar.core.edges.key_owners import key_owner
from conveyor_sidecar.core.edges.order import KEY_GROUPS, by_instance
from conveyor_sidecar.core.edges.outliers import Outliers
from conveyor_sidecar.core.lanes.ack_tracking import PendingAck, TrackedFrame

PARKED = -3
"""A pseudo-instance for keys that are waiting for a trial."""
STRIKES_MAX = 3


class _Trial(PendingAck):
    """One record that is being retried on other instances.

    Attributes:
        failures: For each instance where it failed, the error and how many records that instance
            had handled by then.
    """

    __slots__ = ("_finished", "failures", "turn")

    def __init__(self, turn: int, finished: list[_Trial]) -> None:
        super().__init__()
        self.turn = turn
        self.failures: dict[int, tuple[str, int]] = {}
        self._finished = finished

    def on_end(self) -> None:
        """Finish the trial, because the record is acknowledged."""
        self._finished.append(self)


class KeyRouting:
    """The routes of one producer on one ordered edge.

    Args:
        outliers: Tracks which instances are ejected and when to probe them.
        on_ejected: Called with an ejected instance and its error.

    Attributes:
        is_active: Whether a trial is in flight or an instance is ejected, so that routes may change
            at any time.
        weights: The weights for `key_owner`, which take effect in `refresh`.
        split: Likewise, the keys that go to canaries. All other routes use only stable instances.
    """

    def __init__(self, outliers: Outliers, on_ejected: Callable[[int, str], None]) -> None:
        self.is_active = False
        self.weights: Mapping[int, int] | None = None
        self._weights: Mapping[int, int] | None = None
        self.split: CanarySplit | None = None
        self._split: CanarySplit | None = None
        self._home = self._fallback = key_owner((), None)
        self._outliers = outliers
        self._on_ejected = on_ejected
        self._indexes: list[int] = []
        self._healthy: list[int] = []
        self._ejected: set[int] = set()
        self._trials: dict[int, _Trial] = {}
        self._finished: list[_Trial] = []
        self._probes: dict[int, int] = {}
        """The probe key of each ejected instance."""
        self._handled: Counter[int] = Counter()
        self._dead: Counter[int] = Counter()
        self._strikes: Counter[int] = Counter()

    def places(self, frame: Frame) -> dict[int, list[int]]:
        """Return the indexes of a frame's records, by the instance that gets them."""
        if not (self._trials or self._ejected or self._split) and self._weights is None:
            return by_instance(frame, self._indexes)
        places: defaultdict[int, list[int]] = defaultdict(list)
        for place, turn in enumerate(frame.key_hashes or ()):
            places[self._route(turn)].append(place)
        return places

    def only_instance(self, frame: Frame) -> int | None:
        """Return the instance that gets a whole frame, if its keys do not matter."""
        if not frame.key_hashes_column or (
            len(self._indexes) == 1 and not (self._trials or self._split)
        ):
            return self._healthy[0]
        return None

    def refresh(self, instances: Collection[int], now_ms: int) -> bool:
        """Apply finished trials, ejections and recoveries; return whether routes have changed."""
        changed = bool(self._finished) or self.split != self._split
        self._split = self.split
        for trial in self._finished:
            del self._trials[trial.turn]
            if not trial.dead_letters:
                self._judge(trial, instances, now_ms)
        self._finished.clear()
        indexes, ejected = sorted(instances), set(self._outliers.set_aside)
        self.is_active = bool(self._trials or ejected)
        if ejected.issuperset(indexes):
            ejected.clear()
        if (indexes, ejected, self.weights) == (self._indexes, self._ejected, self._weights):
            return changed
        self._indexes, self._ejected, self._weights = indexes, ejected, self.weights
        self._healthy = [index for index in indexes if index not in ejected]
        self._home = key_owner(indexes, self._weights)
        self._fallback = key_owner(self._healthy, self._weights)
        self._probes.clear()
        return True

    def acknowledged(self, instance: int, records: int, dead_letters: int) -> int:
        """Return how many of the records that an instance has acknowledged were successes.

        Dead letters may be reported before their records are acknowledged.
        """
        dead_letters += self._dead.pop(instance, 0)
        if dead_letters > records:
            self._dead[instance] = dead_letters - records
        handled = max(0, records - dead_letters)
        if handled:
            self._handled[instance] += handled
            self._strikes.pop(instance, None)
        return handled

    def replaced(self, instance: int) -> None:
        """Clear an instance's failures, because its process may have been replaced."""
        self._handled[instance] += 1
        self._strikes.pop(instance, None)
        self._dead.pop(instance, None)

    def returned(
        self, instance: int, records: Iterable[tuple[TrackedFrame, str]], now_ms: int
    ) -> list[TrackedFrame]:
        """Take a recall's records, and start a trial for each key whose first one failed."""
        tracked_frames: list[TrackedFrame] = []
        earlier: set[int] = set()
        for tracked, reason in records:
            turns = tracked.frame.key_hashes or ()
            if reason and turns[0] not in earlier:
                self._try_elsewhere(tracked, turns[0], instance, reason)
                if instance in self._ejected:
                    self._outliers.failed(instance, 1, reason, now_ms)
            earlier.update(turns)
            tracked_frames.append(tracked)
        self._probes.pop(instance, None)
        return tracked_frames

    def probe(self, instance: int, waiting: Iterable[TrackedFrame]) -> bool:
        """Route a waiting key to its ejected home instance. Return False if there is none."""
        if instance not in self._ejected:
            return False
        for tracked in waiting:
            for turn in tracked.frame.key_hashes or ():
                if self._home(turn) == instance and self._route(turn) in self._indexes:
                    self._probes[instance] = turn
                    return True
        return False

    def _route(self, turn: int) -> int:
        if turn in self._trials:
            return PARKED
        if self._split is not None and (canary := self._split.owner(turn)) is not None:
            return canary
        home = self._home(turn)
        if home not in self._ejected or self._probes.get(home) == turn:
            return home
        if self._weights is not None:
            return self._fallback(turn)
        return self._healthy[turn % KEY_GROUPS // len(self._indexes) % len(self._healthy)]

    def _try_elsewhere(self, tracked: TrackedFrame, turn: int, instance: int, reason: str) -> None:
        """Put a record on trial, which a non-empty `tracked.tried` indicates."""
        if not tracked.tried:
            self.is_active = True
            self._trials[turn] = _Trial(turn, self._finished)
            tracked.acks = (*tracked.acks, self._trials[turn])
        tracked.tried |= {instance}
        if tracked.tried.issuperset(self._healthy):
            tracked.tried = frozenset({instance})
        self._trials[turn].failures[instance] = reason, self._handled[instance]

    def _judge(self, trial: _Trial, instances: Collection[int], now_ms: int) -> None:
        """Count a successful trial against the failed instances with no success since."""
        for instance, (reason, handled) in trial.failures.items():
            if instance not in instances or self._handled[instance] != handled:
                continue
            self._strikes[instance] += 1
            broken = self._strikes[instance] >= STRIKES_MAX
            if broken and self._outliers.eject(instance, len(instances), reason, now_ms):
                self._on_ejected(instance, reason)
