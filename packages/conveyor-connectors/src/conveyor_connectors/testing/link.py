"""`Link`, a sidecar's connection to the service of one stage."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

import grpc

from conveyor_connectors.testing.background import Background
from conveyor_sdk.wire import info_pb2, record_pb2


@dataclass(frozen=True, slots=True)
class Link:
    """What is needed to read from a service or to call it.

    Attributes:
        background: The event loop of `channel`.
        channel: The connection to the service's process.
        call: The context that every request carries.
        description: What the service promises.
        terms: Yields a higher assignment term each time.
        reasons: Collects the text of every failure.
    """

    background: Background
    channel: grpc.aio.Channel
    call: record_pb2.Call
    description: info_pb2.ServiceDescription
    terms: Iterator[int]
    reasons: list[str]

    def new_call(self) -> record_pb2.Call:
        """Return a copy of `call`."""
        call = record_pb2.Call()
        call.CopyFrom(self.call)
        return call
