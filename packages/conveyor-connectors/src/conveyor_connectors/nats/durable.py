"""Reads through a durable consumer, and acknowledges a message only after its record."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import aclosing, suppress
from typing import Any

from conveyor_connectors.nats.messages import Delivery, items_of
from conveyor_connectors.nats.pulling import PULL_S, SECOND_NS, pull, selection, stream_state
from conveyor_connectors.nats.session import NotFound, Session
from conveyor_connectors.nats.settings import SourceSettings
from conveyor_connectors.policy import Policy
from conveyor_connectors.shared.queues.consuming import BODY_BYTES_MAX, Consumer
from conveyor_connectors.shared.queues.streams import starting_point
from conveyor_sdk import Busy, Context, Record, Unreadable

PENDING_MAX = 10_000
Held = tuple[bytes, int, Record[bytes] | Unreadable | None]
"""A message's reply subject, its sequence, and its record unless it is too large."""
_log = logging.getLogger(__name__)


async def existing_consumer(session: Session, config: SourceSettings) -> Any:
    """Return the description of the durable consumer, or None if it does not exist.

    Raises:
        Busy: The source would lose messages with it.
    """
    try:
        info = await session.api(f"CONSUMER.INFO.{config.stream}.{config.consumer}")
    except NotFound:
        info = None
    state = await stream_state(session, config)
    if info is None:
        return None
    settings = info["config"]
    problems = {
        "is a push consumer": settings.get("deliver_subject"),
        "does not use explicit acknowledgements": settings["ack_policy"] != "explicit",
        "delivers only headers": settings.get("headers_only"),
        f"does not filter by {config.subject}": config.subject
        not in (None, settings.get("filter_subject")),
        "is ahead of its stream, which was reset": info["delivered"]["stream_seq"]
        > state["last_seq"],
    }
    for problem, applies in problems.items():
        if applies:
            remedy = "delete it, or set consumer to another name"
            raise Busy(f"the NATS consumer {config.consumer} {problem}; {remedy}", after=5)
    if (limit := settings.get("max_deliver", -1)) > 0:
        raise Busy(
            f"the NATS consumer {config.consumer} abandons a message after {limit} deliveries, so "
            "reconnections would lose messages; set its max_deliver to -1",
            after=5,
        )
    return info


class DurableConsumer(Consumer[Held]):
    """One connection to a durable consumer, which keeps the position on the server."""

    lingers_forever = True
    _session: Session

    def __init__(self, config: SourceSettings, policy: Policy, ctx: Context) -> None:
        super().__init__("NATS")
        self._config, self._policy, self._ctx = config, policy, ctx
        self._requested = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []
        self._closing: asyncio.Task[None] | None = None

    def value_of(self, message: Held) -> Record[bytes] | Unreadable:
        """Return the record of a message, or raise `Busy` if it is too large."""
        _, sequence, value = message
        if value is None:
            self.is_reusable = False  # Only a new connection notices that the message was removed.
            raise Busy(
                f"message {sequence} of {self._config.stream} exceeds {BODY_BYTES_MAX} bytes; "
                "save it, and then remove it with `nats stream rmm`",
                after=5,
            )
        return value

    def request(self) -> None:
        """See `Consumer`."""
        self._requested.set()

    def position(self, number: int) -> str:
        """See `Consumer`. This source has always stored its positions as strings."""
        return f"{self.id}:{number}"

    def number_at(self, position: object) -> int:
        """See `Consumer`."""
        if not isinstance(position, str):
            return super().number_at(position)
        connection, _, number = position.partition(":")
        return int(number) if connection == self.id else 0

    async def _open(self) -> None:
        config = self._config
        if self._ctx.seeks and not self.is_resumed:
            _log.warning("A seek does not move the NATS consumer %s.", config.consumer)
        self._session = await Session.open(config, self._policy)
        consumer = await existing_consumer(self._session, config) or await self._create()
        self._tasks = [asyncio.create_task(work(consumer)) for work in (self._pull, self._extend)]

    async def _create(self) -> Any:
        config = self._config
        settings = selection(starting_point(config.start, None, self._ctx), config.subject) | {
            "durable_name": config.consumer,
            "ack_policy": "explicit",
            "max_ack_pending": PENDING_MAX,
        }
        subject = f"CONSUMER.DURABLE.CREATE.{config.stream}.{config.consumer}"
        return await self._session.api(subject, stream_name=config.stream, config=settings)

    async def _pull(self, consumer: Any) -> None:
        try:
            async with aclosing(pull(self._session, consumer)) as batches:
                async for messages in batches:
                    items = items_of(messages, self._config.stream, self._config.format)
                    for (_, reply, body, _), (item, sequence) in zip(messages, items, strict=True):
                        self.receive(
                            (reply, sequence, None if len(body) > BODY_BYTES_MAX else item)
                        )
                    if messages:
                        self.backlog = Delivery.of(messages[-1]).pending
                        self._requested.clear()
                    await self._requested.wait()
        except Exception as error:  # The source reports it, and then connects again.
            self.interruption = error if isinstance(error, Busy) else Busy(f"NATS: {error!r}")
            self.is_reusable = False
            self.changed.set()

    async def _extend(self, consumer: Any) -> None:
        """Report work in progress, so that backpressure causes no redeliveries."""
        while True:
            await asyncio.sleep(consumer["config"]["ack_wait"] / SECOND_NS / 3)
            await self._respond(self._unacknowledged(), b"+WPI")

    async def _acknowledge(self, messages: Sequence[Held]) -> None:
        await self._respond([one[0] for one in messages], b"")

    async def _close(self) -> None:
        for task in self._tasks:
            task.cancel()
        if hasattr(self, "_session"):
            self._closing = self._closing or asyncio.create_task(self._release())
            await asyncio.shield(self._closing)

    async def _release(self) -> None:
        """Return the unacknowledged messages, which the server would hold until `ack_wait`."""
        async with aclosing(self._session):
            if self._unacknowledged():
                await asyncio.sleep(1.2 * PULL_S)  # An open pull would take the messages again.
            await self._respond(self._unacknowledged(), b"-NAK")

    def _unacknowledged(self) -> list[bytes]:
        held = [one[0] for one in self.held.values()]
        return held + [one[1] for one in self._session.deliveries]

    async def _respond(self, replies: Sequence[bytes], response: bytes) -> None:
        with suppress(Busy):  # The next pull reports the outage.
            for reply in replies:
                await self._session.publish(reply.decode(), response)
