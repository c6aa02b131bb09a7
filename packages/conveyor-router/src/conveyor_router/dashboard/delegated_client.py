"""The client through which the dashboard acts on behalf of a user.

A browser talks only to this router, but the leader or the sidecars carry out its actions. In a
secured cluster the router names the user in each call, so that they check that user's permissions.
The user's pass is not forwarded, because any recipient could reuse it.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from conveyor_config import is_loopback
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.identity.call_security import CallSecurity
from conveyor_grpc.identity.callers import FOR_KEY
from conveyor_grpc.identity.credentials import Credentials
from conveyor_grpc.identity.principals import Principal
from conveyor_grpc.plain_sidecar import plain_sidecar_channel

TIMEOUT_S = 10.0


class DelegatedClient:
    """Makes the calls for one browser request.

    Args:
        router: The address of this router's gRPC services.
        credentials: This router's credentials, or None if authentication is off.
        who: The user, or None if the user is anonymous.
    """

    def __init__(self, router: str, credentials: Credentials | None, who: Principal | None) -> None:
        self._router = router
        self._credentials = credentials
        self._metadata = None if who is None else [(FOR_KEY, who.path)]

    @asynccontextmanager
    async def admin(self) -> AsyncIterator[RouterAdminClient]:
        """Yield a client for the routers."""
        known = self._credentials
        security = None if known is None else CallSecurity.to_routers(known)
        channel = LeaderChannel([self._router], security=security, metadata=self._metadata)
        async with channel:
            yield RouterAdminClient(channel, timeout_s=TIMEOUT_S)

    def sidecar(self, endpoint: str) -> LeaderChannel:
        """Return a channel to a sidecar. On loopback, sidecars require at most the local token."""
        if self._credentials is None or is_loopback(endpoint):
            return plain_sidecar_channel(endpoint)
        security = CallSecurity.to_sidecars(self._credentials)
        return LeaderChannel([endpoint], security=security, metadata=self._metadata)
