"""Kafka messages as records, and the headers that carry what one of the two cannot."""

from __future__ import annotations

import logging
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, cast

from conveyor_sdk.record import Record

if TYPE_CHECKING:
    from confluent_kafka import Message

TOMBSTONE = "conveyor-tombstone"
"""On a record with an empty value: the message's value is null."""
EVENT_TIME = "conveyor-event-time"
"""On a message whose timestamp is the time of writing: the event time, in Unix milliseconds."""
RAW_TIMESTAMP = "conveyor-kafka-timestamp"
"""On a record without an event time: the message's timestamp, which is no date."""
LOST_HEADERS = "conveyor-kafka-headers"
"""On a record whose message has headers that the client cannot read."""
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
MILLISECOND = timedelta(milliseconds=1)

_log = logging.getLogger("conveyor_sdk.kafka")


class RecordMaker:
    """Converts the messages of a topic. Invalid metadata never stops it, and is logged once."""

    def __init__(self) -> None:
        self._logged: set[str] = set()

    def record(self, message: Message) -> Record[bytes]:
        """Return a message's value, key, headers and time."""
        headers, value = self._headers(message), message.value()
        if value is None:
            headers[TOMBSTONE] = "true"
        event_time = self._event_time(message, headers)
        return Record(value or b"", message.key(), headers=headers, event_time=event_time)

    def _headers(self, message: Message) -> dict[str, str]:
        try:
            pairs = cast("list[tuple[str, bytes | None]]", message.headers() or [])
        except (UnicodeDecodeError, SystemError):  # the client wraps the first in the second
            self._warn(message, LOST_HEADERS, "has a header name that is not UTF-8", "headers")
            return {LOST_HEADERS: "unreadable"}
        return {name: (value or b"").decode(errors="backslashreplace") for name, value in pairs}

    def _event_time(self, message: Message, headers: dict[str, str]) -> datetime | None:
        if EVENT_TIME in headers and (carried := _time(headers[EVENT_TIME])) is not None:
            del headers[EVENT_TIME]
            return carried
        kind, milliseconds = message.timestamp()
        if not kind or milliseconds == -1:
            return None
        time = _time(milliseconds)
        if time is None:
            headers[RAW_TIMESTAMP] = str(milliseconds)
            problem = f"has the timestamp {milliseconds}, which is no date in milliseconds"
            self._warn(message, RAW_TIMESTAMP, problem, "an event time")
        return time

    def _warn(self, message: Message, header: str, problem: str, without: str) -> None:
        if header not in self._logged:
            self._logged.add(header)
            _log.warning(
                "The message at offset %s of %s, partition %s, %s. Such messages are delivered"
                " without %s, and marked with the header %s. Check their producer.",
                *(message.offset(), message.topic(), message.partition(), problem, without, header),
            )


def _time(milliseconds: int | str) -> datetime | None:
    try:
        return EPOCH + int(milliseconds) * MILLISECOND
    except (OverflowError, ValueError):
        return None
