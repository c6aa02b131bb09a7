"""What tests do with a Kafka cluster, without the SDK.

Kafka applies administrative changes asynchronously, so each function waits for its effect.
"""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import closing
from ctypes import c_int32
from typing import Any, TypeVar

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    KafkaException,
    Message,
    Producer,
    TopicPartition,
    admin,
)

T = TypeVar("T")
TIMEOUT_S = 60.0


def wait_for(condition: Callable[[], T], what: str) -> T:
    """Poll until a function returns a true value, and return that. A Kafka error is retried."""
    deadline, error = time.monotonic() + TIMEOUT_S, None
    while time.monotonic() < deadline:
        try:
            if found := condition():
                return found
        except KafkaException as raised:
            error = raised
        time.sleep(0.05)
    raise TimeoutError(f"Timed out waiting for {what}.") from error


def administrator(servers: str) -> admin.AdminClient:
    """Return an admin client. Keep it until its futures are done."""
    return admin.AdminClient({"bootstrap.servers": servers, "log_level": 0})


def unique(name: str) -> str:
    """Return a topic name that no other test uses."""
    return f"{name}-{uuid.uuid4().hex[:8]}"


def make_topic(
    servers: str,
    name: str,
    partitions: int = 1,
    config: Mapping[str, str] | None = None,
    replicas: Sequence[int] = (),
) -> str:
    """Create a topic, by default replicated to every broker, and return its name."""
    client = administrator(servers)
    nodes = list(replicas or client.list_topics(timeout=TIMEOUT_S).brokers)
    wanted = admin.NewTopic(
        name, partitions, replica_assignment=[nodes] * partitions, config=dict(config or {})
    )
    client.create_topics([wanted], request_timeout=TIMEOUT_S)[name].result()
    wait_for(lambda: all(offsets(servers, name, n) for n in range(partitions)), f"topic {name}")
    return name


def delete_topic(servers: str, name: str) -> None:
    """Delete a topic."""
    client = administrator(servers)
    client.delete_topics([name], request_timeout=TIMEOUT_S)[name].result()
    wait_for(lambda: name not in client.list_topics(timeout=5).topics, f"{name} to be deleted")


def delete_records(servers: str, topic: str, below: int) -> None:
    """Move the start of partition 0, as retention does."""
    client = administrator(servers)
    (deleted,) = client.delete_records([TopicPartition(topic, 0, below)]).values()
    deleted.result()


def offsets(servers: str, topic: str, partition: int = 0) -> tuple[int, int]:
    """Return the start and the end of a partition."""
    client, place = administrator(servers), TopicPartition(topic, partition)
    start, end = (
        client.list_offsets({place: which}, request_timeout=5)[place].result().offset
        for which in (admin.OffsetSpec.earliest(), admin.OffsetSpec.latest())
    )
    if min(start, end) < 0:  # librdkafka reports success when the leader does not respond
        raise KafkaException(KafkaError(KafkaError._TIMED_OUT))
    return start, end


def partition_state(servers: str, topic: str, partition: int = 0) -> admin.PartitionMetadata:
    """Return the leader, the replicas and the in-sync replicas of a partition."""
    found = administrator(servers).list_topics(topic, timeout=5).topics[topic]
    if found.error is not None:
        raise KafkaException(found.error)
    return found.partitions[partition]


def coordinator(servers: str, transactional_id: str) -> int:
    """Return the broker that coordinates an ASCII transactional ID, by Java's string hash."""
    log = administrator(servers).list_topics(timeout=5).topics["__transaction_state"]
    code = 0
    for byte in transactional_id.encode():
        code = c_int32(31 * code + byte).value
    return int(log.partitions[abs(code) % len(log.partitions)].leader)


def allow(servers: str, user: str, kind: str, name: str, operations: Iterable[str]) -> None:
    """Add ACLs for a resource of a kind such as TOPIC. A trailing `*` makes the name a prefix."""
    client = administrator(servers)
    pattern = "PREFIXED" if name.endswith("*") else "LITERAL"
    rules = [(kind, name.rstrip("*"), pattern, f"User:{user}", "*", o, "ALLOW") for o in operations]
    for created in client.create_acls([admin.AclBinding(*rule) for rule in rules]).values():
        created.result()
    wait_for(
        lambda: all(client.describe_acls(admin.AclBindingFilter(*rule)).result() for rule in rules),
        "the ACLs",
    )


def produce(servers: str, topic: str, values: Iterable[int | bytes | None], **fields: Any) -> None:
    """Write messages, by default to partition 0. A number is written as its digits."""
    errors: list[KafkaError | None] = []
    producer = Producer({"bootstrap.servers": servers, "enable.idempotence": True, "log_level": 0})
    fields = {"partition": 0, "on_delivery": lambda error, _: errors.append(error), **fields}
    producer.list_topics(topic, TIMEOUT_S)  # otherwise it looks the topic up after a second
    for value in values:
        producer.produce(topic, b"%d" % value if isinstance(value, int) else value, **fields)
    assert not producer.flush(TIMEOUT_S)
    assert not any(errors), errors


def open_transaction(servers: str, topic: str, value: bytes, **fields: Any) -> Producer:
    """Write a message to partition 0 in a transaction that the caller commits or aborts."""
    producer = Producer({"bootstrap.servers": servers, "transactional.id": unique("other")})
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    producer.list_topics(topic, TIMEOUT_S)
    producer.produce(topic, value, partition=0, **fields)
    assert not producer.flush(TIMEOUT_S)
    return producer


def committed(servers: str, topic: str, *, wait: bool = True) -> Sequence[Message]:
    """Return what a `read_committed` consumer sees in partition 0.

    Args:
        servers: The bootstrap servers.
        topic: Its name.
        wait: Read up to the current end, so wait for open transactions. Kafka acknowledges a
            commit before its messages are visible.
    """
    end = wait_for(lambda: offsets(servers, topic), f"the end of {topic}")[1] if wait else 0
    consumer = Consumer(
        {
            "bootstrap.servers": servers,
            "group.id": "reader",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "isolation.level": "read_committed",
            "fetch.wait.max.ms": 10,
            "reconnect.backoff.max.ms": 1_000,
            "topic.metadata.refresh.interval.ms": 2_000,  # finds a restarted broker sooner
            "log_level": 0,
        }
    )
    found: list[Message] = []
    with closing(consumer):
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        while True:
            message = consumer.poll(TIMEOUT_S)
            if message is None:
                raise TimeoutError(f"Cannot read {topic} at {servers}.")
            error = message.error()
            if error is None:
                found.append(message)
            elif error.code() != KafkaError._PARTITION_EOF:
                raise KafkaException(error)
            elif (message.offset() or 0) >= end:
                return found
