"""The services of a process over the stream carrier: the same handlers as over gRPC.

A sidecar learns from `Describe` where the stream is. On it, it calls the very methods that the gRPC
server has. What becomes of its calls when a connection breaks stands in `call_sessions.py`.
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
    """What a generic handler of gRPC is asked with."""

    method: str
    invocation_metadata: tuple[tuple[str, str | bytes], ...] = ()


class StreamServer:
    """Serves the handlers of a gRPC server on streams.

    Args:
        handlers: By full name of the gRPC service.
        token: What a connection has to show; empty: its ticket is enough.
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
        """Listen beside the gRPC server on `host`; without success there is only that one.

        Whoever chose a socket file for it has shared a folder, and perhaps no network.
        """
        if host.startswith("unix:"):
            return
        try:
            place = await self._listener.listen_beside(host)
        except OSError as error:
            _log.warning("only gRPC is served: no place for streams: %s", error)
            return
        self._offer = Offer(place, new_ticket())

    def offers(self) -> Iterable[str]:
        """What `Describe` says of it."""
        return () if self._offer is None else (str(self._offer),)

    @property
    def places(self) -> tuple[str | int, ...]:
        """Where it listens, as `forks` names places."""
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
        """Let calls end within `drain` seconds, then close the connections."""
        self.stopping = True
        if self.tasks:
            await asyncio.wait(set(self.tasks), timeout=drain)
        await self._listener.close(SHUTTING_DOWN)
        for session in list(self._sessions.values()):
            session.end()

    def _meet(self, introduction: Introduction, stream: MessageStream) -> Receive:
        if self._offer is None or not self._offer.admits(introduction.ticket):
            raise StreamRefused("the ticket is another process's")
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
