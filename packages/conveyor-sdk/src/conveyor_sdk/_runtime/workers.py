"""Where handlers run: threads for plain functions, the loop for async ones, never more at once than
was declared.

A call that the sidecar gives up (its deadline passed) ends for the sidecar, but a thread cannot be
stopped: its place stays taken until the handler returns, so that a handler declared for one call at
a time is never entered twice. Calls behind it wait for their turn, but not beyond their time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Hashable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from conveyor_sdk._runtime.handler_slots import HandlerSlots
from conveyor_sdk.handlers.calls.call_time import NO_LIMIT, CallTime
from conveyor_sdk.handlers.calls.called_service import CalledService
from conveyor_sdk.handlers.definition import Service
from conveyor_sdk.handlers.sources import Source
from conveyor_sdk.process.cancellation import attend

THREADS_MAX = 64


class Workers:
    """The threads and places of one server."""

    def __init__(self, services: Iterable[Service]) -> None:
        listed = list(services)
        called = [s for s in listed if isinstance(s, CalledService)]
        threads = sum(s.limits.concurrency for s in called if not s.on_loop)
        threads += sum(1 for s in listed if isinstance(s, Source) and s.on_ended)
        self._pool = ThreadPoolExecutor(
            max_workers=max(1, min(threads, THREADS_MAX)), thread_name_prefix="handler"
        )
        self._slots = {s.name: HandlerSlots(s.limits.concurrency) for s in called}
        self._busy = 0

    @property
    def busy(self) -> int:
        """Handlers that are running in threads."""
        return self._busy

    async def answer(
        self,
        service: CalledService,
        answer: Callable[[], Coroutine[Any, Any, bytes]],
        call: CallTime = NO_LIMIT,
        caller: Hashable = None,
    ) -> bytes:
        """Return what `answer` returns, run where the handler of `service` belongs.

        Args:
            service: That is called.
            answer: Calls its handler.
            call: Says how long the call may wait for its turn.
            caller: Takes turns with others.

        Raises:
            NoSlotInTime: The time of the call does not suffice; nothing was run.
        """
        places = self._slots[service.name]
        since = await places.take(caller, call)
        if service.on_loop:
            try:
                return await attend(answer())
            finally:
                places.leave(since)
        # The coroutine is made in the thread: a call that is dropped before it begins leaves none.
        running = asyncio.get_running_loop().run_in_executor(
            self._pool, lambda: service.run_in_thread(answer())
        )
        self._busy += 1

        def left(_: asyncio.Future[bytes]) -> None:
            self._busy -= 1
            places.leave(since)

        running.add_done_callback(left)
        return await asyncio.shield(running)

    async def run(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Return what `function` returns, run in a thread."""
        return await asyncio.get_running_loop().run_in_executor(self._pool, function, *arguments)

    def close(self) -> None:
        """Take no more work; what runs in threads is left to itself."""
        self._pool.shutdown(wait=False, cancel_futures=True)
