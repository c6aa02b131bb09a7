"""A source and sinks that fail on demand, on real engines with default limits, in virtual time."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Any

from conveyor_registry.model.protection import CircuitBreakerPolicy
from conveyor_sdk.carrier.frame import write_u64
from conveyor_sidecar.core import effects, events, table
from conveyor_sidecar.core.engine import Engine
from conveyor_sidecar.core.events import CallFailureKind, Failure, FailureKind
from conveyor_sidecar.core.options import EngineOptions
from sidecar_harness.harness import records_of
from sidecar_harness.world import World

_SOURCE = "source"
_READER = table.InstanceKey("p", "src", 0)


class FailingSinks:
    """Delivers the numbers from 0 to a sink, each of whose instances has its own sidecar.

    Args:
        instances: The number of instances.
        keys: The number of keys on an ordered edge, or 0 for an unordered one.
        how: What a failure looks like: "record", "reject", "batch", "error" or "hang".
        seed: Determines the latencies.
        options: The options of the sink's stage.

    Attributes:
        fails: Whether an instance fails a number. A test may replace it at any time.
        calls: The instance of each delivery of a record.
    """

    def __init__(
        self, instances: int = 1, keys: int = 0, how: str = "record", seed: int = 0, **options: Any
    ) -> None:
        self.fails: Callable[[int, int], bool] = lambda instance, number: False
        self.written: list[int] = []
        self.dead: list[int] = []
        self.calls: list[int] = []
        self.offered = self._read = self._credit = self._stream = self._revision = 0
        self._keys, self._how, self._world = keys, how, World(seed, False)
        self._engines: dict[str, Engine] = {}
        self._peers: dict[str, str] = {}
        self._ticks: set[tuple[str, int]] = set()
        self._stage = table.Stage("k", table.StageKind.SINK, breaker=CircuitBreakerPolicy())
        self.apply(instances, **options)

    def apply(self, instances: int, **options: Any) -> None:
        """Add instances, or change the stage's options."""
        self._revision += 1
        self._stage = replace(self._stage, **options)
        stages = {"src": table.Stage("src", table.StageKind.SOURCE), "k": self._stage}
        edge = table.Edge("src", "k", table.Order.KEY if self._keys else table.Order.NONE)
        names = [str(index) for index in range(instances)]
        placed = [table.Instance("src", 0, 1, _SOURCE, _SOURCE, _SOURCE)]
        placed += [table.Instance("k", int(name), 1, name, name, name) for name in names]
        for name in [*names, _SOURCE]:
            if name not in self._engines:
                self._engines[name] = Engine(EngineOptions(name, name), Random(name))
                self._handle(name, events.ServiceUp(name, 2))
            owned = (table.SourcePartition("src", 0, "0", 1),) if name == _SOURCE else ()
            # Like a real table, a sink's lists only two other instances of its own stage.
            listed = [one for one in placed if one.index < 2 or name in (_SOURCE, one.sidecar_id)]
            pipeline = table.Pipeline(
                "p", 1, stages, (edge,), tuple(listed), owned, stage_sizes={"k": instances}
            )
            self._handle(name, events.TableChanged(table.Table(self._revision, {"p": pipeline})))

    def deploy(self) -> None:
        """Replace the service's process at every instance."""
        for name in sorted(self._engines.keys() - {_SOURCE}):
            self._handle(name, events.ServiceUp(name, 2))

    def run(self, seconds: int, per_second: int = 0, at_once: int = 0) -> None:
        """Let time pass while the source offers more records."""
        self.offered += at_once
        for step in range(10 * seconds):
            self.offered += per_second * (step + 1) // 10 - per_second * step // 10
            self._send()
            end_ms = self._world.now_ms + 100
            self._world.after(100, lambda: None)
            while self._world.now_ms < end_ms:
                self._world.step()

    def states(self, policy: str = "circuitBreaker") -> set[str]:
        """Return the states that the instances report for a policy."""
        stages = [
            one
            for engine in self._engines.values()
            for one in engine.statistics(self._world.now_ms).open.values()
        ]
        return {one.state for stage in stages for one in stage.policies if one.policy == policy}

    def held(self) -> int:
        """Return how many records wait at the instances."""
        return sum([engine.statistics().waiting_records for engine in self._engines.values()])

    def check_complete(self) -> None:
        """Assert that each record was written or dead-lettered once, in the order of its key."""
        assert sorted(self.written + self.dead) == list(range(self.offered)), (
            f"{len(self.written)} written and {len(self.dead)} dead of {self.offered}"
        )
        for key in range(self._keys):
            numbers = [one for one in self.written if one % self._keys == key]
            assert numbers == sorted(numbers)
        assert not any(engine.statistics().bytes for engine in self._engines.values())

    def _send(self) -> None:
        while numbers := range(self._read, min(self.offered, self._credit, self._read + 500)):
            self._read = numbers.stop
            batch = events.SourceBatchRead(
                _READER, self._stream, "0", *records_of(*map(str, numbers)), b"at"
            )
            if self._keys:
                batch.key_hashes = write_u64([one % self._keys for one in numbers])
            self._handle(_SOURCE, batch)

    def _later(self, name: str, event: events.Event, delay_ms: int = 1) -> None:
        self._world.after(delay_ms, lambda: self._handle(name, event))

    def _handle(self, name: str, event: events.Event) -> None:
        engine, now_ms = self._engines[name], self._world.now_ms
        for effect in engine.handle(event, now_ms):
            match effect:
                case effects.OpenLink():
                    self._peers[effect.link] = effect.endpoint
                    self._later(name, events.LinkUp(effect.link))
                case effects.SendLaneMessage():
                    peer = self._peers[effect.link] if name == _SOURCE else _SOURCE
                    self._later(peer, events.LaneMessageReceived(effect.link, effect.message))
                case effects.OpenSource():
                    self._stream = effect.stream
                case effects.GrantSourceCredit():
                    self._credit = effect.records_limit
                case effects.StoreDeadLetter():
                    self.dead += effect.frame.offsets
                    self._later(name, events.DeadLetterStored(effect.letter_id))
                case effects.CallService() if response := self._call(int(name), effect):
                    self._later(name, response, self._world.chance.randint(1, 5))
        self._ticks.discard((name, now_ms))
        if (due_ms := engine.next_deadline) is not None and (name, due_ms) not in self._ticks:
            self._ticks.add((name, due_ms))
            self._later(name, events.Tick(), max(0, due_ms - now_ms))

    def _call(self, instance: int, call: effects.CallService) -> events.Event | None:
        numbers = list(call.frame.offsets)
        self.calls += [instance] * len(numbers)
        bad = {one for one in numbers if self.fails(instance, one)}
        if bad and self._how == "hang":
            return None
        if bad and self._how == "error":
            return events.CallFailed(call.call_id, CallFailureKind.ERROR, "boom")
        failures, blocked = [], set()
        for place, number in enumerate(numbers):
            key = number % self._keys if self._keys else number
            if bad and self._how == "batch":
                failures.append(Failure(place, FailureKind.RETRY, "boom", shared=True))
            elif key in blocked:
                failures.append(Failure(place, FailureKind.BUSY, "an earlier record failed"))
            elif number not in bad:
                self.written.append(number)
            elif self._how == "reject":
                failures.append(Failure(place, FailureKind.REJECT, "boom"))
            else:
                failures.append(Failure(place, FailureKind.RETRY, "boom"))
                blocked.add(key)
        return events.CallFinished(call.call_id, None, tuple(failures))
