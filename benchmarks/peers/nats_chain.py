"""The chain over NATS JetStream, which stores every record.

    python nats_chain.py create|source|transform|sink URL COUNT RECORD_BYTES

A source publishes, a transform takes from one stream and publishes to another, and a sink takes
from that; each is a process with a durable consumer and acknowledges what it has dealt with. The
sink prints the seconds from its first record to its last.
"""

from __future__ import annotations

import asyncio
import sys
import time

import nats
from nats.errors import TimeoutError as NothingCame

BATCH = 500


async def publish(stream, subject: str, values: list[bytes]) -> None:
    """Publish records together, and wait until all are stored."""
    await asyncio.gather(*[stream.publish(subject, value) for value in values])


async def taken(stream, subject: str, count: int):
    """Yield a durable consumer's messages in batches."""
    subscription = await stream.pull_subscribe(subject, durable=f"{subject}-reader")
    seen = 0
    while seen < count:
        try:
            messages = await subscription.fetch(BATCH, timeout=5)
        except NothingCame:
            continue
        yield messages
        for message in messages:
            await message.ack()
        seen += len(messages)


async def main(kind: str, url: str, count: int, size: int) -> None:
    client = await nats.connect(url)
    stream = client.jetstream()
    if kind == "create":
        for subject in ("read", "passed"):
            await stream.add_stream(name=subject, subjects=[subject])
    elif kind == "source":
        for first in range(0, count, BATCH):
            await publish(stream, "read", [bytes(size)] * min(BATCH, count - first))
    elif kind == "transform":
        async for messages in taken(stream, "read", count):
            await publish(stream, "passed", [message.data for message in messages])
    else:
        began = 0.0
        async for _ in taken(stream, "passed", count):
            began = began or time.monotonic()
        print(time.monotonic() - began)
    await client.close()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4])))
