"""Runs handlers within their concurrency: plain ones in threads, async ones on the loop.

When the sidecar cancels a call at its deadline, the thread cannot be stopped. Its slot stays taken
until the handler returns, so a handler declared with a concurrency of 1 is never entered twice.
Later calls wait for a slot until their own deadline.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Hashable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from conveyor_sdk._runtime.handler_slots import HandlerSlots
from conveyor_sdk._runtime.service_logs import log_origin
from conveyor_sdk.handlers.calls.call_time import NO_LIMIT, CallTime
from conveyor_sdk.handlers.calls.called_service import CalledService
from conveyor_sdk.handlers.definition import Service
from conveyor_sdk.handlers.sources import Source
from conveyor_sdk.process.cancellation import attend

THREADS_MAX = 64


class Workers:
    """The thread pool and handler slots of one server."""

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
        """The number of handlers that are running in threads."""
        return self._busy

    async def answer(
        self,
        service: CalledService,
        answer: Callable[[], Coroutine[Any, Any, bytes]],
        call: CallTime = NO_LIMIT,
        caller: Hashable = None,
    ) -> bytes:
        """Run `answer` in a slot of `service`, on the loop or in a thread, and return its result.

        Args:
            service: The called service.
            answer: Calls its handler.
            call: The deadline, which limits the wait for a slot.
            caller: Identifies the calling stage, for fair scheduling.

        Raises:
            NoSlotInTime: No slot became free in time. Nothing was run.
        """
        places = self._slots[service.name]
        since = await places.take(caller, call)
        if service.on_loop:
            try:
                return await attend(answer())
            finally:
                places.leave(since)
        origin = log_origin.get()

        async def attributed() -> bytes:
            # Copying the whole context would also replace the thread's own, such as `decimal`'s.
            previous = log_origin.set(origin)
            try:
                return await answer()
            finally:
                log_origin.reset(previous)

        # Create the coroutine in the thread, so that a call dropped before it starts leaks none.
        running = asyncio.get_running_loop().run_in_executor(
            self._pool, lambda: service.run_in_thread(attributed())
        )
        self._busy += 1

        def left(_: asyncio.Future[bytes]) -> None:
            self._busy -= 1
            places.leave(since)

        running.add_done_callback(left)
        return await asyncio.shield(running)

    async def run(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Run `function` in a worker thread and return its result."""
        return await asyncio.get_running_loop().run_in_executor(self._pool, function, *arguments)

    def close(self) -> None:
        """Stop accepting work, without waiting for running threads."""
        self._pool.shutdown(wait=False, cancel_futures=True)
