"""Relays sidecar requests from a follower to the leader, in batches.

A sidecar then needs only one connection, to the router that serves its table, and the leader
handles a few large requests instead of one per sidecar. While there is no leader, requests wait
here briefly, so that an election does not send all sidecars searching.

Invariants:

- A sidecar gets the same response as from the leader, including errors.
- Only idempotent requests are relayed, because one whose response is lost is resent to the next
  leader.
- Cancelled requests are not relayed.
- The sidecar is redirected to the leader if the leader's release does not support relaying, or if
  the request is too large for a batch.

In a secured cluster the follower authenticates the sidecar, and only routers may relay
(`conveyor_grpc.identity.access`).
"""

from __future__ import annotations

import asyncio
import contextvars
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Generic, TypeVar

import grpc
from google.protobuf.message import Message

from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.errors import (
    BusyError,
    ControlError,
    DeadlineError,
    NotLeaderError,
    NotReadyError,
    UnknownOutcomeError,
    UnreachableError,
)
from conveyor_grpc.interceptors import DEADLINE_MAX_S, Context
from conveyor_router.control_plane import ControlPlane

Request = TypeVar("Request", bound=Message)
Response = TypeVar("Response", bound=Message)

TOGETHER_S = 0.1
"""The batching delay for each batch in flight.

A busy leader gets fewer and larger batches, and a lone request is sent immediately.
"""
REQUESTS_MAX, BYTES_MAX = 128, 1024 * 1024
"""The limits of one batch."""
WAITING_MAX = 10_000
LEADERLESS_MAX_S = 2.0
"""How long requests wait for a responsive leader before their sidecars are redirected."""
LOOK_S, LOOK_AGAIN_S = 0.05, 0.5
"""The intervals for checking the leader: while there is none, and while a batch is in flight."""

_ANOTHER_LEADER = (
    DeadlineError,
    NotLeaderError,
    NotReadyError,
    UnknownOutcomeError,
    UnreachableError,
)
"""The errors after which requests are resent to the current leader."""


@dataclass(slots=True, eq=False)
class _Waiting(Generic[Request, Response]):
    """A pending request from a sidecar."""

    request: Request
    bytes: int
    until_s: float
    answer: asyncio.Future[Response | None]
    context: contextvars.Context
    """The request's trace context."""
    lost_s: float | None = None
    """When a leader first failed to respond to it."""
    doubt: ControlError | None = None
    """An earlier failure whose outcome is unknown."""


class Relay(Generic[Request, Response]):
    """Relays one kind of request. Use it only from the router's event loop."""

    def __init__(
        self,
        plane: ControlPlane,
        send: Callable[
            [LeaderChannel, str, Sequence[Request], float],
            Awaitable[Sequence[Response | ControlError | None]],
        ],
    ) -> None:
        """Create a relay.

        Args:
            plane: This router's control plane.
            send: Sends requests to a router's address with a timeout in seconds, and returns their
                responses in order. None means that a request is still in progress and must be
                resent.
        """
        self._plane = plane
        self._send = send
        self._waiting: deque[_Waiting[Request, Response]] = deque()
        self._working: asyncio.Task[None] | None = None
        self._sending: set[asyncio.Task[None]] = set()
        self._channel: LeaderChannel | None = None
        self._refused_term: int | None = None
        """The term of a leader that does not support relaying."""

    async def ask(self, request: Request, context: Context) -> Response | None:
        """Return the leader's response, or None if this router has become the leader.

        Raises:
            ControlError: The leader's error, `NotLeaderError` if the sidecar must find the leader
                itself, or `BusyError` if the queue is full.
        """
        plane = self._plane
        size = request.ByteSize()
        if size > BYTES_MAX or self._refused_term == plane.node.term:
            raise plane.not_leader()
        if len(self._waiting) >= WAITING_MAX:
            raise BusyError(
                f"{WAITING_MAX} requests are already waiting for the leader", retry_after_s=1.0
            )
        loop = asyncio.get_running_loop()
        until_s = loop.time() + min(context.time_remaining() or DEADLINE_MAX_S, DEADLINE_MAX_S)
        one = _Waiting[Request, Response](
            request, size, until_s, loop.create_future(), contextvars.copy_context()
        )
        self._waiting.append(one)
        if self._working is None or self._working.done():
            self._working = asyncio.create_task(self._work(), name="relay")
        return await one.answer

    async def _work(self) -> None:
        """Send batches until the queue is empty."""
        while self._waiting:
            leader = await self._find_leader()
            batch = self._take()
            if not batch:
                continue
            if leader is None:
                if self._plane.leading:
                    _answer_all(batch, None)
                else:
                    self._refuse(batch)
                continue
            sending = asyncio.create_task(self._pass_on(batch, leader), context=batch[0].context)
            self._sending.add(sending)
            sending.add_done_callback(self._sending.discard)
            if len(self._waiting) < REQUESTS_MAX:
                await asyncio.sleep(TOGETHER_S * len(self._sending))

    async def _find_leader(self) -> str | None:
        """Return the leader's address, or None if it is this router or none appears in time."""
        loop = asyncio.get_running_loop()
        until_s = loop.time() + LEADERLESS_MAX_S
        while not self._plane.leading and loop.time() < until_s:
            if (address := self._leader_address()) is not None:
                return address
            await asyncio.sleep(LOOK_S)
        return None

    def _leader_address(self) -> str | None:
        node = self._plane.node
        leader = None if node.is_leader else node.leader_member
        return None if leader is None else leader.client_address or None

    def _take(self) -> list[_Waiting[Request, Response]]:
        """Dequeue as many uncancelled requests as fit in one batch."""
        taken: list[_Waiting[Request, Response]] = []
        size = 0
        while self._waiting and len(taken) < REQUESTS_MAX:
            one = self._waiting[0]
            if not one.answer.done():
                size += one.bytes
                if taken and size > BYTES_MAX:
                    break
                taken.append(one)
            self._waiting.popleft()
        return taken

    async def _pass_on(self, batch: Sequence[_Waiting[Request, Response]], leader: str) -> None:
        """Send a batch and deliver the responses."""
        try:
            answers = await self._ask_leader(batch, leader)
        except _ANOTHER_LEADER as error:
            if _is_unknown_method(error):
                self._refused_term = self._plane.node.term
                _answer_all(batch, self._plane.not_leader())
            else:
                for one in batch:
                    one.doubt = one.doubt if error.retry_safe else error
                await self._again(batch)
        except Exception as error:
            _answer_all(batch, error)
        else:
            moved, unfinished = [], []
            for one, answer in zip(batch, answers, strict=True):
                if answer is None:
                    unfinished.append(one)
                elif isinstance(answer, _ANOTHER_LEADER):
                    one.doubt = one.doubt if answer.retry_safe else answer
                    moved.append(one)
                else:
                    _answer_all([one], answer)
            self._put_first(unfinished)
            await self._again(moved)

    async def _ask_leader(
        self, batch: Sequence[_Waiting[Request, Response]], leader: str
    ) -> Sequence[Response | ControlError | None]:
        """Send a batch and wait for the response, unless the leader changes first."""
        if self._channel is None:
            self._channel = LeaderChannel([leader], security=self._plane.options.security)
        left_s = max([one.until_s for one in batch]) - asyncio.get_running_loop().time()
        requests = [one.request for one in batch]
        asking = asyncio.ensure_future(self._send(self._channel, leader, requests, left_s))
        try:
            while not asking.done():
                await asyncio.wait([asking], timeout=LOOK_AGAIN_S)
                if self._plane.leading or self._leader_address() not in (None, leader):
                    break
            if not asking.done():
                raise self._plane.not_leader()
            return asking.result()
        finally:
            asking.cancel()

    async def _again(self, batch: Sequence[_Waiting[Request, Response]]) -> None:
        """Put requests back at the front of the queue, unless they have waited too long."""
        now_s = asyncio.get_running_loop().time()
        for one in batch:
            one.lost_s = now_s if one.lost_s is None else one.lost_s
            if now_s - one.lost_s > LEADERLESS_MAX_S:
                self._refuse([one])
        if batch:
            await asyncio.sleep(LOOK_S)
            self._put_first(batch)

    def _refuse(self, batch: Sequence[_Waiting[Request, Response]]) -> None:
        """Redirect sidecars to find the leader, but preserve any unknown outcome."""
        refusal: ControlError = self._plane.not_leader()
        if self._plane.node.is_leader:
            refusal = NotReadyError(
                "this router has just become the leader and is catching up; retry"
            )
        for one in batch:
            _answer_all([one], one.doubt or refusal)

    def _put_first(self, batch: Sequence[_Waiting[Request, Response]]) -> None:
        self._waiting.extendleft(reversed(batch))
        if self._waiting and (self._working is None or self._working.done()):
            self._working = asyncio.create_task(self._work(), name="relay")


def _answer_all(
    waiting: Sequence[_Waiting[Request, Response]], answer: Response | Exception | None
) -> None:
    for one in waiting:
        if one.answer.done():
            continue
        if isinstance(answer, Exception):
            one.answer.set_exception(answer)
        else:
            one.answer.set_result(answer)


def _is_unknown_method(error: ControlError) -> bool:
    cause = error.__cause__
    return isinstance(cause, grpc.aio.AioRpcError) and (
        cause.code() is grpc.StatusCode.UNIMPLEMENTED
    )
