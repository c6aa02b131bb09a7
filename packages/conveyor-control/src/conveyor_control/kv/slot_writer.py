"""Write a node's slots in the background.

When nodes use direct RPCs, slots are only a fallback, and a slow key-value store must not delay a
checkpoint. Only the newest value of each slot is written, and it is retried until it succeeds.
"""

from __future__ import annotations

import asyncio
import logging

from conveyor_control.errors import StoreError
from conveyor_control.kv.base import ClusterKv
from conveyor_sdk.process.backoff import Backoff

_PAUSE_SECONDS = 0.1
_PAUSE_SECONDS_MAX = 5.0

_logger = logging.getLogger(__name__)


class SlotWriter:
    """Writes slots in a background task, between `start` and `close`."""

    def __init__(self, kv: ClusterKv) -> None:
        self._kv = kv
        self._texts: dict[str, str] = {}  # Pending values, by key.
        self._more = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start the background task."""
        self._task = asyncio.get_running_loop().create_task(self._run())

    async def close(self) -> None:
        """Stop the task and discard pending values."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])

    def write(self, key: str, text: str) -> None:
        """Schedule a write, replacing any pending value for the key."""
        self._texts[key] = text
        self._more.set()

    async def _run(self) -> None:
        backoff = Backoff(_PAUSE_SECONDS, _PAUSE_SECONDS_MAX)
        while True:
            await self._more.wait()
            self._more.clear()
            for key, text in list(self._texts.items()):
                try:
                    await self._kv.write(key, text)
                except StoreError as error:
                    _logger.warning("cannot write the slot %s, will retry: %s", key, error)
                    self._more.set()
                    await asyncio.sleep(backoff.delay())
                    continue
                except ValueError:  # The value is invalid, so retrying cannot help.
                    _logger.exception("dropping an invalid value for the slot %s", key)
                backoff.reset()
                if self._texts.get(key) == text:
                    del self._texts[key]
                else:
                    self._more.set()
