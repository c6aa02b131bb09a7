"""Writes records to a topic for the `kafka` sink."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec
import pyarrow as pa

from conveyor_connectors.batch_sinks import json_records
from conveyor_connectors.column_types import HEADER
from conveyor_connectors.kafka.encoding import Encode, Encoder, json_value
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


class TopicDestination(KafkaDestination):
    """One topic. If it is missing, that is an outage and not a fault of the records.

    Attributes:
        topic: The topic's name.
        bytes_max: The size limit of a message, as of the current transaction.
        needs_keys: Whether the topic is compacted.
    """

    def __init__(self, client: Client, topic: str, dedup_topic: str, timestamps: Mode) -> None:
        super().__init__(client, dedup_topic=dedup_topic, timestamps=timestamps)
        self.topic, self.bytes_max, self.needs_keys = topic, self._bytes_max, False
        self._refresh_at = 0.0

    def written(self, stage: str) -> Sequence[Run]:
        """See `KafkaDestination`. Every transaction begins with this."""
        if time.monotonic() >= self._refresh_at:
            with self._faults(stage):
                self._refresh()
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
                self._refresh()
            raise

    def _refresh(self) -> None:
        self._refresh_at = 0
        if not self.client.partitions(self.topic):
            raise Busy(f"Kafka has no topic {self.topic}; create it", after=1)
        settings = self.client.settings(self.topic)
        limit = int(settings.get("max.message.bytes", self._bytes_max))
        self.bytes_max = min(self._bytes_max, limit)
        # The limit also applies to batches, and librdkafka does not split one that Kafka rejects.
        self.client.config = {**self.client.config, "message.max.bytes": max(self.bytes_max, 1000)}
        self.needs_keys = "compact" in settings.get("cleanup.policy", "")
        self._refresh_at = time.monotonic() + REFRESH_S


class TopicWriter:
    """Converts records to messages.

    Kafka fails a whole transaction for one invalid message, so the writer rejects those first.

    Args:
        destination: The topic.
        key: The field that holds the key, or None to use the record's key.
        encoder: For a format with a schema.
        is_raw: Whether payloads need not be JSON.
    """

    def __init__(
        self,
        destination: TopicDestination,
        key: str | None,
        encoder: Encoder | None,
        *,
        is_raw: bool,
    ) -> None:
        self._destination, self._topic = destination, destination.topic
        self._key, self._encoder = key, encoder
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
                message = self._message(payloads[index], keys[index], headers[place], encode)
            except ValueError as error:
                faults.setdefault(index, str(error))
                continue
            if times[index] is not None:
                message["timestamp"] = times[index] // 1000
            messages.append(message)
        if faults:
            raise Partial({index: Reject(reason) for index, reason in faults.items()})
        db.written += messages

    def _message(
        self, payload: bytes, key: bytes, headers: dict[str, str], encode: Encode
    ) -> dict[str, Any]:
        """Return the producer's arguments."""
        value = None
        if payload or headers.get(TOMBSTONE) != "true":
            value = encode(payload)
            key = key if self._key is None else _key_in(payload, self._key)
        if self._destination.needs_keys and not key:
            raise ValueError(
                f"the record has no key, which the compacted topic {self._topic} needs"
            )
        message: dict[str, Any] = {"topic": self._topic, "key": key or None, "value": value}
        size = len(value or b"") + len(key) + OVERHEAD_BYTES
        if headers:
            message["headers"] = {name: text for name, text in headers.items() if name != TOMBSTONE}
            size += sum(len(f"{name}{text}".encode()) + 10 for name, text in headers.items())
        if size > (limit := self._destination.bytes_max):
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
