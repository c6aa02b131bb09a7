"""Connects an engine's instances to their shares of rate limits, and spreads pauses.

A pause travels from the instance that received it to its producers, which relay it to all their
consumers, including those that connect later. It therefore needs no router, and costs nothing until
it happens. The other stages of a rate limit group learn of it through the leader.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

from conveyor_registry.model.rate_shares import Usage
from conveyor_sidecar.core.context import FORMER_MAX, EngineContext
from conveyor_sidecar.core.effects import PauseService, RenewShares
from conveyor_sidecar.core.events import CallFinished, SharesGranted
from conveyor_sidecar.core.lanes.lane_acceptor import LaneAcceptor
from conveyor_sidecar.core.lanes.links import Links
from conveyor_sidecar.core.limits.share import Share
from conveyor_sidecar.core.limits.throttle import Pause, Throttle
from conveyor_sidecar.core.messages import LanePause
from conveyor_sidecar.core.stage.runner import Runner
from conveyor_sidecar.core.table import InstanceKey

_StageKey = tuple[str, str]


class StageLimits:
    """The rate limits and pauses of one engine."""

    def __init__(
        self,
        context: EngineContext,
        links: Links,
        lane_acceptor: LaneAcceptor,
        runners: Mapping[InstanceKey, Runner],
    ) -> None:
        self._context = context
        self._links = links
        self._lane_acceptor = lane_acceptor
        self._runners = runners
        self._shares: dict[str, Share] = {}
        self._users: dict[str, dict[Throttle, Runner]] = {}
        self._pauses: dict[_StageKey, Pause] = {}

    def update(self) -> None:
        """Match the instances' throttles to the current table and pauses."""
        now_ms = self._context.now_ms
        self._pauses = {key: one for key, one in self._pauses.items() if one.until_ms > now_ms}
        before, self._users = self._users, {}
        for key, runner in self._runners.items():
            stage, pause = runner.stage, self._pauses.get(key[:2])
            if not (stage.rate_limit or stage.queue_records or pause):
                runner.calls.throttle = None
                continue
            throttle = runner.calls.throttle = runner.calls.throttle or self._throttle(runner)
            throttle.stage, throttle.pause, throttle.share = stage, pause, None
            if (limit := stage.rate_limit) is not None:
                throttle.share = self._shares.setdefault(limit.key, Share(limit.key))
                self._users.setdefault(limit.key, {})[throttle] = runner
        # An unused share loses its slots, but its debt and pause outlast a checkpoint.
        unused = [name for name in self._shares if name not in self._users]
        for name in unused:
            self._shares[name].grant = self._shares[name].grant._replace(slots=0)
        for name in unused[:-FORMER_MAX]:
            del self._shares[name]
        if self._users.keys() != before.keys():
            self._context.emit(RenewShares())

    def usages(self, now_ms: int) -> list[Usage]:
        """Return the report for the leader."""
        found = []
        for key, users in self._users.items():
            share = self._shares[key]
            share.keep_ms = max(
                throttle.keep_ms(bool(one.calls.open and one.calls.held.queued))
                for throttle, one in users.items()
            )
            found.append(share.usage(sum(one.calls.held.queued for one in users.values()), now_ms))
        return found

    def granted(self, event: SharesGranted) -> None:
        """Apply the leader's response."""
        for grant in event.grants:
            if grant.limit in self._users:
                self._shares[grant.limit].update(grant, event.clock_ms, self._context.now_ms)
                self._wake_users(grant.limit)

    def finished(self, runner: Runner, event: CallFinished) -> None:
        """Handle the cached results and the pauses in a response, before the instance does."""
        frame, throttle = runner.calls.called_with(event.call_id), runner.calls.throttle
        if event.cached and frame is not None and throttle is not None:
            throttle.refund(event.cached, frame.count)
        pauses = [(one.retry_after_ms, one.reason) for one in event.failures if one.pauses_stage]
        if not pauses:
            return
        duration_ms, reason = max(pauses)
        if not self._extend(runner.key[:2], duration_ms, reason):
            return
        for lane in runner.incoming_lanes.lanes:
            if lane.link is not None:
                self._send(lane.link, LanePause(lane.number, duration_ms, reason))
        if (limit := runner.stage.rate_limit) is not None and limit.group:
            share, until_ms = self._shares[limit.key], self._context.now_ms + duration_ms
            share.requested_until_ms = max(share.requested_until_ms, until_ms)
            share.paused_until_ms = max(share.paused_until_ms, until_ms)
            self._context.emit(RenewShares())

    def hear(self, link: str, pauses: Sequence[LanePause]) -> None:
        """Handle the pauses that a consumer requests or a producer relays."""
        for number, duration_ms, reason, is_relayed in pauses:
            if is_relayed:
                if (incoming := self._lane_acceptor.lane(link, number)) is not None:
                    self._extend(incoming.name.consumer[:2], duration_ms, reason)
                continue
            for its_link, lane in self._links.connected():
                if (its_link, lane.number) == (link, number):
                    self._extend(lane.name.consumer[:2], duration_ms, reason)
                    self.relay()

    def relay(self, only_link: str | None = None) -> None:
        """Tell the consumers on all links, or on one, of their stages' pauses."""
        if not self._pauses:
            return
        for link, lane in self._links.connected():
            pause = self._pauses.get(lane.name.consumer[:2])
            left_ms = pause.until_ms - self._context.now_ms if pause else 0
            if pause and left_ms > 0 and only_link in (None, link):
                self._send(link, LanePause(lane.number, left_ms, pause.reason, is_relayed=True))

    def _throttle(self, runner: Runner) -> Throttle:
        wake = partial(self._wake, runner.key)
        return Throttle(self._context, runner.stage, wake, lambda: runner.out_edges.blocked)

    def _send(self, link: str, pause: LanePause) -> None:
        self._context.bundle(link).pauses += (pause,)

    def _extend(self, stage: _StageKey, duration_ms: int, reason: str) -> bool:
        """Pause a stage, and return whether that makes it resume later."""
        now_ms, known = self._context.now_ms, self._pauses.get(stage)
        until_ms = now_ms + duration_ms + 1  # The clock is rounded down.
        if not duration_ms or (known is not None and known.until_ms >= until_ms):
            return False
        self._pauses[stage] = Pause(until_ms, reason)
        self.update()
        for key, runner in self._runners.items():
            if key[:2] == stage and runner.calls.open:
                self._context.emit(PauseService(key, runner.service_id, duration_ms, reason))
        return True

    def _wake(self, key: InstanceKey) -> None:
        if (runner := self._runners.get(key)) is not None:
            if runner.stage.rate_limit is not None:
                self._wake_users(runner.stage.rate_limit.key)
            self._context.touch(runner)

    def _wake_users(self, key: str) -> None:
        """Let the instances of a share start calls, the one that has waited longest first."""
        users = self._users[key]
        for throttle in sorted(users, key=lambda one: one.called_ms):
            if self._runners.get(users[throttle].key) is users[throttle]:
                self._context.touch(users[throttle])
