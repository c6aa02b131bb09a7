"""Writes records to a topic for the `kafka` sink."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec
import pyarrow as pa

from conveyor_connectors.kafka.debezium import Envelopes
from conveyor_connectors.kafka.encoding import Encode, Encoder, json_value
from conveyor_connectors.shared.batch_sinks import json_records
from conveyor_connectors.shared.column_types import HEADER
from conveyor_sdk import Busy, Partial, Reject
from conveyor_sdk.destinations.deduplication.written_runs import Changes, Run
from conveyor_sdk.destinations.kafka.destination import KafkaDestination, Messages
from conveyor_sdk.destinations.kafka.timestamps import Mode
from conveyor_sdk.handlers.tabular.batches import Batch
from conveyor_sdk.readers.kafka.client import Client
from conveyor_sdk.readers.kafka.records import TOMBSTONE
from conveyor_sdk.tables.json_rows import to_records
from conveyor_sdk.tables.row_metadata import Columns

REFRESH_S = 60.0
"""How long the topic's settings are cached."""
OVERHEAD_BYTES = 128
"""An upper bound for the framing of a batch with one message, including an event time header."""
_fields = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


class Limits(NamedTuple):
    """A topic's size limit for a message, and whether it is compacted and so needs keys."""

    bytes_max: int
    needs_keys: bool


class TopicDestination(KafkaDestination):
    """A stage's topics. If one is missing, that is an outage and not a fault of the records."""

    def __init__(
        self, client: Client, topics: Sequence[str], dedup_topic: str, timestamps: Mode
    ) -> None:
        super().__init__(client, dedup_topic=dedup_topic, timestamps=timestamps)
        self._fixed_topics = topics
        self._limits: dict[str, Limits] = {}
        self._refresh_at, self._stage = 0.0, ""

    def limits(self, topic: str) -> Limits:
        """Return a topic's limits, or raise `Busy`. Call it within a transaction."""
        if topic not in self._limits:
            before = int(str(self.client.config.get("message.max.bytes", self._bytes_max)))
            with self._faults(self._stage):
                self._look_up(topic)
            if self._limits[topic].bytes_max < before:
                self._writers.clear()
                raise Busy(f"reconnecting with the message size limit of topic {topic}", after=0)
        return self._limits[topic]

    def written(self, stage: str) -> Sequence[Run]:
        """See `KafkaDestination`. Every transaction begins with this."""
        self._stage = stage
        if time.monotonic() >= self._refresh_at:
            with self._faults(stage):
                self._refresh(self._fixed_topics)
        return super().written(stage)

    def add(self, messages: Sequence[Mapping[str, Any]], stage: str, changes: Changes) -> None:
        """See `KafkaDestination`."""
        try:
            super().add(messages, stage, changes)
        except Busy:
            self._refresh_at = 0
            raise
        except ValueError:
            with self._faults(stage):
                self._refresh({message["topic"] for message in messages})
            raise

    def _refresh(self, topics: Iterable[str]) -> None:
        self._refresh_at = 0
        self._limits.clear()
        for topic in topics:
            self._look_up(topic)
        self._refresh_at = time.monotonic() + REFRESH_S

    def _look_up(self, topic: str) -> None:
        if not self.client.partitions(topic):
            raise Busy(f"Kafka has no topic {topic}; create it", after=1)
        settings = self.client.settings(topic)
        limit = min(self._bytes_max, int(settings.get("max.message.bytes", self._bytes_max)))
        self._limits[topic] = Limits(limit, "compact" in settings.get("cleanup.policy", ""))
        # The limit also applies to batches, and librdkafka does not split one that Kafka rejects.
        lowest = min(one.bytes_max for one in self._limits.values())
        self.client.config = {**self.client.config, "message.max.bytes": max(lowest, 1000)}


class TopicWriter:
    """Converts records to messages.

    Kafka fails a whole transaction for one invalid message, so the writer rejects those first.

    Args:
        destination: The topics.
        topic: The topic, unless `envelopes` chooses it.
        key: The field that holds the key, or None to use the record's key.
        encoder: For a format with a schema.
        envelopes: For Debezium's envelope.
        is_raw: Whether payloads need not be JSON.
    """

    def __init__(
        self,
        destination: TopicDestination,
        topic: str,
        key: str | None,
        encoder: Encoder | None,
        envelopes: Envelopes | None,
        *,
        is_raw: bool,
    ) -> None:
        self._destination, self._topic = destination, topic
        self._key, self._encoder, self._envelopes = key, encoder, envelopes
        self._plain: Encode = bytes if is_raw else json_value

    def write(self, batch: Batch, db: Messages) -> None:
        """Add a message for each row to a transaction.

        Raises:
            Busy: The schema is unavailable.
            Partial: Some rows cannot be written.
        """
        encode = self._plain if self._encoder is None else self._encoder.current()
        faults: dict[int, str] = {}
        if (records := json_records(batch)) is not None:
            payloads = records[0]
        else:
            payloads, _, faults = to_records(batch.received, Columns())
        headers = {place: dict(batch.records[place].headers) for place in batch.inputs}
        if self._encoder is not None:  # The schema has the types.
            for some in headers.values():
                some.pop(HEADER, None)
        keys, times = batch.keys().to_pylist(), batch.event_times().cast(pa.int64()).to_pylist()
        messages = []
        for index, place in enumerate(batch.places.tolist()):
            try:
                built = self._messages(
                    payloads[index], keys[index], headers[place], times[index], encode
                )
            except ValueError as error:
                faults.setdefault(index, str(error))
                continue
            for message in built if times[index] is not None else ():
                message["timestamp"] = times[index] // 1000
            messages += built
        if faults:
            raise Partial({index: Reject(reason) for index, reason in faults.items()})
        db.written += messages

    def _messages(
        self,
        payload: bytes,
        key: bytes,
        headers: dict[str, str],
        time_us: int | None,
        encode: Encode,
    ) -> list[dict[str, Any]]:
        if self._envelopes is not None:
            own = {name: text for name, text in headers.items() if not name.startswith("conveyor-")}
            wrapped = self._envelopes.messages(payload, headers, time_us)
            return [self._message(*one, own) for one in wrapped]
        value = None
        if payload or headers.get(TOMBSTONE) != "true":
            value = encode(payload)
            key = key if self._key is None else _key_in(payload, self._key)
        return [self._message(self._topic, key, value, headers)]

    def _message(
        self, topic: str, key: bytes, value: bytes | None, headers: dict[str, str]
    ) -> dict[str, Any]:
        """Return the producer's arguments."""
        limit, needs_keys = self._destination.limits(topic)
        if needs_keys and not key:
            raise ValueError(f"the record has no key, which the compacted topic {topic} needs")
        message: dict[str, Any] = {"topic": topic, "key": key or None, "value": value}
        size = len(value or b"") + len(key) + OVERHEAD_BYTES
        if headers:
            message["headers"] = {name: text for name, text in headers.items() if name != TOMBSTONE}
            size += sum(len(f"{name}{text}".encode()) + 10 for name, text in headers.items())
        if size > limit:
            raise ValueError(
                f"the message needs {size} bytes, but the limit is {limit}; raise the "
                "topic's max.message.bytes and the option message.max.bytes"
            )
        return message


def _key_in(payload: bytes, field: str) -> bytes:
    """Return a field as tables encode a key: its JSON, without quotes if it is a string."""
    try:
        text = bytes(_fields(payload)[field])
    except (KeyError, ValueError):
        raise ValueError(f"the record has no field {field!r} to use as its key") from None
    if text[:1] == b'"':
        return msgspec.json.decode(text, type=str).encode()
    return b"" if text == b"null" else msgspec.json.format(text, indent=-1)
