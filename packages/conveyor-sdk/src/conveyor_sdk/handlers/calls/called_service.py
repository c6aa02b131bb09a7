"""The base class of services that are called with records, and the decoding of calls.

Handlers in a thread and handlers on the event loop share this code, which is written as coroutines.
For plain functions and generators the coroutines never suspend, so `run_unwaiting` runs one to
completion in a single step inside a thread.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import chain
from typing import Any, TypeVar

from conveyor_sdk.carrier import LINEAGE_BYTES
from conveyor_sdk.context import context_of, with_lineages
from conveyor_sdk.errors import CodecError, SdkError
from conveyor_sdk.handlers.calls.call_time import NO_LIMIT, CallTime
from conveyor_sdk.handlers.calls.failures import handler_errors, unreadable
from conveyor_sdk.handlers.calls.record_requests import RecordsRequest
from conveyor_sdk.handlers.definition import Input, Options, Service, input_of
from conveyor_sdk.record import record_of, records_of
from conveyor_sdk.values.codec import decode_all
from conveyor_sdk.wire import info_pb2, record_pb2

T = TypeVar("T")

BATCH_RECORDS_MAX = 100_000
CONCURRENCY_MAX = 64
DECODED_AT_ONCE = 100


class MalformedCall(SdkError):  # noqa: N818 - named for the call
    """The request is inconsistent. No record was handled."""


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits on a handler's calls.

    Attributes:
        batch: The maximum number of records per call. If 0, the sidecar decides.
        batch_bytes: The maximum number of bytes per call. If 0, the sidecar decides.
        concurrency: The number of handlers that run at once, however records are batched. One more
            call may be queued in the process.
    """

    batch: int = 0
    batch_bytes: int = 0
    concurrency: int = 1

    def check(self, service: Service) -> None:
        """Raise a `DefinitionError` for `service` if a limit is out of range."""
        if not 0 <= self.batch <= BATCH_RECORDS_MAX:
            raise service.refused(f"batch={self.batch}: use 0 (no limit) to {BATCH_RECORDS_MAX}")
        if self.batch_bytes < 0:
            raise service.refused(f"batch_bytes={self.batch_bytes}: use 0 (no limit) or more")
        if not 1 <= self.concurrency <= CONCURRENCY_MAX:
            raise service.refused(f"concurrency={self.concurrency}: use 1 to {CONCURRENCY_MAX}")

    def describe(self, description: info_pb2.ServiceDescription) -> None:
        """Add the limits to a service description."""
        description.batch_records_max = self.batch
        description.batch_bytes_max = self.batch_bytes
        description.concurrency_max = self.concurrency + 1


class CalledService(Service, ABC):
    """Base class of the services that the sidecar calls: transforms, sinks and lookups."""

    def __init__(self, function: Any, options: Options, limits: Limits) -> None:
        super().__init__(function, options)
        limits.check(self)
        self.limits = limits
        self.input = self.asks_for()
        self.handler: Callable[..., Any] = function
        """The function to call with records."""

    @property
    def wants_lineage(self) -> bool:
        """Whether calls must include record IDs."""
        return self.input.wants_context

    @cached_property
    def on_loop(self) -> bool:
        """Whether calls run on the process's event loop rather than in a thread."""
        return self.shape.on_loop

    def run_in_thread(self, answer: Coroutine[Any, Any, bytes]) -> bytes:
        """Run an `answer` coroutine in the calling thread, for a service that is not `on_loop`."""
        return run_unwaiting(answer)

    def asks_for(self) -> Input:
        """Inspect the handler's signature.

        Raises:
            DefinitionError: The signature is not supported.
        """
        return input_of(self)

    @abstractmethod
    async def answer(self, request: Any, traceparent: str = "", time: CallTime = NO_LIMIT) -> bytes:
        """Handle a request and return the serialized response.

        This never suspends unless the handler is async.

        Args:
            request: A request for this kind of service.
            traceparent: The W3C trace context of the call, or an empty string.
            time: The call's deadline.

        Raises:
            MalformedCall: The request is inconsistent.
        """

    async def describe(self) -> info_pb2.ServiceDescription:
        """Return the service's entry in the `Describe` response."""
        description = await super().describe()
        self.limits.describe(description)
        return description


@dataclass(frozen=True, slots=True)
class Values:
    """The decoded records of a request.

    Attributes:
        indexes: The indexes of the decoded records in the request.
        values: Their values, in the same order.
        errors: The errors of the records that could not be decoded, by index.
    """

    indexes: Sequence[int]
    values: list[Any]
    errors: dict[int, BaseException]


def read_values(asked: Input, request: RecordsRequest) -> Values:
    """Decode the records of a request.

    Raises:
        MalformedCall: The number of record IDs does not match the number of records.
    """
    _check_lineage(request)
    return _decoded(asked, request.payloads, request.others)


def each_value(
    asked: Input, request: RecordsRequest, errors: dict[int, BaseException]
) -> Iterable[tuple[int, Any]]:
    """Like `read_values`, but return each value with its index, and add the errors to `errors`.

    Only a few records are decoded at a time. Their values are then still in the CPU's cache when
    the handler runs, and are freed before the garbage collector has to visit them.
    """
    _check_lineage(request)
    payloads, others = request.payloads, request.others

    def some(first: int) -> Iterable[tuple[int, Any]]:
        end = first + DECODED_AT_ONCE
        values = _decoded(asked, payloads[first:end], others[first:end])
        if not values.errors:
            return enumerate(values.values, first)
        errors.update({first + index: error for index, error in values.errors.items()})
        return zip([first + index for index in values.indexes], values.values, strict=True)

    return chain.from_iterable(map(some, range(0, len(payloads), DECODED_AT_ONCE)))


def _check_lineage(request: RecordsRequest) -> None:
    count = len(request.payloads)
    if request.lineage and len(request.lineage) != LINEAGE_BYTES * count:
        raise MalformedCall(
            f"lineage has {len(request.lineage)} bytes; {count} records need "
            f"{LINEAGE_BYTES * count}"
        )


def _decoded(asked: Input, payloads: list[bytes], others: list[bytes]) -> Values:
    codec, count = asked.codec, len(payloads)
    if not asked.whole and (decoded := decode_all(codec, payloads)) is not None:
        return Values(range(count), decoded, {})
    if asked.whole and (records := records_of(payloads, others, codec)) is not None:
        return Values(range(count), records, {})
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
        # For example, from a dataclass that validates its fields.
        except handler_errors() as error:
            errors[index] = error
    indexes = range(count) if not errors else [i for i in range(count) if i not in errors]
    return Values(indexes, values, errors)


class Arguments:
    """Builds the keyword arguments of a handler.

    Args:
        service: The called service.
        call: The call's metadata.
        lineage: The IDs of all records of the call.
        traceparent: The W3C trace context of the call, or an empty string.
        given: Additional keyword arguments.

    Attributes:
        place: The index of the current record in a transform of single records, or else None.
    """

    def __init__(
        self,
        service: CalledService,
        call: record_pb2.Call,
        lineage: bytes,
        traceparent: str,
        *,
        given: Mapping[str, object] | None = None,
    ) -> None:
        self.place: int | None = None
        self._given = given or {}
        # Only a call without records gets here with an invalid config, and it runs no handler.
        if service.config is not None and service.config_problem(call.config) is None:
            self._given = {**self._given, **service.config_argument(call.config)}
        self._lineage = lineage
        self._context = context_of(call, (), traceparent) if service.input.wants_context else None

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
    """Run a coroutine that never suspends, and return its result.

    Raises:
        RuntimeError: The coroutine suspended.
    """
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    coroutine.close()
    raise RuntimeError("a plain handler waited for something outside an event loop")
