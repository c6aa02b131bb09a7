"""The blocking registry client, which runs `AsyncRegistry` in a background thread."""

from __future__ import annotations

import atexit
import contextlib
import functools
from collections.abc import Callable, Coroutine, Generator, Mapping, Sequence
from concurrent.futures import CancelledError
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar

from conveyor_operations.defaults import DEFAULT_TIMEOUT_S
from conveyor_operations.errors import RejectedError
from conveyor_operations.registry.async_registry import AsyncRegistry
from conveyor_operations.registry.discovery import ServiceChanges
from conveyor_operations.registry.member import AsyncMember
from conveyor_operations.registry.registration import AsyncRegistration
from conveyor_raft.support.loop_thread import LoopClosed, LoopThread

P = ParamSpec("P")
T = TypeVar("T")
W = TypeVar("W")
A = TypeVar("A", bound=AsyncRegistry | AsyncMember | AsyncRegistration)


class _Blocking(Generic[A]):
    def __init__(self, loop: LoopThread, inner: A) -> None:
        self._loop = loop
        self._inner = inner

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def close(self) -> None:
        """Release the lease. Does nothing if it is already released, or in a forked child."""
        if not self._loop.forked:
            with contextlib.suppress(LoopClosed):
                self._loop.run(self._inner.close())


def _wrapping(
    method: Callable[Concatenate[A, P], Coroutine[Any, Any, T]], wrap: Callable[[LoopThread, T], W]
) -> Callable[Concatenate[_Blocking[A], P], W]:
    """Turn a coroutine method into a blocking one whose result passes through `wrap`."""

    def call(self: _Blocking[A], /, *args: P.args, **kwargs: P.kwargs) -> W:
        try:
            return wrap(self._loop, self._loop.run(method(self._inner, *args, **kwargs)))
        except LoopClosed as error:
            raise RejectedError(f"{error}; create a new one") from None

    functools.update_wrapper(call, method)
    return call


def _blocking(
    method: Callable[Concatenate[A, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[_Blocking[A], P], T]:
    return _wrapping(method, lambda _, result: result)


class Registration(_Blocking[AsyncRegistration]):
    """The blocking form of `AsyncRegistration`, and a context manager that deregisters."""

    set_health = _blocking(AsyncRegistration.set_health)

    @property
    def service_id(self) -> str:
        """The instance's ID."""
        return self._inner.service_id


class Member(_Blocking[AsyncMember]):
    """The blocking form of `AsyncMember`, and a context manager that leaves the group."""

    poll = _blocking(AsyncMember.poll)
    commit = _blocking(AsyncMember.commit)

    @property
    def member_id(self) -> str:
        """The member's current ID."""
        return self._inner.member_id

    def owns(self, partition: str) -> bool:
        """Return whether this member is certain to own a partition now, without a request."""
        try:
            return self._loop.call(lambda: self._inner.owns(partition))
        except LoopClosed:
            return False


class Registry(_Blocking[AsyncRegistry]):
    """Registers and discovers services, and joins consumer groups, from blocking code.

    `Registry` has the arguments and methods of `AsyncRegistry`, where they are documented. A
    background thread renews the leases. Threads can share a client, but a forked process must
    create its own. A client that is still open when the program exits is closed then.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        namespace: str | None = None,
        timeout: float = DEFAULT_TIMEOUT_S,
    ) -> None:
        inner = AsyncRegistry(endpoints, namespace=namespace, timeout=timeout)
        super().__init__(LoopThread("the registry client"), inner)
        atexit.register(self.close)

    register = _wrapping(AsyncRegistry.register, Registration)
    services = _blocking(AsyncRegistry.services)
    discover = _blocking(AsyncRegistry.discover)
    join = _wrapping(AsyncRegistry.join, Member)
    group = _blocking(AsyncRegistry.group)
    reset_offsets = _blocking(AsyncRegistry.reset_offsets)

    def watch(
        self, name: str = "", *, labels: Mapping[str, str] | None = None, since: int | None = None
    ) -> Generator[ServiceChanges, None, None]:
        """Yield changes like `AsyncRegistry.watch`, until the client is closed."""
        stream = self._inner.watch(name, labels=labels, since=since)

        async def take() -> ServiceChanges | None:
            return await anext(stream, None)

        # The loop finalizes `stream` when this generator drops it.
        with contextlib.suppress(LoopClosed, CancelledError):
            while changes := self._loop.run(take()):
                yield changes

    def close(self) -> None:
        """Deregister all instances, leave all groups, end all watches and stop the thread."""
        atexit.unregister(self.close)
        try:
            super().close()
        finally:
            self._loop.close()
