"""Serves a process's gRPC handlers over the stream transport.

A sidecar learns the stream's address from `Describe`, and calls the same methods on it as over
gRPC. `call_sessions.py` handles broken connections.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

import grpc

from conveyor_sdk._runtime.servicers import SHUTTING_DOWN
from conveyor_sdk._runtime.streams.call_sessions import CallSession
from conveyor_sdk._runtime.streams.stream_calls import CallEnded
from conveyor_sdk.carrier.errors import StreamRefused
from conveyor_sdk.carrier.exchange import SERVICES_PURPOSE, SERVICES_SILENCE_S
from conveyor_sdk.carrier.handshake import Offer, StreamListener, new_ticket
from conveyor_sdk.carrier.stream import MessageStream, Receive, StreamLimits
from conveyor_sdk.process.local_token import refusal
from conveyor_sdk.wire.carrier_pb2 import Introduction

_log = logging.getLogger("conveyor_sdk.stream_server")


@dataclass
class _Details:
    """The call details that a generic gRPC handler expects."""

    method: str
    invocation_metadata: tuple[tuple[str, str | bytes], ...] = ()


class StreamServer:
    """Serves the handlers of a gRPC server on streams.

    Args:
        handlers: The handlers, by full name of the gRPC service.
        token: The token that a connection must present. If empty, its ticket is sufficient.
    """

    def __init__(self, handlers: Mapping[str, grpc.GenericRpcHandler], token: str = "") -> None:
        self._token = token
        self._handlers = handlers
        self._known: dict[str, Any] = {}
        self._listener = StreamListener(
            SERVICES_PURPOSE,
            self._meet,
            limits=StreamLimits(silence_s=SERVICES_SILENCE_S),
            session=new_ticket(),
        )
        self._sessions: dict[str, CallSession] = {}
        self._offer: Offer | None = None
        self.tasks: set[asyncio.Task[None]] = set()
        self.stopping = False

    async def start(self, host: str) -> None:
        """Listen beside the gRPC server on `host`. If that fails, only gRPC is served.

        Nothing is started if `host` is a Unix socket, because the sidecar may then share only a
        directory with this process, and no network.
        """
        if host.startswith("unix:"):
            return
        try:
            place = await self._listener.listen_beside(host)
        except OSError as error:
            _log.warning("serving only gRPC, because the stream transport cannot listen: %s", error)
            return
        self._offer = Offer(place, new_ticket())

    def offers(self) -> Iterable[str]:
        """Return the transport offers for the `Describe` response."""
        return () if self._offer is None else (str(self._offer),)

    @property
    def places(self) -> tuple[str | int, ...]:
        """The listening addresses, in the form that `forks.py` uses."""
        if self._offer is None:
            return ()
        kind, _, place = self._offer.place.partition(":")
        return (int(place) if kind == "tcp" else place,)

    def handler(self, method: str) -> Any:
        """Return the handler of a method, or None."""
        if method not in self._known:
            generic = self._handlers.get(method.strip("/").rpartition("/")[0])
            if generic is None:
                return None
            self._known[method] = generic.service(_Details(method))
        return self._known[method]

    async def close(self, drain: float) -> None:
        """Wait up to `drain` seconds for calls to finish, then close the connections."""
        self.stopping = True
        if self.tasks:
            await asyncio.wait(set(self.tasks), timeout=drain)
        await self._listener.close(SHUTTING_DOWN)
        for session in list(self._sessions.values()):
            session.end()

    def _meet(self, introduction: Introduction, stream: MessageStream) -> Receive:
        if self._offer is None or not self._offer.admits(introduction.ticket):
            raise StreamRefused("the ticket belongs to another process")
        if reason := refusal(self._token, introduction.token, "service"):
            raise StreamRefused(reason)
        name = introduction.session
        session = self._sessions.get(name) if name else None
        if session is None:
            key = name or new_ticket()
            session = self._sessions[key] = CallSession(
                self._begin,
                self._began,
                lambda: self._sessions.pop(key, None),
                lasting=bool(name),
            )
        session.connect(stream)
        return session.receive

    def _begin(self, method: str) -> Any:
        if self.stopping:
            raise CallEnded(grpc.StatusCode.UNAVAILABLE, SHUTTING_DOWN)
        return self.handler(method)

    def _began(self, task: asyncio.Task[None]) -> None:
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
