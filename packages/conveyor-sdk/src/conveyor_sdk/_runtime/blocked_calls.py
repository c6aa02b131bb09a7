"""Responds for a handler that its database keeps waiting beyond the call's deadline.

A call that times out uses an attempt of its records. That is wrong if the handler is waiting for a
lock, a pooler's queue or a server that has stopped responding. So shortly before the deadline the
service responds `Busy` with the cause. The handler keeps running; if it commits, the redelivered
records are deduplicated.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable

from conveyor_sdk.destinations.database import Database
from conveyor_sdk.errors import Busy
from conveyor_sdk.handlers.calls.call_time import CallTime

CHECKS = (0.8, 0.9)
"""When to check, as fractions of the time until the deadline."""
BLOCKED_SHARE = 0.1
"""A database is blocked if one operation has taken this fraction of the stage's timeout."""


def blockage(database: Database, time: CallTime) -> Busy | None:
    """Return the outcome of a call's records if the database is blocked now."""
    reason = database.blocked(BLOCKED_SHARE * time.timeout_s) if time.timeout_s else None
    return None if reason is None else Busy(reason, after=1)


async def unless_blocked(response: Awaitable[bytes], database: Database, time: CallTime) -> bytes:
    """Return a response, or cancel the wait for it.

    Raises:
        Busy: The deadline is near, and the database is blocked.
    """
    if not time.timeout_s:
        return await response
    loop = asyncio.get_running_loop()
    found: Busy | None = None
    timer: asyncio.TimerHandle

    def check(share: float, *later: float) -> None:
        nonlocal found, timer
        if (left_s := time.seconds_until(share)) > 0:
            timer = loop.call_later(left_s, check, share, *later)
        elif found := blockage(database, time):
            limit.reschedule(loop.time())
        elif later:
            check(*later)

    timer = loop.call_later(time.seconds_until(CHECKS[0]), check, *CHECKS)
    try:
        async with asyncio.timeout(None) as limit:
            return await response
    except TimeoutError:
        if found is None:
            raise
        raise found from None
    finally:
        timer.cancel()
