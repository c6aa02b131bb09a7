"""Any exception from user code becomes an outcome for its record, partition or call."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from functools import partial
from typing import TypeVar

import pytest

from conveyor_sdk import Busy, Partial, PushClient, Reject, Retry, lookup, sink, source, transform
from conveyor_sdk._runtime.workers import Workers
from conveyor_sdk.handlers.calls.called_service import CalledService
from conveyor_sdk.handlers.calls.failures import failure
from conveyor_sdk.handlers.calls.record_requests import (
    RecordsRequest,
    SinkRequest,
    TransformRequest,
)
from conveyor_sdk.handlers.push_source import Pushing
from conveyor_sdk.wire import lookup_pb2, record_pb2, sink_pb2, transform_pb2

RETRY = record_pb2.FAILURE_KIND_RETRY
REJECT = record_pb2.FAILURE_KIND_REJECT
BUSY = record_pb2.FAILURE_KIND_BUSY
CANCELLED = (
    "CancelledError: an awaited operation was cancelled, "
    "for example by a client that lost its connection"
)
Answer = transform_pb2.TransformResponse | sink_pb2.SinkResponse | lookup_pb2.LookupResponse


Kind = TypeVar("Kind", bound=RecordsRequest)


def request_of(kind: type[Kind], *payloads: bytes) -> Kind:
    """Return a request with these records."""
    records = [record_pb2.Record(payload=payload) for payload in payloads]
    return kind.parse(sink_pb2.SinkRequest(records=records).SerializeToString())


async def process(service: CalledService, *payloads: bytes) -> transform_pb2.TransformResponse:
    """Call a transform."""
    data = await service.answer(request_of(TransformRequest, *payloads))
    return transform_pb2.TransformResponse.FromString(data)


async def write(service: CalledService, *payloads: bytes) -> sink_pb2.SinkResponse:
    """Call a sink."""
    data = await service.answer(request_of(SinkRequest, *payloads))
    return sink_pb2.SinkResponse.FromString(data)


async def find(service: CalledService, *keys: bytes) -> lookup_pb2.LookupResponse:
    """Call a lookup."""
    data = await service.answer(lookup_pb2.LookupRequest(keys=keys))
    return lookup_pb2.LookupResponse.FromString(data)


def failed(answer: Answer) -> list[tuple[int, int, str]]:
    """Return the failures of a response."""
    return [(failure.index, failure.kind, failure.reason) for failure in answer.failures]


class MuteError(Exception):
    """An exception whose `__str__` raises."""

    def __str__(self) -> str:
        raise KeyError("text")


class NoPrice(Reject):
    """A Reject subclass that does not call the base constructor."""

    def __init__(self, article: str) -> None:
        self.article = article


@dataclass
class Price:
    """A dataclass that validates its fields."""

    cents: int

    def __post_init__(self) -> None:
        if self.cents < 0:
            raise Reject("below zero")
        1 / self.cents


async def lose_connection() -> None:
    """Await a cancelled future, as happens when a client library loses its connection."""
    waiting = asyncio.get_running_loop().create_future()
    waiting.cancel()
    await waiting


async def reject_in_a_group() -> None:
    """Raise as `TaskGroup` does."""

    async def no_price() -> None:
        raise Reject("no price")

    async with asyncio.TaskGroup() as group:
        group.create_task(no_price())


def raising(error: BaseException) -> Callable[[], object]:
    """Return a function that raises `error`."""

    def function() -> None:
        raise error

    return function


PLAIN = [
    (KeyboardInterrupt(), RETRY, "KeyboardInterrupt"),
    (SystemExit(3), RETRY, "SystemExit: 3"),
    (GeneratorExit(), RETRY, "GeneratorExit"),
    (StopIteration(7), RETRY, "StopIteration: 7"),
    (asyncio.CancelledError(), RETRY, CANCELLED),
    (
        BaseExceptionGroup("two", [SystemExit(1), ValueError()]),
        RETRY,
        "BaseExceptionGroup: two (2 sub-exceptions)",
    ),
    (ExceptionGroup("one", [ValueError("price")]), RETRY, "ValueError: price"),
    (ExceptionGroup("", [Reject("a"), ExceptionGroup("", [Reject("b")])]), REJECT, "a"),
    (MuteError(), RETRY, "MuteError: no message available: str() raised KeyError"),
    (NoPrice("17"), REJECT, "17"),
    (Reject(None), REJECT, "None"),  # type: ignore[arg-type]
    (Busy("full", after=1e300), BUSY, "full"),
]


@pytest.mark.asyncio
@pytest.mark.parametrize(("error", "kind", "reason"), PLAIN, ids=lambda value: repr(value)[:30])
async def test_whatever_a_handler_raises_fails_its_record_alone(
    error: BaseException, kind: int, reason: str
) -> None:
    """The other records succeed, and an unexpected exception carries its stack trace."""

    def handle(value: int) -> int:
        if value == 2:
            raise error
        return value

    @transform(name="changed")
    def changed(value: int) -> int:
        return handle(value)

    @sink(name="written")
    def written(value: int) -> None:
        handle(value)

    for answer in (
        await process(changed, b"1", b"2", b"3"),
        await write(written, b"1", b"2", b"3"),
    ):
        assert failed(answer) == [(1, kind, reason)]
        assert ("Traceback" in answer.failures[0].detail) is (kind == RETRY)


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("accident", "kind", "reason"),
    [(lose_connection, RETRY, CANCELLED), (reject_in_a_group, REJECT, "no price")],
)
async def test_a_handler_that_others_cancel_has_failed(
    accident: Callable[[], object], kind: int, reason: str
) -> None:
    """A cancelled future inside a handler is a failure of the records, in every kind of service."""

    @transform(name="single")
    async def single(value: int) -> int:
        if value == 2:
            await accident()
        return value

    @transform(name="batch")
    async def batch(values: list[int]) -> None:
        await accident()

    @transform(name="streamed")
    async def streamed(value: int) -> AsyncIterator[int]:
        yield value
        await accident()

    @sink(name="stored")
    async def stored(values: list[int]) -> None:
        await accident()

    @lookup(name="known")
    async def known(key: str) -> None:
        await accident()

    @lookup(name="many")
    async def many(keys: list[str]) -> None:
        await accident()

    assert failed(await process(single, b"1", b"2", b"3")) == [(1, kind, reason)]
    both = [(0, kind, reason), (1, kind, reason)]
    for service in (batch, streamed):
        assert failed(await process(service, b"1", b"2")) == both
    assert failed(await write(stored, b"1", b"2")) == both
    for service in (known, many):
        assert failed(await find(service, b"a", b"b")) == both


@pytest.mark.asyncio
async def test_a_call_that_is_given_up_ends() -> None:
    """Cancelling a call cancels its handler and starts no further record."""
    entered = asyncio.Event()
    ended = []

    @sink
    async def endless(value: int) -> None:
        entered.set()
        try:
            await asyncio.Event().wait()
        finally:
            ended.append(value)

    request = request_of(SinkRequest, b"1", b"2")
    call = asyncio.create_task(Workers([endless]).answer(endless, partial(endless.answer, request)))
    await entered.wait()
    call.cancel()
    await asyncio.wait({call}, timeout=5)
    assert call.cancelled()
    assert ended == [1]


@pytest.mark.asyncio
async def test_a_task_group_that_failed_does_not_hide_what_comes_after() -> None:
    """Later failures are reported although Python 3.11 leaves the task marked cancelled."""

    @transform
    async def grouped(value: int) -> int:
        if value == 1:
            await reject_in_a_group()
        if value == 2:
            await lose_connection()
        if value == 3:
            async with asyncio.TaskGroup() as group:
                group.create_task(exit_generator())
        return value

    async def exit_generator() -> None:
        raise GeneratorExit

    request = request_of(TransformRequest, *[str(value).encode() for value in range(5)])
    data = await Workers([grouped]).answer(grouped, partial(grouped.answer, request))
    answer = transform_pb2.TransformResponse.FromString(data)
    assert failed(answer) == [
        (1, REJECT, "no price"),
        (2, RETRY, CANCELLED),
        (3, RETRY, "GeneratorExit"),
    ]
    assert [record.payload for record in answer.records] == [b"0", b"4"]


@pytest.mark.asyncio
async def test_partial_in_a_group_names_its_records() -> None:
    """A Partial inside an exception group fails only the records that it names."""

    @sink
    def stored(values: list[int]) -> None:
        raise ExceptionGroup("", [Partial({1: Reject("duplicate")})])

    assert failed(await write(stored, b"1", b"2", b"3")) == [(1, REJECT, "duplicate")]


@pytest.mark.asyncio
@pytest.mark.parametrize(("error", "shared"), [(KeyError(), True), (Retry("later"), False)])
async def test_what_fails_a_batch_says_that_the_cause_is_unknown(
    error: Exception, shared: bool
) -> None:
    """A failure is shared only if an unexpected exception fails several records."""

    @sink
    def stored(values: list[int]) -> None:
        raise error

    answer = await write(stored, b"1", b"2")
    assert [failure.shared for failure in answer.failures] == [shared, shared]
    assert [failure.shared for failure in (await write(stored, b"1")).failures] == [False]


@pytest.mark.parametrize("failures", [{2: "duplicate"}, {"2": Reject("duplicate")}, {2: Reject}])
def test_a_partial_without_places_and_exceptions_is_refused_where_it_is_made(
    failures: dict[int, Exception],
) -> None:
    """An invalid Partial raises a TypeError that shows the correct form."""
    with pytest.raises(TypeError, match=r"as in Partial\(\{2: Reject"):
        Partial(failures)


@pytest.mark.asyncio
async def test_a_dataclass_that_refuses_its_fields_fails_its_record() -> None:
    """An exception in a dataclass constructor fails only the record being decoded."""

    @sink
    def stored(value: Price) -> None:
        pass

    answer = await write(stored, b'{"cents":1}', b'{"cents":0}', b'{"cents":-1}')
    assert failed(answer) == [
        (1, RETRY, "ZeroDivisionError: division by zero"),
        (2, REJECT, "below zero"),
    ]


def test_a_wish_for_a_pause_is_bounded_by_what_a_sidecar_grants() -> None:
    """The requested retry delay is capped at one hour, so that it fits in the message."""
    assert failure(0, Retry(after=1e300), 0).retry_after.seconds == 3600


@pytest.mark.asyncio
async def test_a_push_source_that_loses_its_connection_is_run_again(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A push source restarts after a failure, unless it fails while stopping."""
    monkeypatch.setattr("conveyor_sdk.handlers.push_source.RESTART_MIN_S", 0.01)
    begun = []

    @source.push
    async def orders(ctx: object) -> None:
        begun.append(1)
        if len(begun) == 1:
            await lose_connection()
        try:
            await asyncio.Event().wait()
        finally:
            raise ConnectionError("cannot say goodbye")

    pushing = Pushing([orders], {})
    pushing.start()
    async with asyncio.timeout(5):
        while len(begun) < 2:
            await asyncio.sleep(0.001)
    await pushing.stop(5)
    assert len(begun) == 2
    assert "source orders failed; restarting in" in caplog.text
    assert "source orders failed while stopping" in caplog.text


@pytest.mark.asyncio
async def test_a_client_whose_sidecar_cannot_be_named_tries_again(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """If the function that returns the sidecar's address raises, `push` reports the error."""
    caplog.set_level(logging.WARNING)
    async with PushClient(
        "orders", sidecar=raising(OSError("no such pod")), patience=0.3
    ) as client:  # type: ignore[arg-type]
        with pytest.raises(Exception, match="OSError: no such pod"):
            await client.push(1)
