"""Interprets SIGTERM and SIGINT as a request for a graceful or an immediate stop.

A second Ctrl-C means "stop now". Process managers, however, repeat signals without meaning that:
they send SIGTERM to both a process group and its leader, or after the terminal's SIGINT. A SIGTERM
within a second of the first signal is therefore part of the same request. So is a first Ctrl-C,
because a busy process may receive two pending signals in reverse order.
"""

from __future__ import annotations

import asyncio
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager

from conveyor_sdk.process.forks import STOP_SIGNALS

SAME_WISH_S = 1.0
"""Within this time after the first signal, only a second SIGINT counts as a new request."""


class StopWish:
    """The kind of stop that signals have requested so far.

    Attributes:
        asked: Set by the first signal: drain, then exit.
        insisted: Set by a deliberate second signal: exit immediately.
    """

    def __init__(self) -> None:
        self.asked = asyncio.Event()
        self.insisted = asyncio.Event()
        self._asked_at = 0.0
        self._interrupted = False

    def hear(self, number: int) -> None:
        """Handle a signal while the process is serving."""
        if not self.asked.is_set():
            self._asked_at = time.monotonic()
            self._interrupted = number == signal.SIGINT
            self.asked.set()
        elif self._insists(number):
            self.insisted.set()

    def ask(self) -> None:
        """Request a graceful stop without a signal. Repeating the request has no effect."""
        if not self.asked.is_set():
            self.hear(signal.SIGTERM)

    def hear_late(self, number: int, frame: object) -> None:
        """Handle a signal while the process is exiting. Only a deliberate repeat kills it."""
        if self._insists(number):
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)

    def _insists(self, number: int) -> bool:
        twice = self._interrupted and number == signal.SIGINT
        self._interrupted = self._interrupted or number == signal.SIGINT
        return twice or time.monotonic() - self._asked_at > SAME_WISH_S


@contextmanager
def stop_signals(*, until_exit: bool) -> Iterator[StopWish]:
    """Handle SIGTERM and SIGINT for the duration of the block.

    Args:
        until_exit: Whether the process exits after the block, so that a repeated signal must not
            change its exit status.
    """
    loop = asyncio.get_running_loop()
    wish = StopWish()
    for number in STOP_SIGNALS:
        loop.add_signal_handler(number, wish.hear, number)
    try:
        yield wish
    finally:
        for number in STOP_SIGNALS:
            loop.remove_signal_handler(number)
            if until_exit and wish.asked.is_set():
                signal.signal(number, wish.hear_late)
