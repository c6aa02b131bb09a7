"""An event loop in a background thread, for synchronous wrappers of asynchronous APIs."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import CancelledError, Future
from contextlib import suppress
from typing import Any, TypeVar

T = TypeVar("T")


class LoopClosed(RuntimeError):  # noqa: N818 - named like the errors of this package
    """The loop was closed before the call, which therefore did not start."""


class _Loop(asyncio.SelectorEventLoop):
    """An event loop that can be closed while the interpreter exits."""

    async def shutdown_default_executor(self, *args: Any, **kwargs: Any) -> None:
        # This needs a new thread, which Python 3.12 refuses at exit. `close` also stops the pool.
        with suppress(RuntimeError):
            await super().shutdown_default_executor(*args, **kwargs)


class LoopThread:
    """Runs coroutines for any number of threads until it is closed.

    The thread is a daemon, so it does not keep the program alive. It does not survive a fork.

    Args:
        name: What the loop serves, for the thread's name and for error messages.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self._pid = os.getpid()
        self._lock = threading.Lock()
        self._closed = False
        started: Future[tuple[asyncio.AbstractEventLoop, asyncio.Event]] = Future()

        async def serve() -> None:
            closing = asyncio.Event()
            started.set_result((asyncio.get_running_loop(), closing))
            await closing.wait()

        def main() -> None:
            try:
                # The application's event loop policy, such as uvloop's, does not apply here.
                with asyncio.Runner(loop_factory=_Loop) as runner:
                    runner.run(serve())
            except OSError as error:  # A new loop needs file descriptors.
                started.set_exception(error)

        self._thread = threading.Thread(target=main, name=name, daemon=True)
        self._thread.start()
        self._loop, self._closing = started.result()

    @property
    def forked(self) -> bool:
        """Whether this process is a forked child, in which the loop does not run."""
        return os.getpid() != self._pid

    def submit(self, coroutine: Coroutine[Any, Any, T]) -> Future[T]:
        """Start a coroutine. Cancelling the future or closing the loop cancels it.

        Raises:
            LoopClosed: The loop is closed.
            RuntimeError: This process is a forked child.
        """
        if self.forked:
            coroutine.close()
            raise RuntimeError(
                f"{self._name} was started in process {self._pid} and does not work in a forked "
                "child; create it after the fork"
            )
        with self._lock:
            if self._closed:
                coroutine.close()
                raise LoopClosed(f"{self._name} is closed")
            return asyncio.run_coroutine_threadsafe(coroutine, self._loop)

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine and return its result. `KeyboardInterrupt` cancels it.

        Raises:
            concurrent.futures.CancelledError: The loop was closed during the call.
            RuntimeError: The caller runs on the loop and would deadlock. See also `submit`.
        """
        if threading.current_thread() is self._thread:
            coroutine.close()
            raise RuntimeError(
                f"a callback of {self._name} cannot make a blocking call to it; make the call "
                "after the callback has returned"
            )
        future = self.submit(coroutine)
        try:
            return future.result()
        except CancelledError:
            raise CancelledError(f"{self._name} was closed during the call") from None
        finally:
            future.cancel()

    def call(self, function: Callable[[], T]) -> T:
        """Call a synchronous function on the loop, with the exceptions of `run`."""

        async def on_loop() -> T:
            return function()

        return self.run(on_loop())

    def close(self) -> None:
        """Cancel all tasks and wait for the thread. Does nothing in a forked child."""
        if self.forked:
            return
        with self._lock:
            if not self._closed:
                self._closed = True
                self._loop.call_soon_threadsafe(self._closing.set)
        if threading.current_thread() is not self._thread:
            self._thread.join()
