"""A cache of DNS lookups for the addresses of gossip peers.

In many clusters a restarted node keeps its name but gets a new address. Names are therefore
resolved again periodically while they are in use, without blocking the event loop. The last result
is used in the meantime, including during a resolver outage.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import NamedTuple

from conveyor_control.clock import Clock
from conveyor_control.gossip.network import Address, Port

NAMES_MAX = 8_192
_LOOK_UPS_MAX = 8
_LOOK_UP_SECONDS = 10.0


class _Found(NamedTuple):
    addresses: Sequence[Address]
    again_at: float


class AddressBook:
    """Resolves names for one socket, each at most once every `seconds`."""

    def __init__(
        self, port: Port, clock: Clock, refuse: Callable[[str, str], None], *, seconds: float
    ) -> None:
        self._port = port
        self._clock = clock
        self._refuse = refuse
        self._seconds = seconds
        self._found: dict[str, _Found] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}

    def find(self, name: str) -> Sequence[Address]:
        """Return the cached addresses of a name, if any, and start a refresh if one is due."""
        now = self._clock.elapsed()
        found = self._found.get(name)
        if found is None:
            if len(self._found) >= NAMES_MAX:
                self._found.clear()
            found = self._found[name] = self._read(name, now)
        if now >= found.again_at and name not in self._tasks and len(self._tasks) < _LOOK_UPS_MAX:
            task = asyncio.get_running_loop().create_task(self._look_up(name))
            self._tasks[name] = task
            task.add_done_callback(lambda _: self._tasks.pop(name, None))
        return found.addresses

    async def close(self) -> None:
        """Cancel the pending lookups."""
        tasks = list(self._tasks.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _read(self, name: str, now: float) -> _Found:
        """Return a permanent entry for an IP address, or an expired one for a host name."""
        try:
            literal = self._port.literal(name)
        except ValueError as error:
            self._refuse("unusable address", str(error))
            return _Found((), float("inf"))
        return _Found((), now) if literal is None else _Found((literal,), float("inf"))

    async def _look_up(self, name: str) -> None:
        addresses = self._found[name].addresses
        try:
            async with asyncio.timeout(_LOOK_UP_SECONDS):
                addresses = await self._port.look_up(name)
        except (OSError, UnicodeError) as error:  # `TimeoutError` is an `OSError` too.
            self._refuse("unknown name", f"cannot resolve {name} ({error or 'no response'})")
        self._found[name] = _Found(addresses, self._clock.elapsed() + self._seconds)
