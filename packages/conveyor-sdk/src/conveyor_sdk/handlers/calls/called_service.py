"""A call of a sidecar as its handler sees it: values that could be read, and the context.

Handlers that run in a thread and handlers that run on the event loop share their code. It is
written as coroutines; for plain functions and generators these never wait, so `run_unwaiting`
drives one to its end inside a thread, in one step.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, TypeVar

from conveyor_sdk.carrier import LINEAGE_BYTES
from conveyor_sdk.context import context_of, with_lineages
from conveyor_sdk.errors import CodecError, SdkError
from conveyor_sdk.handlers.calls.call_time import NO_LIMIT, CallTime
from conveyor_sdk.handlers.calls.failures import handler_errors, unreadable
from conveyor_sdk.handlers.calls.record_requests import RecordsRequest
from conveyor_sdk.handlers.definition import Input, Options, Service, input_of
from conveyor_sdk.record import record_of
from conveyor_sdk.values.codec import decode_all
from conveyor_sdk.wire import info_pb2, record_pb2

T = TypeVar("T")

BATCH_RECORDS_MAX = 100_000
CONCURRENCY_MAX = 64


class MalformedCall(SdkError):  # noqa: N818 - it names what the call is
    """The request contradicts itself; nothing was handled."""


@dataclass(frozen=True, slots=True)
class Limits:
    """How much of the handler's work may be asked for at once.

    Attributes:
        batch: Records in one call; 0 leaves it to the sidecar.
        batch_bytes: Bytes in one call; 0 leaves it to the sidecar.
        concurrency: Handlers that run at the same time, whatever the calls look like. One more
            call may wait in the process.
    """

    batch: int = 0
    batch_bytes: int = 0
    concurrency: int = 1

    def check(self, service: Service) -> None:
        """Refuse numbers that make no sense, with the service's error."""
        if not 0 <= self.batch <= BATCH_RECORDS_MAX:
            raise service.refused(f"batch={self.batch}: use 0 (no limit) to {BATCH_RECORDS_MAX}")
        if self.batch_bytes < 0:
            raise service.refused(f"batch_bytes={self.batch_bytes}: use 0 (no limit) or more")
        if not 1 <= self.concurrency <= CONCURRENCY_MAX:
            raise service.refused(f"concurrency={self.concurrency}: use 1 to {CONCURRENCY_MAX}")

    def describe(self, description: info_pb2.ServiceDescription) -> None:
        """Put the limits into a description."""
        description.batch_records_max = self.batch
        description.batch_bytes_max = self.batch_bytes
        description.concurrency_max = self.concurrency + 1


class CalledService(Service, ABC):
    """A service that is handed records: what transforms and sinks have in common."""

    def __init__(self, function: Any, options: Options, limits: Limits) -> None:
        super().__init__(function, options)
        limits.check(self)
        self.limits = limits
        self.input = self.asks_for()
        self.handler: Callable[..., Any] = function
        """What is called with records."""

    @property
    def wants_lineage(self) -> bool:
        """Whether it needs that of the records of a call."""
        return self.input.wants_context

    @cached_property
    def on_loop(self) -> bool:
        """Whether it answers on the event loop of the process; else in a thread."""
        return self.shape.on_loop

    def run_in_thread(self, answer: Coroutine[Any, Any, bytes]) -> bytes:
        """Return an answer that is not made `on_loop`; the thread is the caller's."""
        return run_unwaiting(answer)

    def asks_for(self) -> Input:
        """Return what the function takes.

        Raises:
            DefinitionError: It cannot be given.
        """
        return input_of(self)

    @abstractmethod
    async def answer(self, request: Any, traceparent: str = "", time: CallTime = NO_LIMIT) -> bytes:
        """Return the serialized answer to a request; never waits unless the handler is async.

        Args:
            request: The kind's.
            traceparent: W3C trace context of the call, or empty.
            time: Says when to begin with no further record.

        Raises:
            MalformedCall: The request contradicts itself.
        """

    async def describe(self) -> info_pb2.ServiceDescription:
        """Return what `Describe` says of it."""
        description = await super().describe()
        self.limits.describe(description)
        return description


@dataclass(frozen=True, slots=True)
class Values:
    """The records of a request that could be read.

    Attributes:
        indexes: Their places in the request.
        values: What the handler gets, in the same order.
        errors: The records that could not be read, by place.
    """

    indexes: Sequence[int]
    values: list[Any]
    errors: dict[int, BaseException]


def read_values(asked: Input, request: RecordsRequest) -> Values:
    """Read the records of a request.

    Raises:
        MalformedCall: The lineage is not that of the records.
    """
    payloads, others, codec = request.payloads, request.others, asked.codec
    count = len(payloads)
    if request.lineage and len(request.lineage) != LINEAGE_BYTES * count:
        raise MalformedCall(
            f"lineage has {len(request.lineage)} bytes; {count} records need "
            f"{LINEAGE_BYTES * count}"
        )
    if not asked.whole and (decoded := decode_all(codec, payloads)) is not None:
        return Values(range(count), decoded, {})
    values: list[object] = []
    errors: dict[int, BaseException] = {}
    for index, payload in enumerate(payloads):
        try:
            if asked.whole:
                values.append(record_of(payload, others[index] if others else b"", codec))
            else:
                values.append(codec(payload))
        except CodecError as error:
            errors[index] = unreadable(error)
        except handler_errors() as error:  # of a dataclass that checks its fields
            errors[index] = error
    indexes = range(count) if not errors else [i for i in range(count) if i not in errors]
    return Values(indexes, values, errors)


class Arguments:
    """Makes the keyword arguments of a handler.

    Args:
        wants_context: It has a parameter `ctx`.
        call: That it is in.
        lineage: Of all records of the call.
        traceparent: W3C trace context of the call, or empty.
        given: What else the handler gets by name.

    Attributes:
        place: Of the record that a transform of single records has; else None.
    """

    def __init__(
        self,
        wants_context: bool,
        call: record_pb2.Call,
        lineage: bytes,
        traceparent: str,
        *,
        given: Mapping[str, object] | None = None,
    ) -> None:
        self.place: int | None = None
        self._given = given or {}
        self._lineage = lineage
        self._context = context_of(call, (), traceparent) if wants_context else None

    @property
    def of_all(self) -> Mapping[str, Any] | None:
        """The keyword arguments, if they are the same for all records."""
        return self._given if self._context is None else None

    def of(self, indexes: Sequence[int]) -> Mapping[str, Any]:
        """Return the keyword arguments for a call with the records at `indexes`."""
        if self._context is None:
            return self._given
        lineage, size = self._lineage, LINEAGE_BYTES
        lineages = [lineage[size * index : size * index + size] for index in indexes]
        return {**self._given, "ctx": with_lineages(self._context, lineages)}


def run_unwaiting(coroutine: Coroutine[Any, Any, T]) -> T:
    """Return the result of a coroutine that never waits.

    Raises:
        RuntimeError: It waited.
    """
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    coroutine.close()
    raise RuntimeError("a plain handler waited for something outside an event loop")
