"""Converts Kafka messages to records, and defines the headers that bridge the two."""

from __future__ import annotations

import logging
from datetime import UTC, datetime, timedelta
from operator import methodcaller
from typing import TYPE_CHECKING, cast

from conveyor_sdk.record import Record

if TYPE_CHECKING:
    from confluent_kafka import Message

    Headers = list[tuple[str, bytes | None]]

TOMBSTONE = "conveyor-tombstone"
"""On a record with an empty value: the message's value is null."""
EVENT_TIME = "conveyor-event-time"
"""On a message whose timestamp is the time of writing: the event time, in Unix milliseconds."""
RAW_TIMESTAMP = "conveyor-kafka-timestamp"
"""On a record without an event time: the message's timestamp, which is not a valid date."""
LOST_HEADERS = "conveyor-kafka-headers"
"""On a record whose message has headers that the client cannot read."""
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
MILLISECOND = timedelta(milliseconds=1)

_headers_of = methodcaller("headers")
"""For a name that is not UTF-8, the client sets an exception but returns a list with a NULL item.
This call raises `SystemError` then. A direct call, once CPython has specialized it, does not check
the result, and reading the list crashes the process.
"""
_assign = object.__setattr__
_log = logging.getLogger("conveyor_sdk.kafka")


class RecordMaker:
    """Converts the messages of a topic. Invalid metadata never stops it, and is logged once."""

    def __init__(self) -> None:
        self._logged: set[str] = set()
        self._milliseconds = -1
        self._time: datetime | None = None

    def record(self, message: Message) -> Record[bytes]:
        """Return a message's value, key, headers and time."""
        value = message.value()
        record = Record(value or b"")
        headers = cast("dict[str, str]", record.headers)
        try:
            for name, data in cast("Headers", _headers_of(message) or ()):
                headers[name] = (data or b"").decode(errors="backslashreplace")
        except (UnicodeDecodeError, SystemError):
            self._warn(message, LOST_HEADERS, "has a header name that is not UTF-8", "headers")
            headers[LOST_HEADERS] = "unreadable"
        if value is None:
            headers[TOMBSTONE] = "true"
        # These are valid by construction, so the checks of `Record` would only cost time.
        _assign(record, "key", message.key() or b"")
        _assign(record, "event_time", self._event_time(message, headers))
        return record

    def _event_time(self, message: Message, headers: dict[str, str]) -> datetime | None:
        if EVENT_TIME in headers and (carried := _time(headers[EVENT_TIME])) is not None:
            del headers[EVENT_TIME]
            return carried
        kind, milliseconds = message.timestamp()
        if not kind or milliseconds == -1:
            return None
        if milliseconds != self._milliseconds:  # in a busy topic, neighbours share a timestamp
            self._milliseconds, self._time = milliseconds, _time(milliseconds)
        if self._time is None:
            headers[RAW_TIMESTAMP] = str(milliseconds)
            problem = f"has the timestamp {milliseconds}, which is not a valid date in milliseconds"
            self._warn(message, RAW_TIMESTAMP, problem, "an event time")
        return self._time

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
