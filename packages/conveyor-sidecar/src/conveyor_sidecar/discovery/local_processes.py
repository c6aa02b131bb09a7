"""Keeps the list of local service processes up to date and reports changes.

The scanner reports the current processes. This module compares them with the previous scan and
reports each change once.

A closed port does not always mean that a process has exited. Most gRPC servers close it first and
then finish their calls: grpcio's `stop(grace)`, Go's `GracefulStop`, Java's `shutdown`. Such a
process stays listed while it is in use, up to a time limit. Its services are down in the meantime
and get no new work. Withdrawing them immediately would make the routers reassign their stages, and
the work in progress would be repeated.

A process that blocks its event loop does not respond to scans either. It stays listed as long as it
responds to calls.

A process that exits is often restarted right away, so scans run more often for a while afterwards.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

from conveyor_sidecar.discovery.port_scan import PortScanner
from conveyor_sidecar.discovery.reflection import FoundProcess

logger = logging.getLogger(__name__)

_RESTART_S = 30.0
"""How long scans stay frequent after a process has exited."""
_EXPECTING_S = 1.0
"""The maximum scan interval during that time."""
_LOOK_S = 0.1
"""The interval for polling whether a stopping process is still in use."""

Processes = tuple[FoundProcess, ...]


class LocalProcesses:
    """The local processes that offer Conveyor services."""

    def __init__(
        self,
        scanner: PortScanner,
        *,
        interval_s: float,
        changed: Callable[[Processes], None],
        after_round: Callable[[], Awaitable[None]],
        in_use: Callable[[FoundProcess], bool],
        answers: Callable[[FoundProcess], int],
        ending_max_s: float,
    ) -> None:
        """Set up discovery without scanning yet.

        Args:
            scanner: Scans the ports.
            interval_s: The interval between scans.
            changed: Called with the processes that appeared or disappeared, after the first scan
                and after each scan that found a change.
            after_round: Awaited after each scan.
            in_use: Returns whether a process has calls in flight or unacknowledged outputs.
            answers: Returns how many calls a process has responded to.
            ending_max_s: How long a process that is in use stays listed while it responds to
                neither scans nor calls.
        """
        self._scanner = scanner
        self.interval_s = interval_s
        self._changed = changed
        self._after_round = after_round
        self._in_use = in_use
        self._answers = answers
        self.ending_max_s = ending_max_s
        self._ending: dict[FoundProcess, tuple[float, int]] = {}
        self._expecting_until = 0.0
        self._due = asyncio.Event()
        self.processes: Processes = ()

    async def watch(self) -> None:
        """Scan immediately and then at each interval, until cancelled."""
        try:
            await self._watch()
        finally:
            await self._scanner.close()

    def scan_soon(self) -> None:
        """Scan now, and more often for a while, because a process is starting or has exited."""
        self._expecting_until = asyncio.get_running_loop().time() + _RESTART_S
        self._due.set()

    async def _watch(self) -> None:
        first = True
        while True:
            self._due.clear()
            found = await self._scanner.scan()
            found += self._still_ending(found)
            if first or set(found) != set(self.processes):
                others = tuple(set(found).symmetric_difference(self.processes))
                if not set(found).issuperset(self.processes):
                    self._expecting_until = asyncio.get_running_loop().time() + _RESTART_S
                self.processes, first = found, False
                self._changed(others)
            await self._after_round()
            await self._pause()

    def _still_ending(self, found: Processes) -> Processes:
        """Return the processes that the scan missed but that are still in use."""
        now = asyncio.get_running_loop().time()
        present = {one.endpoint for one in found}
        known, self._ending = self._ending, {}
        for one in self.processes:
            if one.endpoint in present or not self._in_use(one):
                continue
            answers = self._answers(one)
            since, before = known.get(one, (now, answers))
            if answers > before:
                since = now
            if now - since < self.ending_max_s:
                self._ending[one] = since, answers
                if one not in known:
                    logger.info("the process at %s is finishing its calls", one.endpoint)
            else:
                logger.warning(
                    "withdrawing the process at %s: its port has been closed or unresponsive for "
                    "%.0f s; its unfinished records will be redelivered",
                    one.endpoint,
                    now - since,
                )
        return tuple(self._ending)

    async def _pause(self) -> None:
        """Wait for the next scan, which starts early once a stopping process is idle."""
        expecting = asyncio.get_running_loop().time() < self._expecting_until
        left_s = min(self.interval_s, _EXPECTING_S) if expecting else self.interval_s
        while left_s > 0 and all(self._in_use(one) for one in self._ending):
            pause_s = min(left_s, _LOOK_S) if self._ending else left_s
            with suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await self._due.wait()
                return
            left_s -= pause_s
