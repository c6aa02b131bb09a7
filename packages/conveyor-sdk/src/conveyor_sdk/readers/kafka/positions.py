"""Identifies a position in a Kafka partition, and explains why one is no longer valid."""

from __future__ import annotations

from typing import NamedTuple

from conveyor_sdk.errors import Busy, Reject
from conveyor_sdk.readers.kafka.client import Client

_SEEK = "`conveyor seek PIPELINE --partition {} --to {}`"


class LogIdentity(NamedTuple):
    """Stored with an offset (`log_offsets`).

    Attributes:
        topic_id: Empty if unknown.
        epoch: The leader epoch of the last offset that was read; None if unknown.
    """

    topic_id: str = ""
    epoch: int | None = None

    @classmethod
    def decode(cls, data: bytes) -> LogIdentity:
        """Parse the result of `encode`. Any other data gives the empty identity."""
        match data.decode(errors="replace").split(":"):
            case ["kafka", topic_id, epoch, *_]:
                return cls(topic_id, int(epoch) if epoch.isdecimal() else None)
        return cls()

    def encode(self) -> bytes:
        """Return the stored form."""
        return f"kafka:{self.topic_id}:{'' if self.epoch is None else self.epoch}".encode()


class InvalidPositionError(Exception):
    """The consumer cannot continue at its offset; `diagnose` finds the reason."""

    def __init__(self, details: str, topic_id: str) -> None:
        super().__init__(details)
        self.topic_id = topic_id


def recreated(topic: str, before: str, now: str) -> Reject | None:
    """Return the failure for a topic whose ID has changed, if it has."""
    if not before or not now or before == now:
        return None
    return Reject(
        f"Kafka topic {topic} was recreated, or this is another cluster: its ID was {before} and is"
        f" now {now}, so the stored offsets do not apply. Run `conveyor seek PIPELINE --to start`"
        " to read the new topic."
    )


def diagnose(
    topic: str, client: Client, partition: int, offset: int | None, lost: InvalidPositionError
) -> Reject | Busy:
    """Return why a partition cannot be read from an offset.

    Raises:
        KafkaException: Kafka is unavailable.
    """
    place = f"{topic}, partition {partition}"
    if failure := recreated(topic, lost.topic_id, client.describe(topic).id):
        return failure
    if offset is None:  # retention moved the start while the consumer looked it up
        return Busy(f"Kafka: {place}: {lost}", after=1)
    start, end = client.start(topic, partition), client.end(topic, partition)
    if offset < start:
        return Reject(
            f"Kafka has deleted offsets {offset} to {start - 1} of {place}, before they were read."
            f" Run {_SEEK.format(partition, 'start')} to continue with the oldest message."
        )
    ends = f" now ends at offset {end}, before the position {offset}. It" if offset > end else ""
    return Reject(
        f"Kafka: {place},{ends} was truncated, as by an unclean leader election, or recreated. Run"
        f" {_SEEK.format(partition, 'OFFSET')} to choose where to continue. Details: {lost}"
    )
