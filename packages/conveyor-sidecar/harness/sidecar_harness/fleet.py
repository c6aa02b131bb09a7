"""A source and sinks of different speeds on real engines, in virtual time and without faults.

The simulator checks that records are delivered correctly. This measures where they go and how fast,
with the engine's default limits.
"""

from __future__ import annotations

import heapq
import itertools
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any

from conveyor_sdk.carrier.frame import write_u32
from conveyor_sidecar.core import effects, events, table
from conveyor_sidecar.core.engine import Engine
from conveyor_sidecar.core.options import EngineOptions

SOURCE = "source"
_READER = table.InstanceKey("p", "src", 0)
_RECORD = b"0123456789"
_STEP_MS = 5


@dataclass
class Sink:
    """One instance of the sink. A test may change its times while the fleet runs."""

    record_ms: float = 1
    call_ms: int = 1
    zone: str = ""
    weight: int = 1


class Fleet:
    """One sidecar for the source, and one for each sink.

    Args:
        sinks: The instances of the sink.
        zone: The source's zone.
        options: The options of the sink's stage.
    """

    def __init__(self, sinks: Sequence[Sink], zone: str = "", **options: Any) -> None:
        self._sinks = {str(index): sink for index, sink in enumerate(sinks)}
        names = [SOURCE, *self._sinks]
        self.engines = {one: Engine(EngineOptions(one, one), Random(0)) for one in names}
        self._now_ms = self._stream = self._credit = self._read = 0
        self._due: list[tuple[int, int, partial[None]]] = []
        self._order = itertools.count()
        self._peers: dict[str, str] = {}
        self._written: Counter[str] = Counter()
        instances = [table.Instance("src", 0, 1, SOURCE, SOURCE, SOURCE, zone=zone)]
        instances += [
            table.Instance("k", int(name), 1, name, name, name, zone=one.zone, weight=one.weight)
            for name, one in self._sinks.items()
        ]
        stages = {
            "src": table.Stage("src", table.StageKind.SOURCE),
            "k": table.Stage("k", table.StageKind.SINK, **options),
        }
        for name in names:
            owned = (table.SourcePartition("src", 0, "0", 1),) if name == SOURCE else ()
            pipeline = table.Pipeline(
                "p", 1, stages, (table.Edge("src", "k"),), (*instances,), owned
            )
            self._handle(name, events.ServiceUp(name, 1))
            self._handle(name, events.TableChanged(table.Table(1, {"p": pipeline})))

    def run(self, seconds: int, per_second: int = 400_000) -> list[int]:
        """Offer records at this rate, and return how many each sink wrote meanwhile."""
        self._written.clear()
        for step in range(seconds * 1000 // _STEP_MS):
            end_ms = self._now_ms + _STEP_MS
            while self._due and self._due[0][0] <= end_ms:
                self._now_ms, _, action = heapq.heappop(self._due)
                action()
            self._now_ms = end_ms
            for name in self.engines:
                self._handle(name, events.Tick())
            each = per_second * _STEP_MS / 1000
            self._offer(int(each * (step + 1)) - int(each * step))
        return [self._written[name] for name in self._sinks]

    def _offer(self, records: int) -> None:
        if records := min(records, self._credit - self._read):
            self._read += records
            body, lengths = _RECORD * records, write_u32([len(_RECORD)] * records)
            self._handle(
                SOURCE, events.SourceBatchRead(_READER, self._stream, "0", body, lengths, b"at")
            )

    def _after(self, delay_ms: int, action: Callable[..., None], *arguments: object) -> None:
        heapq.heappush(
            self._due, (self._now_ms + delay_ms, next(self._order), partial(action, *arguments))
        )

    def _handle(self, name: str, event: events.Event) -> None:
        for effect in self.engines[name].handle(event, self._now_ms):
            match effect:
                case effects.OpenLink():
                    self._peers[effect.link] = effect.endpoint
                    self._after(1, self._handle, name, events.LinkUp(effect.link))
                case effects.SendLaneMessage():
                    peer = self._peers[effect.link] if name == SOURCE else SOURCE
                    self._after(
                        1,
                        self._handle,
                        peer,
                        events.LaneMessageReceived(effect.link, effect.message),
                    )
                case effects.OpenSource():
                    self._stream = effect.stream
                case effects.GrantSourceCredit():
                    self._credit = effect.records_limit
                case effects.CallService():
                    sink = self._sinks[name]
                    took_ms = round(sink.call_ms + sink.record_ms * effect.frame.count)
                    self._after(took_ms, self._finish, name, effect)

    def _finish(self, name: str, call: effects.CallService) -> None:
        self._written[name] += call.frame.count
        self._handle(name, events.CallFinished(call.call_id))
