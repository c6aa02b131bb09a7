"""A `Fleet` whose sink has a rate limit, with the leader that divides it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from random import Random

from conveyor_registry.core.rate_allocator import ROUND_MS, RateAllocator
from conveyor_sdk.carrier.frame import write_u64
from conveyor_sidecar.core import effects, events, table
from conveyor_sidecar.routing.rate_limits import with_short_queues
from sidecar_harness.fleet import Fleet, Sink


class LimitedFleet(Fleet):
    """A fleet under one limit.

    Args:
        sinks: The instances of the sink.
        limit: The limit, if any.
        hot: If set, the edge is keyed, and this fraction of the records have the same key.

    Attributes:
        leader: None during an outage of the routers.
        pause_ms: If set, the next response pauses the stage for this long.
    """

    def __init__(
        self, sinks: Sequence[Sink], limit: table.RateLimit | None, hot: float | None = None
    ) -> None:
        self._limit, self._hot, self._chance = limit, hot, Random(0)
        self.leader: RateAllocator | None = None
        self.pause_ms = 0
        super().__init__(sinks, rate_limit=limit)
        self.elect()
        for name in self._sinks:
            self._after(self._chance.randrange(ROUND_MS), self._request, name)

    @property
    def read(self) -> int:
        """The number of records that the source has sent."""
        return self._read

    def elect(self) -> None:
        """Start a leader that knows nothing."""
        if self._limit is not None:
            self.leader = RateAllocator(self._limit.per_second, self._sinks, self._now_ms + 15_000)

    def _request(self, name: str) -> None:
        for usage in self.engines[name].limits.usages(self._now_ms):
            if self.leader is not None:
                self.leader.report(name, self._now_ms, usage, self._now_ms)
            self._after(1, self._respond, name, self._now_ms, usage.slots)

    def _respond(self, name: str, asked_ms: int, slots: int) -> None:
        grant = self.leader and self.leader.grant(name, asked_ms, self._now_ms)
        if (not grant or grant.slots == slots) and self._now_ms < asked_ms + ROUND_MS:
            self._after(25, self._respond, name, asked_ms, slots)
            return
        if grant:
            self._handle(name, events.SharesGranted([grant], self._now_ms))
        self._after(20, self._request, name)

    def _handle(self, name: str, event: events.Event) -> None:
        if isinstance(event, events.TableChanged):
            edge = table.Edge(
                "src", "k", table.Order.NONE if self._hot is None else table.Order.KEY
            )
            pipeline = with_short_queues(replace(event.table.pipelines["p"], edges=(edge,)))
            event = events.TableChanged(replace(event.table, pipelines={"p": pipeline}))
        elif isinstance(event, events.SourceBatchRead) and self._hot is not None:
            event.key_hashes = write_u64(
                1 if self._chance.random() < self._hot else self._chance.getrandbits(64)
                for _ in event.lengths[::4]
            )
        super()._handle(name, event)

    def _finish(self, name: str, call: effects.CallService) -> None:
        if not self.pause_ms:
            super()._finish(name, call)
            return
        busy = events.Failure(
            0, events.FailureKind.BUSY, "429", "", self.pause_ms, pauses_stage=True
        )
        self.pause_ms = 0
        self._handle(name, events.CallFinished(call.call_id, failures=(busy,)))
