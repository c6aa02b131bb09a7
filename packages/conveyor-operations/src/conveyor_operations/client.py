"""The blocking client, which runs the methods of `AsyncClient` in an event loop of their own."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator, Sequence
from typing import Any, Concatenate, ParamSpec, TypeVar

from conveyor_operations.async_client import AsyncClient
from conveyor_operations.defaults import DEFAULT_TIMEOUT_S

P = ParamSpec("P")
T = TypeVar("T")


def _require_no_event_loop() -> None:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return
    raise RuntimeError(
        "Client cannot be used while an event loop is running in this thread; use AsyncClient"
    )


def _blocking(
    method: Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Client, P], T]:
    """Turn a coroutine method into a blocking one with the same signature and docstring."""

    def call(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> T:
        _require_no_event_loop()
        # On Ctrl-C, asyncio.run cancels the operation, which then resumes a pipeline it paused.
        return asyncio.run(method(self._client, *args, **kwargs))

    functools.update_wrapper(call, method)
    return call


def _iterating(
    method: Callable[Concatenate[AsyncClient, P], AsyncGenerator[T, None]],
) -> Callable[Concatenate[Client, P], Generator[T, None, None]]:
    """Turn an asynchronous generator method into a blocking generator method."""

    def call(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> Generator[T, None, None]:
        _require_no_event_loop()
        items = method(self._client, *args, **kwargs)

        async def take() -> list[T]:
            async for item in items:
                return [item]
            return []

        async def close() -> None:
            await items.aclose()

        # With a loop factory, the runner leaves the thread's current loop alone, so the caller can
        # run other operations between two items.
        with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
            try:
                while taken := runner.run(take()):
                    yield taken[0]
            finally:
                runner.run(close())

    functools.update_wrapper(call, method)
    return call


class Client:
    """Operates a Conveyor cluster from ordinary, blocking code.

    `Client` has the same arguments and methods as `AsyncClient`, where they are documented. Each
    method blocks until the operation finishes, and `tap` returns an ordinary generator. Use
    `AsyncClient` wherever an event loop is already running, as in a Jupyter notebook.

    ```python
    client = Client(progress=print)
    client.apply("shop.yaml")
    print(client.why("shop").sentence)
    saved = client.checkpoint("shop", to="s3://backups/prod", keep=24)
    ```
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        timeout: float = DEFAULT_TIMEOUT_S,
        progress: Callable[[str], None] | None = None,
    ) -> None:
        self._client = AsyncClient(endpoints, timeout=timeout, progress=progress)

    apply = _blocking(AsyncClient.apply)
    status = _blocking(AsyncClient.status)
    why = _blocking(AsyncClient.why)
    explain = _blocking(AsyncClient.explain)
    doctor = _blocking(AsyncClient.doctor)
    pause = _blocking(AsyncClient.pause)
    resume = _blocking(AsyncClient.resume)
    seek = _blocking(AsyncClient.seek)
    dead_letters = _blocking(AsyncClient.dead_letters)
    dead_letter = _blocking(AsyncClient.dead_letter)
    edit_dead_letter = _blocking(AsyncClient.edit_dead_letter)
    redrive = _blocking(AsyncClient.redrive)
    tap = _iterating(AsyncClient.tap)
    checkpoint = _blocking(AsyncClient.checkpoint)
    list_checkpoints = _blocking(AsyncClient.list_checkpoints)
    restore = _blocking(AsyncClient.restore)
    switch = _blocking(AsyncClient.switch)
