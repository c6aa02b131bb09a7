"""The base of connections to a broker whose driver reports everything through callbacks."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence

from conveyor_connectors.stage import Stage
from conveyor_sdk import Busy, Context, Partial, Record, Sink, sink

TIMEOUT_S = 15.0
CLOSE_TIMEOUT_S = 2.0
HEARTBEAT_S = 30
_BATCH = 1000
_CALL_TIMEOUT_S = 120


class Connection(ABC):
    """One connection. It never reconnects, because acknowledgements are valid only on it.

    Attributes:
        broker: Names the broker in messages.
        failure: Why the connection is unusable, or empty.
        changed: Set by the driver's callbacks to wake `until`.
    """

    def __init__(self, broker: str) -> None:
        self.broker = broker
        self.failure = ""
        self.changed = asyncio.Event()

    async def open(self) -> None:
        """Connect and log in, or raise `Busy` and leave nothing open."""
        try:
            await self._open()
        except BaseException:
            await self.close()
            raise

    async def close(self) -> None:
        """Disconnect, and give the broker a moment to receive what was sent."""
        self.fail("the connection is closed")
        await self._close()

    def fail(self, reason: str) -> None:
        """Mark the connection as unusable. The first reason is kept."""
        self.failure = self.failure or f"{self.broker}: {reason}"
        self.changed.set()

    async def until(self, condition: Callable[[], object], *, may_idle: bool = False) -> None:
        """Wait until a condition holds.

        Raises:
            Busy: The connection has failed, or the broker is silent although it may not idle.
        """
        while not condition():
            if self.failure:
                raise Busy(self.failure)
            self.changed.clear()
            try:
                async with asyncio.timeout(None if may_idle else TIMEOUT_S):
                    await self.changed.wait()
            except TimeoutError:
                self.fail(f"no response within {TIMEOUT_S:g} s; check the broker and the network")

    @abstractmethod
    async def _open(self) -> None: ...

    @abstractmethod
    async def _close(self) -> None: ...


class Publisher(Connection):
    """The connection of a sink."""

    @abstractmethod
    async def publish(
        self, records: Sequence[Record[bytes]], record_ids: Sequence[bytes]
    ) -> dict[int, Exception]:
        """Wait until the broker has responded to every message; return the failures by index."""


def publishing_sink(stage: Stage, new_publisher: Callable[[], Publisher]) -> Sink:
    """Return a sink that connects at its first call, and again after a failure."""
    publisher: Publisher | None = None

    @stage.resources.push_async_callback
    async def close() -> None:
        if publisher is not None:
            await publisher.close()

    @sink(name=stage.service, batch=_BATCH, concurrency=1, timeout=_CALL_TIMEOUT_S)
    async def publish(records: list[Record[bytes]], ctx: Context) -> None:
        nonlocal publisher
        if publisher is None or publisher.failure:
            await close()
            publisher = new_publisher()
            await publisher.open()
        if failures := await publisher.publish(records, ctx.record_ids):
            raise Partial(failures)

    return publish
