"""The deduplication records of Kafka sinks, stored in a compacted topic.

Each run of written records (`written_runs.py`) is a message. Its key is the stage and the first
record ID, and its value is the run's end. Compaction keeps only the newest message per key, so the
topic stays as small as a table would. Only the process that holds the stage's transactional ID
writes these messages, in the same transaction as the messages that they describe.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

from conveyor_sdk.destinations.deduplication.written_runs import Changes, Run
from conveyor_sdk.errors import Busy
from conveyor_sdk.readers.kafka.client import Client

if TYPE_CHECKING:
    from confluent_kafka import Message

DEDUP_TOPIC = "conveyor-written"
PARTITION = 0
"""The partition that holds all deduplication records, even if the topic gains partitions."""
WAIT_S = 30.0
CREATE_S = 10.0
REPLICAS = 3
_COMPACT = {"cleanup.policy": "compact"}
_SMALL_SEGMENTS = {**_COMPACT, "segment.bytes": str(50 * 1024 * 1024)}
"""Kafka never compacts the active segment, and a sink reads all of it when it starts. This is the
smallest size that Confluent Cloud accepts.
"""
_CHOICES = [
    (replicas, settings)
    for replicas in (REPLICAS, 2, -1)
    for settings in (_SMALL_SEGMENTS, _COMPACT)
]
"""In order of preference. -1 is the cluster's default replication factor, which is often 1."""


class KafkaDedup:
    """The deduplication records of one stage.

    Args:
        client: The cluster's client.
        topic: The deduplication topic, which all stages share. It is created if needed.
        stage: The stage's name, qualified by its pipeline.

    Raises:
        Busy: The topic cannot be created, or is not compacted.
        KafkaException: Kafka is unavailable or denies a request.
    """

    def __init__(self, client: Client, topic: str, stage: str) -> None:
        self._client = client
        self.topic = topic
        self._stage = stage
        if not client.partitions(topic):
            self._create()
        self._check()

    def _create(self) -> None:
        """Create the topic with the best settings that the cluster accepts, and wait for it."""
        client = self._client
        rejected = client.codes("INVALID_REPLICATION_FACTOR", "POLICY_VIOLATION", "INVALID_CONFIG")
        for replicas, settings in _CHOICES:
            try:
                client.create(self.topic, PARTITION + 1, settings, replicas)
                break
            except client.library.KafkaException as error:
                if error.args[0].code() not in rejected or (replicas, settings) == _CHOICES[-1]:
                    raise Busy(
                        f"Kafka: cannot create the deduplication topic {self.topic}:"
                        f" {error.args[0].str()}. Create it with cleanup.policy=compact.",
                        after=1,
                    ) from error
        deadline_s = time.monotonic() + CREATE_S
        while time.monotonic() < deadline_s:  # brokers learn of a new topic asynchronously
            with contextlib.suppress(client.library.KafkaException):
                client.end(self.topic, PARTITION)
                return
            time.sleep(0.05)

    def _check(self) -> None:
        """Reject a topic that would expire deduplication records; warn if it could lose them."""
        client, topic = self._client, self.topic
        policy = client.settings(topic).get("cleanup.policy")
        if policy is None:
            client.log.warning(
                "Cannot check that topic %s has cleanup.policy=compact. Allow DescribeConfigs.",
                topic,
            )
        elif policy != "compact":
            raise Busy(
                f"Kafka: {topic} must have cleanup.policy=compact, or retention would delete "
                "deduplication records",
                after=10,
            )
        replicas = client.describe(topic).replicas
        if 0 < replicas < min(REPLICAS, client.brokers(topic)):
            client.log.warning(
                "The deduplication topic %s has replication factor %d. Losing its broker stops the"
                " sink and can duplicate messages. Add replicas with kafka-reassign-partitions.",
                *(topic, replicas),
            )

    def read(self) -> Sequence[Run]:
        """Return the stage's sorted runs. No other process may write for the stage meanwhile."""
        runs: dict[int, int] = {}
        for message in self._stored():
            stage, _, first = (message.key() or b"").decode().rpartition(" ")
            if stage != self._stage:
                continue
            end = message.value()
            if end is None:
                runs.pop(int(first, 16), None)
            else:
                runs[int(first, 16)] = int(end, 16)
        return [Run(*run) for run in sorted(runs.items())]

    def messages(self, changes: Changes) -> Iterator[dict[str, Any]]:
        """Yield the messages that store these changes, as arguments for `produce`."""
        ends: list[tuple[int, int | None]] = [(first, None) for first in changes.gone]
        ends += [*changes.longer, *changes.new]
        for first, end in ends:
            yield {
                "topic": self.topic,
                "partition": PARTITION,
                "key": f"{self._stage} {first:x}",
                "value": None if end is None else f"{end:x}",
            }

    def _stored(self) -> Iterator[Message]:
        """Yield all committed messages up to the current end of the topic.

        Messages after another stage's open transaction become readable only when it ends.

        Raises:
            Busy: Reading made no progress for `WAIT_S`.
        """
        library, end = self._client.library, self._client.end(self.topic, PARTITION)
        deadline_s = time.monotonic() + WAIT_S
        consumer = self._client.consumer(
            {}, {"fetch.wait.max.ms": 10, "isolation.level": "read_committed"}
        )
        try:
            consumer.assign(
                [library.TopicPartition(self.topic, PARTITION, library.OFFSET_BEGINNING)]
            )
            following = 0
            while following < end:
                if time.monotonic() > deadline_s:
                    raise Busy(f"Kafka: timed out reading {self.topic} to its end", after=1)
                messages = consumer.consume(10_000, 0.05)
                if messages:
                    deadline_s = time.monotonic() + WAIT_S
                for message in messages:
                    error = message.error()
                    if error is None:
                        yield message
                        following = (message.offset() or 0) + 1
                    elif error.code() == library.KafkaError._PARTITION_EOF:
                        following = message.offset() or 0
                    elif self._client.stops_consumer(error):
                        raise library.KafkaException(error)
        finally:
            consumer.close()
