"""The `RateLimits` service, with which the leader leases the shares of rate limits."""

from __future__ import annotations

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Sequence

from conveyor_grpc.convert.rate_shares import grant_message, usage_of
from conveyor_grpc.interceptors import Context
from conveyor_grpc.wire import rate_limits_pb2 as wire
from conveyor_grpc.wire import rate_limits_pb2_grpc
from conveyor_raft.router import PipelinePhase, RouterState
from conveyor_registry import model, parsed_pipeline
from conveyor_registry.core.rate_allocator import ROUND_MS, RateAllocator
from conveyor_registry.model.rate_limit import limit_key
from conveyor_registry.model.rate_shares import Grant, Usage
from conveyor_router.control_plane import ControlPlane
from conveyor_router.identity.visibility import require_sidecar

_RUNNING = (PipelinePhase.RUNNING, PipelinePhase.DRAINING)
_PROMPT_SIDECARS_MAX = 50
"""With more sidecars under limits, each gets a response only at a longer, fixed interval."""
_INTERVAL_MAX_S = 1.5


class RateLimitsServicer(rate_limits_pb2_grpc.RateLimitsServicer):
    """Serves `RateLimits` on the leader."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane = plane
        self._limits: dict[str, RateAllocator] = {}
        self._term = self._revision = -1
        self._sidecars = 0
        self._changed = asyncio.Event()

    async def LeaseShares(  # noqa: N802
        self, request: wire.LeaseSharesRequest, context: Context
    ) -> wire.LeaseSharesResponse:
        """Record a sidecar's demand, and return its shares."""
        plane = self._plane
        await require_sidecar(plane, request.sidecar_id)
        self._refresh(await plane.leader_state())
        member = f"{request.sidecar_id}/{request.boot_id}"
        usages = {one.limit: usage_of(one) for one in request.usages if one.limit in self._limits}
        known = [(self._limits[key], usage) for key, usage in usages.items()]
        for limit, usage in known:
            if limit.report(member, request.sequence, usage, plane.now_ms()):
                self._changed.set()
                self._changed = asyncio.Event()
        if self._sidecars > _PROMPT_SIDECARS_MAX:
            interval_s = ROUND_MS / 1000 * self._sidecars / _PROMPT_SIDECARS_MAX
            await asyncio.sleep(min(interval_s, _INTERVAL_MAX_S))
        else:
            await self._wait_for_change(member, request.sequence, known)
        plane.require_leading()
        grants = map(grant_message, self._grants(member, request.sequence, known))
        return wire.LeaseSharesResponse(clock_ms=plane.wall_ms(), grants=grants)

    async def _wait_for_change(
        self, member: str, sequence: int, known: Sequence[tuple[RateAllocator, Usage]]
    ) -> None:
        """Wait for at most one round until a sidecar's share changes or a pause starts."""
        held = {usage.limit: usage.slots for _, usage in known}
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ROUND_MS / 1000):
                while all(
                    one.slots == held[one.limit] and not one.pause_ms
                    for one in self._grants(member, sequence, known)
                ):
                    await self._changed.wait()

    def _grants(
        self, member: str, sequence: int, known: Sequence[tuple[RateAllocator, Usage]]
    ) -> list[Grant]:
        now_ms = self._plane.now_ms()
        return [grant for limit, _ in known if (grant := limit.grant(member, sequence, now_ms))]

    def _refresh(self, state: RouterState) -> None:
        """Update the limits and their members from the pipelines and assignments."""
        plane = self._plane
        if (self._term, self._revision) == (plane.node.term, state.table_revision):
            return
        old = self._limits if self._term == plane.node.term else {}
        self._term, self._revision, self._limits = plane.node.term, state.table_revision, {}
        rates, members = _declared(state)
        recover_until_ms = plane.now_ms() + plane.options.sidecar_lease_ms
        for key, rate in rates.items():
            limit = old.get(key) or RateAllocator(rate, members[key], recover_until_ms)
            limit.per_second, limit.members = rate, members[key]
            self._limits[key] = limit
        self._sidecars = len({member for some in members.values() for member in some})


def _declared(state: RouterState) -> tuple[dict[str, float], dict[str, set[str]]]:
    """Return each limit's lowest declared rate, and the sidecar processes that run under it."""
    rates: dict[str, float] = {}
    members: dict[str, set[str]] = defaultdict(set)
    for record in state.pipelines.values():
        if b'"rateLimit"' not in record.manifest:
            continue
        try:
            stages = parsed_pipeline(record.manifest).stages
        except model.DocumentRefused:
            continue
        for stage in stages:
            if stage.rate_limit is None:
                continue
            key = limit_key(record.pipeline_id, stage.id, stage.rate_limit_group)
            rate = stage.rate_limit.per_second
            rates[key] = min(rate, rates.get(key, rate))
            if record.phase in _RUNNING:
                rows = state.instances_of(record.pipeline_id, stage.id)
                members[key].update(f"{row.sidecar_id}/{row.boot_id}" for row in rows)
    return rates, members
