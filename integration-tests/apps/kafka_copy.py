"""Copies the topic `KAFKA_FROM` to the topic `KAFKA_TO`, exactly once."""

import os

from conveyor_sdk import Record, run, sink, source
from conveyor_sdk.databases import KafkaDatabase, Messages
from conveyor_sdk.kafka_topics import KafkaTopic

SERVERS = os.environ["KAFKA_SERVERS"]
topic = KafkaTopic(SERVERS, os.environ["KAFKA_FROM"])


@source(partitions=topic.partitions, stable_offsets=True)
async def original(partition, resume):
    """Read the topic."""
    async for record, offset in topic.records(partition, resume):
        yield record, offset


@sink(database=KafkaDatabase(SERVERS))
def copy(record: Record[bytes], db: Messages) -> None:
    """Write the copy."""
    db.write(record, os.environ["KAFKA_TO"])


if __name__ == "__main__":
    run(original, copy)
