"""Converts between JetStream messages and records."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import timedelta
from typing import NamedTuple

from conveyor_connectors.shared.queues.payloads import incoming
from conveyor_connectors.shared.queues.streams import EPOCH
from conveyor_sdk import Record, Reject, Unreadable

SUBJECT_HEADER = "conveyor-nats-subject"
MICROSECOND = timedelta(microseconds=1)
_HEADER_NAME = re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]+")

Message = tuple[bytes, bytes, bytes, bytes]
"""The subject, reply subject, payload and header block, as they were received."""


class Delivery(NamedTuple):
    """The numbers at the end of a message's reply subject."""

    sequence: int
    consumer_sequence: int
    nanoseconds: int
    pending: int

    @classmethod
    def of(cls, message: Message) -> Delivery:
        """Parse a message's reply subject."""
        return cls(*map(int, _numbers(message[1])))


def _numbers(reply: bytes) -> list[bytes]:
    tokens = reply.split(b".")
    return (
        tokens[5:] if len(tokens) == 9 else tokens[7:11]
    )  # The long form adds domain and account.


def items_of(
    messages: list[Message], stream: str, kind: str
) -> list[tuple[Record[bytes] | Unreadable, int]]:
    """Return what the source yields for each message, with its stream sequence."""
    items = []
    for subject, reply, payload, block in messages:
        numbers = _numbers(reply)
        sequence, time = int(numbers[0]), EPOCH + int(numbers[2]) // 1000 * MICROSECOND
        record = Record(payload, subject, "", None, time)
        headers: dict[str, str] = record.headers  # type: ignore[assignment]  # Skips validation.
        if block:
            headers.update(parse_headers(block))
        headers[SUBJECT_HEADER] = subject.decode("utf-8", "backslashreplace")
        items.append((incoming(record, kind, f"message {sequence} of {stream}"), sequence))
    return items


def parse_headers(block: bytes) -> dict[str, str]:
    """Parse any header block. The values of a repeated name are joined with commas."""
    headers: dict[str, str] = {}
    for line in filter(None, block.decode(errors="backslashreplace").split("\r\n")[1:]):
        name, _, value = line.partition(":")
        headers[name] = f"{headers[name]}, {value.strip()}" if name in headers else value.strip()
    return headers


def headers_to_send(headers: Mapping[str, str]) -> dict[str, str]:
    """Return a record's headers without those that instruct the server, such as `Nats-Rollup`.

    Raises:
        Reject: NATS cannot represent a header.
    """
    kept = {}
    for name, value in headers.items():
        if name == SUBJECT_HEADER or name.lower().startswith("nats-"):
            continue
        if not _HEADER_NAME.fullmatch(name) or "\n" in value or "\r" in value:
            raise Reject(
                f"NATS cannot send the header {name!r}: the name must be valid in HTTP, and the "
                "value must be one line"
            )
        kept[name] = value
    return kept
