"""The service under test, and the user's options."""

from __future__ import annotations

import secrets
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

import grpc.aio

from conveyor_sdk.wire import info_pb2, record_pb2

PIPELINE = "conveyor-check"
"""The pipeline that the calls name. Transactional services store their data under it."""


@dataclass(frozen=True, slots=True)
class Options:
    """The options of `conveyor check-service`.

    Attributes:
        endpoint: The address of the process.
        service: The only service to check, or empty for all.
        kind: The kind of a service at a static endpoint, which is not discovered.
        config: The stage's config.
        samples: Valid records, each serialized and in hexadecimal.
        bad_record: A payload that the service cannot process.
        write: Whether sinks and transactional transforms may be called.
        acknowledge: Whether sources may be told to discard records.
        stop: The ID of the process, if it may be stopped.
        timeout_s: How long to wait for something that must happen.
        quiet_s: How long to watch for something that must not happen.
    """

    endpoint: str
    service: str = ""
    kind: str = ""
    config: Mapping[str, str] = field(default_factory=dict)
    samples: Sequence[str] = ()
    bad_record: str = "{not JSON"
    write: bool = False
    acknowledge: bool = False
    stop: int | None = None
    timeout_s: float = 30.0
    quiet_s: float = 0.5


@dataclass(frozen=True, slots=True)
class Target:
    """One service. Its random incarnation keeps its state apart from that of earlier runs."""

    channel: grpc.aio.Channel
    description: info_pb2.ServiceDescription
    options: Options
    incarnation: int = field(default_factory=lambda: 1 + secrets.randbits(48))

    @property
    def kind(self) -> str:
        """`source`, `transform`, `sink` or `lookup`."""
        return info_pb2.Kind.Name(self.description.kind).removeprefix("KIND_").lower()

    async def expect_stream(self, path: str, request: bytes) -> None:
        """Raise the error, if any, with which a streaming method rejects its first request.

        gRPC loses a stream's status if a write fails, so this sends the request with the call.
        """
        method: grpc.aio.UnaryStreamMultiCallable[bytes, bytes] = self.channel.unary_stream(path)
        call = method(request, timeout=self.options.timeout_s)
        try:
            await call.read()
        except grpc.aio.AioRpcError as error:
            if error.code() is not grpc.StatusCode.DEADLINE_EXCEEDED:
                raise
        finally:
            call.cancel()

    def call(self) -> record_pb2.Call:
        """Return the context of a first delivery."""
        return record_pb2.Call(
            service=self.description.name,
            pipeline=PIPELINE,
            stage=self.description.name,
            assignment_term=1,
            attempt=1,
            config=self.options.config,
            sidecar=PIPELINE,
            incarnation=self.incarnation,
        )
