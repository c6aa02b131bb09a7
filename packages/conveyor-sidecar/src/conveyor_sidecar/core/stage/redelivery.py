"""Delivers redriven dead letters, which reach a stage without a lane.

A redriven record enters its target stage as if a producer had sent it. It is acknowledged once it
and all records derived from it are written, filtered or dead-lettered again. Until then the sidecar
that holds the dead letter keeps it (R1). If the instance is closed first, the record is reported as
unacknowledged and is resent to the stage's next instance.

Redriven records have a separate origin with a replay ID, so a sink that has seen the record before
does not treat it as a duplicate. A dead letter that is sent twice under one replay ID is
deduplicated as usual. Services see the original ID if it is known (`redrive_ids`). Otherwise all
records of that origin below the event's stable mark are acknowledged, so no service has to keep
their IDs.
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
    """The redriven records in this sidecar's stages.

    Args:
        context: The engine's context.
        runners: The engine's transform and sink instances.
    """

    def __init__(self, context: EngineContext, runners: Mapping[InstanceKey, Runner]) -> None:
        self._context = context
        self._runners = runners
        self._open: dict[int, _Redelivery] = {}

    def begin(self, event: Redeliver) -> None:
        """Deliver redriven records to a local instance of their stage, or reject them."""
        place = (event.pipeline, event.stage)
        keys = sorted(key for key in self._runners if (key.pipeline, key.stage) == place)
        refusal = "" if keys else "this sidecar does not run the stage"
        # Without a lane, a canary could not return the records that it fails.
        if not (keys := [key for key in keys if not self._runners[key].is_canary]):
            refusal = refusal or "this sidecar runs only a canary of the stage"
        if self._context.draining:
            refusal = "this sidecar is draining"
        elif self._full():
            refusal = "this sidecar's buffer is full"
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
        """Acknowledge redriven records that have ended, with all their outputs."""
        if self._open.pop(redelivery.request_id, None) is not None:
            self._context.budget.records -= redelivery.records
            self._context.emit(Redelivered(redelivery.request_id))

    def closed(self, instance: InstanceKey) -> None:
        """Fail the redeliveries of an instance that was closed."""
        for request_id, redelivery in list(self._open.items()):
            if redelivery.instance == instance:
                del self._open[request_id]
                redelivery.abandoned = True
                self._context.budget.records -= redelivery.records
                self._context.emit(Redelivered(request_id, "the stage has been reassigned"))


class _Redelivery(PendingAck):
    """Redriven records whose acknowledgement is awaited."""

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
        """Acknowledge the redelivery."""
        self._all.ended(self)
