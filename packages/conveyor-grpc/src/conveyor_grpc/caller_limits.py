"""Per-caller rate and concurrency limits, so that one caller cannot starve the others.

A caller that exceeds its limits (a script in a tight loop, a broken client, a stolen certificate)
is rejected without affecting other callers.

The interceptor wraps all others and identifies the caller before it reads the request. Because
gRPC's flow control holds back a message until it is read, a caller with many half-sent messages
occupies memory for only `RECEIVED_AT_ONCE` of them, and the rest queue behind those. A call fails
if its message does not arrive within `RECEIVING_MAX_S`.

Routers are exempt because they relay the requests of others. All clients that join with the same
token count as one caller until they have certificates, so they get higher limits and queue only
behind messages from their own host. Rejections are delayed, to slow down clients that retry without
backoff.
"""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

import grpc

from conveyor_grpc.errors import BusyError, ControlError, DeadlineError, InvalidRequestError
from conveyor_grpc.identity.credentials import Credentials
from conveyor_grpc.identity.pods import POD_TOKEN
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_grpc.interceptors import (
    CALLS_MAX,
    CallStatistics,
    Context,
    WrappingInterceptor,
    abort,
)
from conveyor_grpc.request_sizes import bounded_parser

REQUESTS_PER_SECOND = 200
"""The default limit per caller. A sidecar sends about two, regardless of its number of stages."""
BURST_S = 10
"""An idle caller may send this many seconds' worth of requests in a burst."""
AT_ONCE = 100
"""The limit on concurrent unary calls, and separately on concurrent streams."""
NEWCOMERS_AT_ONCE = CALLS_MAX // 2
"""The limit on concurrent unary calls for all clients that join with one token."""
RECEIVED_AT_ONCE = 4
RECEIVING_MAX_S = 60.0
PAUSE_S, PAUSING_MAX = 0.25, 100
"""The delay before a rejection, and how many calls of one caller may be delayed at once."""
RETRY_AFTER_S = 1.0
REMEMBERED_MAX = 20_000
"""The number of tracked callers at which idle ones are evicted."""
_POD = Principal(Role.NEWCOMER, POD_TOKEN)


@dataclass(slots=True)
class Share:
    """The current usage of one caller."""

    left: float
    """The requests left in the caller's token bucket."""
    at_s: float
    """When `left` was last updated."""
    in_flight: dict[bool, int] = field(default_factory=lambda: {False: 0, True: 0})
    """Calls in flight, keyed by whether the response is a stream."""
    pausing: int = 0
    """Calls whose rejection is being delayed."""
    receiving: asyncio.Semaphore = field(
        default_factory=lambda: asyncio.Semaphore(RECEIVED_AT_ONCE)
    )
    within: Share | None = None
    """A shared quota that these calls also count towards."""

    def begin(self, streaming: bool) -> None:
        """Count the start of a call."""
        self.in_flight[streaming] += 1
        if self.within is not None:
            self.within.begin(streaming)

    def end(self, streaming: bool) -> None:
        """Count the end of a call."""
        self.in_flight[streaming] -= 1
        if self.within is not None:
            self.within.end(streaming)


class CallerLimits:
    """The usage of all callers of one server. Use it only from the server's event loop.

    Args:
        requests_per_second: The sustained rate allowed per caller.
        now: Returns monotonic time in seconds.
    """

    def __init__(
        self,
        requests_per_second: int = REQUESTS_PER_SECOND,
        *,
        now: Callable[[], float] = time.monotonic,
    ) -> None:
        self.allow(requests_per_second)
        self._now = now
        self._shares: dict[Principal | str, Share] = {}
        self.pods = Share(self._burst, now())
        """The combined usage of all joining pods. Each host also has its own quota."""

    def allow(self, requests_per_second: int) -> None:
        """Change the rate limit per caller."""
        self._per_second = requests_per_second
        self._burst = float(requests_per_second * BURST_S)

    def share(self, who: Principal | str) -> Share:
        """Return the usage of a principal, or of an unauthenticated peer address."""
        share = self._shares.get(who)
        if share is None:
            if len(self._shares) >= REMEMBERED_MAX:
                self._shares = {
                    one: known
                    for one, known in self._shares.items()
                    if known.pausing or any(known.in_flight.values())
                }
            share = self._shares[who] = Share(self._burst, self._now())
        return share

    def take(self, who: Principal | str, share: Share, streaming: bool) -> None:
        """Admit a call and count it until `Share.end`.

        Raises:
            BusyError: The caller has reached a limit.
        """
        now_s = self._now()
        share.left = min(self._burst, share.left + (now_s - share.at_s) * self._per_second)
        share.at_s = now_s
        kind = "streams" if streaming else "calls"
        of_many = AT_ONCE if streaming else NEWCOMERS_AT_ONCE
        most = of_many if _joins(who) else AT_ONCE
        if share.in_flight[streaming] >= most:
            problem = f"{who} has {most} {kind} in flight on this router"
        elif share.within and share.within.in_flight[streaming] >= of_many:
            problem = f"joining pods, which count as one caller, have {of_many} {kind} in flight"
        elif share.left < 1:
            problem = (
                f"{who} exceeds {self._per_second} requests per second on this router (setting "
                "grpc.caller_requests_per_sec)"
            )
        else:
            share.left -= 1
            share.begin(streaming)
            return
        raise BusyError(
            f"{problem}, which is the limit per caller; retry after {RETRY_AFTER_S:g} s at a "
            "lower rate",
            retry_after_s=RETRY_AFTER_S,
        )


class LimitedCallers(WrappingInterceptor):
    """Applies the limits to every call of a secured server. Must be the outermost interceptor."""

    def __init__(self, limits: CallerLimits, credentials: Credentials) -> None:
        super().__init__()
        self._limits = limits
        self._credentials = credentials
        self.statistics = CallStatistics()
        """The server's statistics, in which rejections are counted."""

    def _caller(self, context: Context) -> Principal | str:
        """Return the caller's principal, or its peer address if it is not authenticated.

        A later interceptor rejects unauthenticated callers.
        """
        try:
            return self._credentials.caller(context.auth_context()).principal
        except ValueError:
            return context.peer()

    @asynccontextmanager
    async def _admitted(
        self, method: str, streaming: bool, context: Context
    ) -> AsyncIterator[Share | None]:
        """Admit or reject a call.

        Yields:
            The quota under which to receive the request, or None if the caller is a router.
        """
        who = self._caller(context)
        if isinstance(who, Principal) and who.role is Role.ROUTER:
            yield None
            return
        is_pod = who == _POD  # Any client can claim to be a pod, so only its host identifies it.
        if is_pod:
            who = _machine(context)
        share = self._limits.share(who)
        if is_pod:
            share.within = self._limits.pods
        try:
            self._limits.take(who, share, streaming)
        except BusyError as error:
            self.statistics.calls[method.rpartition("/")[2], error.code] += 1
            await _pause(share)
            await abort(context, error)
        try:
            yield self._limits.share(_machine(context)) if _joins(who) else share
        finally:
            share.end(streaming)

    @staticmethod
    async def _received(share: Share | None, context: Context) -> Any:
        """Read the request, and abort the call if it times out or cannot be parsed."""
        try:
            if share is None:
                request = await context.read()
            else:
                async with asyncio.timeout(RECEIVING_MAX_S), share.receiving:
                    request = await context.read()
        except TimeoutError:
            problem = f"the request did not arrive within {RECEIVING_MAX_S:g} s"
            await abort(context, DeadlineError(problem, retry_safe=True))
        except ControlError as error:
            await abort(context, error)
        if request is grpc.aio.EOF:
            await abort(context, InvalidRequestError("the call ended without a request"))
        return request

    def wrap(
        self, method: str, handler: grpc.RpcMethodHandler[Any, Any]
    ) -> grpc.RpcMethodHandler[Any, Any]:
        """Wrap a handler so that it runs before gRPC reads the request.

        gRPC reads a unary request before it calls the handler, so the wrapper declares the request
        as a stream.
        """
        streams = handler.response_streaming
        kind = f"{'stream' if handler.request_streaming else 'unary'}_" + (
            "stream" if streams else "unary"
        )
        inner: Any = getattr(handler, kind)
        whole = not handler.request_streaming

        async def answer(messages: Any, context: Context) -> Any:
            async with self._admitted(method, streams, context) as share:
                request = await self._received(share, context) if whole else messages
                return await inner(request, context)

        async def stream(messages: Any, context: Context) -> AsyncIterator[Any]:
            async with self._admitted(method, streams, context) as share:
                request = await self._received(share, context) if whole else messages
                async for message in inner(request, context):
                    yield message

        writes = inspect.iscoroutinefunction(inner)
        make: Any = getattr(grpc, f"stream_{'stream' if streams else 'unary'}_rpc_method_handler")
        return make(  # type: ignore[no-any-return]
            stream if streams and not writes else answer,
            bounded_parser(handler.request_deserializer) if whole else handler.request_deserializer,
            handler.response_serializer,
        )


def _joins(who: Principal | str) -> bool:
    return isinstance(who, Principal) and who.role is Role.NEWCOMER


def _machine(context: Context) -> str:
    """Return the caller's address without the port."""
    return context.peer().rpartition(":")[0]


async def _pause(share: Share) -> None:
    if share.pausing >= PAUSING_MAX:
        return
    share.pausing += 1
    try:
        await asyncio.sleep(PAUSE_S)
    finally:
        share.pausing -= 1
