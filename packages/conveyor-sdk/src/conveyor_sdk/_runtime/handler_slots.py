"""Limits the concurrency of a service's handlers, and shares it fairly among stages.

Several stages may call one service, each with one call queued. Free slots go to the stage that was
served least recently. With first come, first served, the busiest stage would always win and the
calls of the others would time out.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Hashable

from conveyor_sdk.handlers.calls.call_time import CallTime


class NoSlotInTime(Exception):  # noqa: N818 - control flow, not an error
    """No slot became free in time. The handler was not called."""


class HandlerSlots:
    """The slots in which one service's handlers run.

    Args:
        number: The number of slots.
    """

    def __init__(self, number: int) -> None:
        self._free = number
        self._waiting: list[tuple[Hashable, asyncio.Future[bool]]] = []
        self._turns = 0
        self._had: dict[Hashable, int] = {}
        """When each caller was last served, as a sequence number. Cleared when no call waits."""
        self._latest_s = 0.0
        """How long the most recently released slot was held."""

    async def take(self, caller: Hashable, call: CallTime) -> float:
        """Wait for a slot. Return the time at which it was taken, to be passed to `leave`.

        Raises:
            NoSlotInTime: No slot became free in time.
        """
        if self._free:
            self._free -= 1
            self._note(caller)
            return time.monotonic()
        turn: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._waiting.append((caller, turn))
        self._expire(caller, turn, call)
        try:
            came = await turn
        except asyncio.CancelledError:
            if turn.cancelled():
                self._waiting.remove((caller, turn))
            elif turn.result():
                self._hand_on()
            raise
        if not came:
            raise NoSlotInTime
        if not call.has(self._latest_s):
            self._hand_on()
            raise NoSlotInTime
        return time.monotonic()

    def leave(self, since: float) -> None:
        """Release a slot to the next caller."""
        self._latest_s = time.monotonic() - since
        self._hand_on()

    def _hand_on(self) -> None:
        waiting = [one for one in self._waiting if not one[1].done()]
        if not waiting:
            self._free += 1
            self._had.clear()
            return
        following = min(waiting, key=lambda one: self._had.get(one[0], 0))
        self._waiting.remove(following)
        caller, turn = following
        self._note(caller)
        turn.set_result(True)

    def _note(self, caller: Hashable) -> None:
        self._turns += 1
        self._had[caller] = self._turns

    def _expire(self, caller: Hashable, turn: asyncio.Future[bool], call: CallTime) -> None:
        """End the wait at the call's deadline, which starting another part may have extended."""
        left_s = call.turn_s()
        if turn.done() or left_s is None:
            return
        if left_s > 0:
            timer = turn.get_loop().call_later(left_s, self._expire, caller, turn, call)
            turn.add_done_callback(lambda _: timer.cancel())
            return
        self._waiting.remove((caller, turn))
        turn.set_result(False)
