"""Chooses the timestamps of the messages that a sink writes.

Kafka's retention goes by message timestamps, so it deletes a backfill with old timestamps at once.
A message that does not get its event time as its timestamp gets the time of writing, and carries
the event time in a header, which `KafkaTopic` reads.
"""

from __future__ import annotations

import math
import time
from collections.abc import Mapping, Sequence
from typing import Any, Literal, get_args

from conveyor_sdk.errors import DefinitionError
from conveyor_sdk.readers.kafka.client import Client
from conveyor_sdk.readers.kafka.records import EVENT_TIME

Mode = Literal["auto", "event-time", "write-time"]
REFRESH_S = 60.0
"""How long a topic's retention is cached."""
UNKNOWN_RETENTION_MS = 2 * 3_600_000
"""Assumed for a topic whose settings cannot be read."""


class Timestamps:
    """Applies a timestamp mode. `auto` retains a message for at least half of `retention.ms`.

    Raises:
        DefinitionError: The mode is unknown.
    """

    def __init__(self, client: Client, mode: Mode) -> None:
        if mode not in get_args(Mode):
            raise DefinitionError(
                f"KafkaDestination: timestamps={mode!r}: use auto, event-time or write-time"
            )
        self._client = client
        self._mode = mode
        self._retentions_ms: dict[str, float] = {}
        self._refresh_at = 0.0
        self._logged: set[str] = set()

    def applied(self, messages: Sequence[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
        """Return messages, whose timestamps are their event times, as they are to be sent.

        Raises:
            KafkaException: Kafka is unavailable.
        """
        if time.monotonic() > self._refresh_at:
            self._retentions_ms.clear()
            self._refresh_at = time.monotonic() + REFRESH_S
        now_ms = time.time() * 1000
        return [
            one if "timestamp" not in one or self._keeps(one, now_ms) else _with_header(one)
            for one in messages
        ]

    def _keeps(self, message: Mapping[str, Any], now_ms: float) -> bool:
        topic, timestamp = message["topic"], message["timestamp"]
        if timestamp <= 0 or self._mode == "write-time":  # 0 means "now" to librdkafka
            return False
        if self._mode == "event-time" or now_ms - timestamp <= self._retention_ms(topic) / 2:
            return True
        if topic not in self._logged:
            self._logged.add(topic)
            self._client.log.warning(
                "Event times for topic %s are older than half of its retention.ms (%d, assumed if"
                " DescribeConfigs is denied). So that Kafka retains these messages, they get the"
                " time of writing as their timestamp, and the header %s. To choose otherwise, set"
                " KafkaDestination(timestamps=...).",
                *(topic, self._retention_ms(topic), EVENT_TIME),
            )
        return False

    def _retention_ms(self, topic: str) -> float:
        if topic not in self._retentions_ms:
            settings = self._client.settings(topic)
            retention = int(settings.get("retention.ms", UNKNOWN_RETENTION_MS))
            expires = retention >= 0 and "delete" in settings.get("cleanup.policy", "delete")
            self._retentions_ms[topic] = retention if expires else math.inf
        return self._retentions_ms[topic]


def _with_header(message: Mapping[str, Any]) -> Mapping[str, Any]:
    changed = dict(message)
    changed["headers"] = {**message.get("headers", {}), EVENT_TIME: str(changed.pop("timestamp"))}
    return changed
