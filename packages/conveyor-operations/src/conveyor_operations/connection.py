"""Find the routers and connect to them with the user's identity."""

import os
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

from conveyor_grpc.channel import LeaderChannel
from conveyor_operations.defaults import DEFAULT_ENDPOINT, ENDPOINT_VARIABLE
from conveyor_operations.identity import login, stay_logged_in, to_routers


def default_endpoints() -> str:
    """Return the comma-separated router addresses to use if the caller names none.

    `CONVEYOR_ENDPOINT` takes precedence over the routers that `conveyor login` recorded.
    """
    if given := os.environ.get(ENDPOINT_VARIABLE):
        return given
    known = login()
    return ",".join(known.routers) if known is not None else DEFAULT_ENDPOINT


@asynccontextmanager
async def router_channel(endpoints: Sequence[str]) -> AsyncIterator[LeaderChannel]:
    """Open a channel to the leader. After successful use, renew the certificate if it is due."""
    security = to_routers(endpoints)
    async with LeaderChannel(endpoints, security=security) as channel:
        yield channel
        if security is not None:
            await stay_logged_in(channel)
