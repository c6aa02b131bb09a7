"""The JetStream requests that both modes of the `nats` source use."""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator
from datetime import UTC, datetime
from itertools import chain
from typing import Any

from conveyor_connectors.nats.messages import Message
from conveyor_connectors.nats.session import NotFound, Session
from conveyor_connectors.nats.settings import SourceSettings
from conveyor_sdk import Busy

SECOND_NS = 1_000_000_000
PULL_S = 1
COUNT_MAX, BYTES_MAX = 2000, 8 << 20
_COMPLETE = ("404", "408", "409 Batch Completed")
_FULL = "409 Message Size Exceeds MaxBytes"


async def stream_state(session: Session, config: SourceSettings) -> Any:
    """Return the counters of the source's stream.

    Raises:
        Busy: The stream is missing, or reading it without a durable consumer would lose messages.
    """
    try:
        info = await session.api(f"STREAM.INFO.{config.stream}")
    except NotFound:
        raise Busy(
            f"NATS has no stream {config.stream}; create it, or correct stream", after=1
        ) from None
    if (retention := info["config"]["retention"]) != "limits" and config.consumer is None:
        raise Busy(
            f"the NATS stream {config.stream} has {retention} retention, which deletes consumed "
            "messages; set consumer to the name of a durable consumer",
            after=5,
        )
    return info["state"]


def selection(point: int | str | datetime, subject: str | None) -> dict[str, object]:
    """Return the settings that select a consumer's messages."""
    settings: dict[str, object] = {"filter_subject": subject or ""}
    if isinstance(point, int):
        return settings | {"deliver_policy": "by_start_sequence", "opt_start_seq": point}
    if isinstance(point, datetime):
        time = point.astimezone(UTC).isoformat()
        return settings | {"deliver_policy": "by_start_time", "opt_start_time": time}
    return settings | {"deliver_policy": "new" if point == "latest" else "all"}


async def pull(session: Session, consumer: Any) -> AsyncGenerator[list[Message], None]:
    """Yield messages as they arrive, and an empty list after a second without any.

    Args:
        session: A session with no other consumer.
        consumer: JetStream's description of the consumer.
    """
    name, limits = f"{consumer['stream_name']}.{consumer['name']}", consumer["config"]
    wanted = {
        "batch": COUNT_MAX,
        "bytes": BYTES_MAX + session.max_payload,
        "expires": PULL_S * SECOND_NS,
    }
    batch, size, expires = (min(n, limits.get(f"max_{key}") or n) for key, n in wanted.items())
    request = json.dumps({"batch": batch, "max_bytes": size, "expires": expires}).encode()
    while True:
        count, received, status = 0, 0, ""
        with session.replies(1) as (reply,):
            await session.publish(f"$JS.API.CONSUMER.MSG.NEXT.{name}", request, reply)
            while count < batch and received < size and not status:
                await session.until(lambda: session.deliveries or session.responses[reply])
                messages, session.deliveries = session.deliveries, []
                if messages:
                    count += len(messages)
                    received += sum(map(len, chain.from_iterable(messages)))
                    yield messages
                else:
                    status = (await session.response(reply)).status or "no status"
        if status and not status.startswith(_COMPLETE) and not (count and status == _FULL):
            raise Busy(f"the NATS consumer {name} is unavailable: {status}", after=1)
        if not count:
            yield []
