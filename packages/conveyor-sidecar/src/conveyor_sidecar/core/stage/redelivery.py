"""Dead letters that come back: records that reach a stage without a lane.

A redriven record enters the stage that somebody chose for it as if a producer had sent it, and its
end is reported when it, and everything derived from it, has ended: written, filtered, or a dead
letter once more. Until then whoever holds the letter keeps it (R1). If the stage's instance is
closed before, the record is reported as *not ended*, and comes again, to whoever runs the stage.

Redriven records have an origin of their own, with a replay id, so that a sink which has seen the
record before does not take it for a repetition; and a letter that is sent twice under one replay id
is recognised like any other repetition. Services see the original ID where it is known
(`redrive_ids`). Otherwise everything of that origin below the event's stable mark is acknowledged,
so that no service has to keep its ID.
"""

from __future__ import annotations

from collections.abc import Mapping

from conveyor_sidecar.core.context import EngineContext
from conveyor_sidecar.core.effects import Redelivered
from conveyor_sidecar.core.events import Redeliver
from conveyor_sidecar.core.lanes.ack_tracking import PendingAck
from conveyor_sidecar.core.stage.runner import Runner
from conveyor_sidecar.core.table import InstanceKey


class Redeliveries:
    """Redriven records that this sidecar's stages have.

    Args:
        context: The engine's.
        runners: The engine's instances.
    """

    def __init__(self, context: EngineContext, runners: Mapping[InstanceKey, Runner]) -> None:
        self._context = context
        self._runners = runners
        self._open: dict[int, _Redelivery] = {}

    def begin(self, event: Redeliver) -> None:
        """Let a stage have redriven records, if it has an instance here."""
        place = (event.pipeline, event.stage)
        keys = sorted(key for key in self._runners if (key.pipeline, key.stage) == place)
        refusal = "" if keys else "this sidecar does not run the stage"
        if self._context.draining:
            refusal = "this sidecar drains"
        elif self._full():
            refusal = "this sidecar holds as much as it may"
        if refusal:
            self._context.emit(Redelivered(event.request_id, refusal))
            return
        runner = self._runners[keys[event.request_id % len(keys)]]
        redelivery = _Redelivery(self, event.request_id, runner.key, event.frame.count)
        self._open[event.request_id] = redelivery
        self._context.budget.records += event.frame.count
        if event.stable_below:
            runner.raise_stable(event.frame.origins[0], event.stable_below)
        runner.take(event.frame, redelivery)

    def _full(self) -> bool:
        budget = self._context.budget
        return budget.records >= budget.records_max or budget.bytes >= budget.bytes_max

    def ended(self, redelivery: _Redelivery) -> None:
        """The records, and all that was made of them, have ended."""
        if self._open.pop(redelivery.request_id, None) is not None:
            self._context.budget.records -= redelivery.records
            self._context.emit(Redelivered(redelivery.request_id))

    def closed(self, instance: InstanceKey) -> None:
        """An instance is gone, with what it had."""
        for request_id, redelivery in list(self._open.items()):
            if redelivery.instance == instance:
                del self._open[request_id]
                redelivery.abandoned = True
                self._context.budget.records -= redelivery.records
                self._context.emit(Redelivered(request_id, "the stage is run by another instance"))


class _Redelivery(PendingAck):
    """Redriven records whose end is awaited."""

    __slots__ = ("_all", "instance", "records", "request_id")

    def __init__(
        self, all_: Redeliveries, request_id: int, instance: InstanceKey, records: int
    ) -> None:
        super().__init__()
        self._all = all_
        self.request_id = request_id
        self.instance = instance
        self.records = records

    def on_end(self) -> None:
        """They have ended."""
        self._all.ended(self)
