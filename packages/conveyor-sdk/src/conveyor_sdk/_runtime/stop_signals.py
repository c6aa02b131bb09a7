"""SIGTERM and SIGINT as the wish to stop, and when a second one means "at once".

A person who presses Ctrl-C twice insists. Process managers repeat themselves without meaning more
by it: they send SIGTERM to a process group and to its leader, or after the SIGINT that the terminal
has sent to everybody. So a SIGTERM that follows within a second is the same wish. So is a first
Ctrl-C: of two signals that a busy process finds waiting, it hears the later one first.
"""

from __future__ import annotations

import asyncio
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager

from conveyor_sdk.process.forks import STOP_SIGNALS

SAME_WISH_S = 1.0
"""A signal of the other kind, or a SIGTERM, says nothing new so soon after the first one."""


class StopWish:
    """What the signals have asked for so far.

    Attributes:
        asked: Set by the first signal: finish what was begun, then end.
        insisted: Set by one that means it: end at once.
    """

    def __init__(self) -> None:
        self.asked = asyncio.Event()
        self.insisted = asyncio.Event()
        self._asked_at = 0.0
        self._interrupted = False

    def hear(self, number: int) -> None:
        """Take a signal while the process serves."""
        if not self.asked.is_set():
            self._asked_at = time.monotonic()
            self._interrupted = number == signal.SIGINT
            self.asked.set()
        elif self._insists(number):
            self.insisted.set()

    def hear_late(self, number: int, frame: object) -> None:
        """Take a signal when the process has served and is ending: only who insists ends it."""
        if self._insists(number):
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)

    def _insists(self, number: int) -> bool:
        twice = self._interrupted and number == signal.SIGINT
        self._interrupted = self._interrupted or number == signal.SIGINT
        return twice or time.monotonic() - self._asked_at > SAME_WISH_S


@contextmanager
def stop_signals(*, until_exit: bool) -> Iterator[StopWish]:
    """Take SIGTERM and SIGINT of this process.

    Args:
        until_exit: The process ends after this: a repeated signal must not change its exit status.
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
