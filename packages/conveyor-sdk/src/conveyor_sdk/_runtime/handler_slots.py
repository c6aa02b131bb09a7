"""How many handlers of one service run at a time, and which call gets the next slot.

Several stages may call a service, each with one call ahead of those that are handled. They take
turns: a stage that had one lets the others go first. If the first to come were the first to be
handled, the stage that is called most would always be it, and the calls of the others would run out
of time.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Hashable

from conveyor_sdk.handlers.calls.call_time import CallTime


class NoSlotInTime(Exception):  # noqa: N818 - not an error: the call is given back
    """The turn of a call has not come in time; its handler was not called."""


class HandlerSlots:
    """Where the handlers of one service run, so many at a time.

    Args:
        number: How many.
    """

    def __init__(self, number: int) -> None:
        self._free = number
        self._waiting: list[tuple[Hashable, asyncio.Future[bool]]] = []
        self._turns = 0
        self._had: dict[Hashable, int] = {}
        """The latest turn of each caller, while somebody waits."""
        self._latest_s = 0.0
        """How long the latest slot to be left was taken."""

    async def take(self, caller: Hashable, call: CallTime) -> float:
        """Wait for a slot; return when it was taken, which `leave` wants to know.

        Raises:
            NoSlotInTime: There was none in time.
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
        """Give the slot to the next one."""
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
        """End the wait when the time of the call is over, which a first part may prolong."""
        left_s = call.turn_s()
        if turn.done() or left_s is None:
            return
        if left_s > 0:
            timer = turn.get_loop().call_later(left_s, self._expire, caller, turn, call)
            turn.add_done_callback(lambda _: timer.cancel())
            return
        self._waiting.remove((caller, turn))
        turn.set_result(False)
