"""Reads through a durable consumer, and acknowledges a message only after its record."""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections import deque
from collections.abc import AsyncIterator
from contextlib import aclosing, suppress
from typing import Any

from conveyor_connectors.nats.messages import Delivery, items_of
from conveyor_connectors.nats.pulling import PULL_S, SECOND_NS, pull, selection, stream_state
from conveyor_connectors.nats.session import NotFound, Session
from conveyor_connectors.nats.settings import SourceSettings
from conveyor_connectors.policy import Policy
from conveyor_connectors.shared.queues.consuming import BODY_BYTES_MAX
from conveyor_connectors.shared.queues.streams import starting_point
from conveyor_sdk import Backlog, Busy, Context, Reject

PENDING_MAX = 10_000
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


class _Lease:
    """The unacknowledged messages of one connection. A position is `NAME:COUNT`."""

    def __init__(self, session: Session) -> None:
        self.session, self.name = session, secrets.token_hex(8)
        self.replies: deque[bytes] = deque()
        self._acknowledged = 0

    async def acknowledge(self, count: int) -> None:
        while self._acknowledged < count and self.replies:
            self._acknowledged += 1
            await self.session.publish(self.replies.popleft().decode())

    async def extend(self, interval_s: float) -> None:
        """Report work in progress, so that backpressure causes no redeliveries."""
        while True:
            await asyncio.sleep(interval_s)
            await self._respond_to_all(b"+WPI")

    async def release(self) -> None:
        async with aclosing(self.session):
            if self.replies or self.session.deliveries:
                await asyncio.sleep(1.2 * PULL_S)  # An open pull would take the messages again.
            await self._respond_to_all(b"-NAK")

    async def _respond_to_all(self, response: bytes) -> None:
        with suppress(Busy):  # The reader reports the outage.
            for reply in [*self.replies, *(one[1] for one in self.session.deliveries)]:
                await self.session.publish(reply.decode(), response)


class DurableReader:
    """The reader of one source stage.

    The connection outlives the generator, because records are still acknowledged while a stage
    drains.
    """

    def __init__(self, config: SourceSettings, policy: Policy) -> None:
        self._config, self._policy = config, policy
        self._lease: _Lease | None = None

    async def aclose(self) -> None:
        """Return the unacknowledged messages to the server, and disconnect."""
        lease, self._lease = self._lease, None
        if lease is not None:
            await lease.release()

    async def ended(self, position: object) -> None:
        """Acknowledge messages. Those of an earlier connection are redelivered instead."""
        name, _, count = str(position).partition(":")
        if self._lease is not None and self._lease.name == name:
            with suppress(Busy):
                await self._lease.acknowledge(int(count))

    async def read(self, resume: object, ctx: Context) -> AsyncIterator[object]:
        """The source's generator. The server keeps the position."""
        config, count = self._config, 0
        if not isinstance(resume, str | None):
            raise Reject(f"cannot resume at {resume!r}; use `conveyor seek --to start`")
        if resume is None and ctx.seeks:
            _log.warning("A seek does not move the NATS consumer %s.", config.consumer)
        await self.aclose()
        session = await Session.open(config, self._policy)
        lease = self._lease = _Lease(session)
        consumer = await existing_consumer(session, config) or await self._create(session, ctx)
        extending = asyncio.create_task(
            lease.extend(consumer["config"]["ack_wait"] / SECOND_NS / 3)
        )
        try:
            async with aclosing(pull(session, consumer)) as batches:
                async for messages in batches:
                    lease.replies.extend(one[1] for one in messages)
                    items = items_of(messages, config.stream, config.format)
                    for (_, _, payload, _), (item, sequence) in zip(messages, items, strict=True):
                        if len(payload) > BODY_BYTES_MAX:
                            raise Busy(
                                f"message {sequence} of {config.stream} exceeds {BODY_BYTES_MAX} "
                                "bytes; save it, and then remove it with `nats stream rmm`",
                                after=5,
                            )
                        count += 1
                        yield item, f"{lease.name}:{count}"
                    if messages:
                        yield Backlog(Delivery.of(messages[-1]).pending)
        finally:
            extending.cancel()

    async def _create(self, session: Session, ctx: Context) -> Any:
        config = self._config
        settings = selection(starting_point(config.start, None, ctx), config.subject) | {
            "durable_name": config.consumer,
            "ack_policy": "explicit",
            "max_ack_pending": PENDING_MAX,
        }
        subject = f"CONSUMER.DURABLE.CREATE.{config.stream}.{config.consumer}"
        return await session.api(subject, stream_name=config.stream, config=settings)
