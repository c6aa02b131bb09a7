"""The Kafka broker of the job `stream`."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Iterator
from pathlib import Path

from whole_jobs.environments import server_module

TOPIC = "flights"
PRODUCED_AT_ONCE = 50_000
"""It is below the capacity of the producer's queue."""


@contextlib.contextmanager
def filled_topic(messages: Path) -> Iterator[str]:
    """Yield the address of a new broker, whose one partition has a message for each line."""
    clients = server_module("kafka_clients")
    # By default the first member of a consumer group waits three seconds for others.
    settings = {"group.initial.rebalance.delay.ms": "0"}
    with server_module("kafka", "version").kafka(settings=settings) as cluster:
        clients.make_topic(cluster.servers, TOPIC)
        with messages.open("rb") as lines:
            while some := list(itertools.islice(lines, PRODUCED_AT_ONCE)):
                clients.produce(cluster.servers, TOPIC, map(bytes.rstrip, some))
        # The first use of any group creates the offsets topic, which no variant should wait for.
        client = clients.administrator(cluster.servers)
        clients.wait_for(
            lambda: (
                client.describe_consumer_groups(["first"])["first"].exception() is None
                or "__consumer_offsets" in client.list_topics(timeout=5).topics
            ),
            "the group coordinator",
        )
        yield cluster.servers
