"""The `stdout` sink."""

from __future__ import annotations

import os
import select
import sys

import msgspec

from conveyor_connectors.connector import Connector, ConnectorType
from conveyor_connectors.fields import Flag
from conveyor_connectors.stage import Stage
from conveyor_sdk import Busy, Record, Sink, sink

BLOCKED_S = 1.0


class StdoutSink(Connector):
    r"""Prints each record as one line of JSON on the standard output of the connector host.

    Text that is not JSON is printed as a JSON string, with `\xNN` for bytes that are not UTF-8.
    Delivery is at least once.
    """

    connector_type = ConnectorType("stdout", "sink")
    guarantee = "at least once"
    example = "metadata: true"

    metadata: Flag = False
    """Wrap each value in an object with the record's key, type, headers and event time."""

    def build(self, stage: Stage) -> Sink:
        """Return the sink."""

        @sink(name=stage.service)
        def stdout(records: list[Record[bytes]]) -> None:
            descriptor = sys.stdout.fileno()
            if not select.select([], [descriptor], [], BLOCKED_S)[1]:
                raise Busy("standard output is blocked; check the program that reads it")
            pending = memoryview(b"".join(self._line(record) + b"\n" for record in records))
            try:
                while pending:
                    pending = pending[os.write(descriptor, pending) :]
            except OSError as error:
                raise Busy(f"cannot write to standard output: {error.strerror}") from None

        return stdout

    def _line(self, record: Record[bytes]) -> bytes:
        try:
            record.value.decode()
            value = msgspec.json.format(record.value, indent=-1)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            value = msgspec.json.encode(record.value.decode(errors="backslashreplace"))
        if not self.metadata:
            return value
        return msgspec.json.encode(
            {
                "key": record.key.decode(errors="backslashreplace"),
                "type": record.type,
                "headers": dict(record.headers),
                "eventTime": record.event_time,
                "value": msgspec.Raw(value),
            }
        )
