"""The event loop of routers and sidecars, whose DNS lookups do not delay shutdown.

asyncio resolves names in its thread pool, and a process waits for that pool when it exits. With an
unresponsive name server, that would delay the exit after SIGTERM by half a minute or more.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import threading
from collections.abc import Coroutine
from typing import Any

from conveyor_grpc.gc_tuning import collect_periodically, tune_garbage_collector


class _Loop(asyncio.SelectorEventLoop):
    async def getaddrinfo(self, host: Any, port: Any, **options: int) -> Any:
        """Resolve a name on a daemon thread, which is abandoned if the caller is cancelled."""
        found = self.create_future()

        def tell(result: Any, error: Exception | None) -> None:
            if found.done():
                return
            if error is None:
                found.set_result(result)
            else:
                found.set_exception(error)

        def look_up() -> None:
            result, failure = None, None
            try:
                result = socket.getaddrinfo(host, port, **options)
            except Exception as error:
                failure = error
            with contextlib.suppress(RuntimeError):  # The loop is closed.
                self.call_soon_threadsafe(tell, result, failure)

        threading.Thread(target=look_up, name=f"resolve {host}", daemon=True).start()
        return await found


def run_process(main: Coroutine[Any, Any, None]) -> None:
    """Run `main` like `asyncio.run`, with this event loop and tuned garbage collection."""
    tune_garbage_collector()

    async def run() -> None:
        collecting = asyncio.create_task(collect_periodically())
        try:
            await main
        finally:
            collecting.cancel()

    with asyncio.Runner(loop_factory=_Loop) as runner:
        runner.run(run())
