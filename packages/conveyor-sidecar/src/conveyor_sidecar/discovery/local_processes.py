"""What runs beside this sidecar, kept current: scan, compare, tell.

The scanner says what is there; here it is remembered what was there, so that a change is told once,
together with the processes that went or came.

A closed port is not always the end of a process. Most gRPC servers that are told to stop close it
first and then finish their calls: grpcio's `stop(grace)`, Go's `GracefulStop`, Java's `shutdown`.
So a process whose port is closed stays for as long as it is in use, within a bound. Its services
are down meanwhile, since their connection says so: nothing new goes to them. Were they withdrawn at
once, the routers would give their stages to others, and everything in hand would be done again.

A process that works without letting its event loop go on answers no scan either. It stays for as
long as it answers calls.

Who has gone often comes back in a moment: after a restart it is looked for more often.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from conveyor_sidecar.discovery.port_scan import PortScanner
from conveyor_sidecar.discovery.reflection import FoundProcess

logger = logging.getLogger(__name__)

_RESTART_S = 30.0
"""So long a process that has gone is expected back."""
_EXPECTING_S = 1.0
"""Between rounds meanwhile, if they are not closer anyway."""
_LOOK_S = 0.1
"""Between looks at whether a process that ends is still in use."""

Processes = tuple[FoundProcess, ...]


class LocalProcesses:
    """The processes of ours beside this sidecar."""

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
        """Prepare; nothing is scanned yet.

        Args:
            scanner: Looks at the ports.
            interval_s: Pause between rounds.
            changed: Called after the first round and after each one that found something else,
                with the processes that went or came.
            after_round: Awaited after each round.
            in_use: Whether a process has calls, or what came of them has not ended.
            answers: How many calls a process has answered.
            ending_max_s: How long a process that the scan does not find stays if it is in use, and
                answers none of its calls.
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
        self.processes: Processes = ()

    async def watch(self) -> None:
        """Scan at once and then each interval, until cancelled."""
        try:
            await self._watch()
        finally:
            await self._scanner.close()

    async def _watch(self) -> None:
        first = True
        while True:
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
        """The processes whose port is closed and that are in use."""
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
                    logger.info("the process at %s ends what it has begun", one.endpoint)
            else:
                logger.warning(
                    "the process at %s is given up: for %.0f s its port has been closed or has not "
                    "answered, and it has not ended what it had begun, which is delivered again",
                    one.endpoint,
                    now - since,
                )
        return tuple(self._ending)

    async def _pause(self) -> None:
        """Wait for the next round, which comes early when an ending process has nothing left."""
        expecting = asyncio.get_running_loop().time() < self._expecting_until
        left_s = min(self.interval_s, _EXPECTING_S) if expecting else self.interval_s
        while left_s > 0 and all(self._in_use(one) for one in self._ending):
            pause_s = min(left_s, _LOOK_S) if self._ending else left_s
            await asyncio.sleep(pause_s)
            left_s -= pause_s
