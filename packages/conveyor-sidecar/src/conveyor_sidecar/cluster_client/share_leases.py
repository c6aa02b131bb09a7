"""Renews this sidecar's shares of rate limits. It makes no calls while no stage has a limit."""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import Callable, Sequence

from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.convert.rate_shares import grant_of, usage_message
from conveyor_grpc.errors import ControlError
from conveyor_grpc.wire import rate_limits_pb2 as wire
from conveyor_grpc.wire.rate_limits_pb2_grpc import RateLimitsStub
from conveyor_registry.model.rate_shares import Usage
from conveyor_sidecar.cluster_client.registration import SidecarIdentity
from conveyor_sidecar.core.events import SharesGranted

logger = logging.getLogger(__name__)

_TIMEOUT_S = 4.0
_INTERVAL_S, _IDLE_S = 0.02, 0.25
"""The delay before the next request: normally, and during a pause or after a failure."""


class ShareLeases:
    """Reports the engine's demand to the leader, and posts the grants."""

    def __init__(
        self,
        channel: LeaderChannel,
        identity: SidecarIdentity,
        usages: Callable[[int], Sequence[Usage]],
        post: Callable[[SharesGranted], None],
    ) -> None:
        self._channel = channel
        self._identity = identity
        self._usages = usages
        self._post = post
        self._sequences = itertools.count(1)
        self._wanted = asyncio.Event()
        self._is_failing = False

    def renew_now(self) -> None:
        """Replace the request in flight, because the limits or their pauses have changed."""
        self._wanted.set()

    async def run(self) -> None:
        """Renew the shares until cancelled."""
        async with asyncio.TaskGroup() as group:
            while True:
                renewing = group.create_task(self._renew())
                await self._wanted.wait()
                self._wanted.clear()
                renewing.cancel()

    async def _renew(self) -> None:
        while usages := self._usages(int(asyncio.get_running_loop().time() * 1000)):
            request = wire.LeaseSharesRequest(
                sidecar_id=self._identity.sidecar_id,
                boot_id=self._identity.boot_id,
                sequence=next(self._sequences),
                usages=map(usage_message, usages),
            )
            try:
                response = await self._channel.call(
                    lambda channel: RateLimitsStub(channel).LeaseShares,
                    request,
                    timeout_s=_TIMEOUT_S,
                    repeatable=True,
                )
            except ControlError as error:
                if not self._is_failing:
                    logger.warning("cannot renew rate limits; keeping the last shares: %s", error)
                self._is_failing = True
                await asyncio.sleep(_IDLE_S)
                continue
            self._is_failing = False
            if self._wanted.is_set():  # The engine may have dropped a share since the request.
                return
            grants = [grant_of(one) for one in response.grants]
            self._post(SharesGranted(grants, response.clock_ms))
            await asyncio.sleep(_IDLE_S if any(one.pause_ms for one in grants) else _INTERVAL_S)
