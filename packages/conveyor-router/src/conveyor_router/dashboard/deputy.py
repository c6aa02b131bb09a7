"""`Deputy`: does what somebody asks for in a browser, in his name.

A browser speaks with this router alone, and what it asks for is done by the leader or by sidecars.
Where they want to know who calls, this router says with each call for whom it is. So they check the
rights of whoever clicked. They are not shown his pass: whoever has that could use it elsewhere.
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


class Deputy:
    """Calls for one request of a browser.

    Args:
        router: The address of this router's services.
        credentials: Of this router; None: nobody is asked who he is.
        who: Whose browser it is; None: somebody.
    """

    def __init__(self, router: str, credentials: Credentials | None, who: Principal | None) -> None:
        self._router = router
        self._credentials = credentials
        self._metadata = None if who is None else [(FOR_KEY, who.path)]

    @asynccontextmanager
    async def admin(self) -> AsyncIterator[RouterAdminClient]:
        """Give a client of the routers."""
        known = self._credentials
        security = None if known is None else CallSecurity.to_routers(known)
        channel = LeaderChannel([self._router], security=security, metadata=self._metadata)
        async with channel:
            yield RouterAdminClient(channel, timeout_s=TIMEOUT_S)

    def sidecar(self, endpoint: str) -> LeaderChannel:
        """Return a channel to a sidecar; on loopback they ask for the local token at most."""
        if self._credentials is None or is_loopback(endpoint):
            return plain_sidecar_channel(endpoint)
        security = CallSecurity.to_sidecars(self._credentials)
        return LeaderChannel([endpoint], security=security, metadata=self._metadata)
