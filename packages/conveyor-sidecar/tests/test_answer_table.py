"""Every row of the tables in docs/error-handling.md, checked against real services.

Each row has a handler that responds that way whenever record 7 is in a call. The expected result
for that record, the other records and the service is read from the table.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import grpc
import grpc.aio
import pytest
from google.protobuf.any_pb2 import Any
from google.protobuf.duration_pb2 import Duration

from conveyor_sdk import Busy, Reject, Retry, Server, sink, source
from conveyor_sdk.wire import info_pb2, record_pb2, sink_pb2
from conveyor_sidecar.dead_letters import DeadLetter, read_dead_letters

PAGE = Path(__file__).parents[3] / "docs" / "error-handling.md"
COUNT, SPECIAL, REFUSALS = 10, 7, 6
ATTEMPTS = 3

Context = grpc.aio.ServicerContext
Answer = Callable[[Context], Awaitable[bytes]]


@source(name="numbers", bounded=True)
async def numbers(resume: int | None) -> AsyncIterator[tuple[int, int]]:
    for number in range(resume or 0, COUNT):
        yield number, number + 1


@source(name="numbers", bounded=True)
async def large_numbers(resume: int | None) -> AsyncIterator[tuple[str, int]]:
    """Yield strings of digits: one exceeds the limit alone, and the others only together."""
    for number in range(resume or 0, COUNT):
        yield str(number) * (LIMIT if number == SPECIAL else LIMIT // 4), number + 1


def status(
    code: str, text: str, trailers: tuple[tuple[str, str | bytes], ...] = ()
) -> Callable[[Context], Awaitable[bytes]]:
    async def answer(context: Context) -> bytes:
        context.set_trailing_metadata(trailers)
        await context.abort(grpc.StatusCode[code], text)
        raise AssertionError

    return answer


def failure(kind: record_pb2.FailureKind.ValueType) -> record_pb2.Failure:
    return record_pb2.Failure(kind=kind, reason="not this one")


def retry_info() -> bytes:
    """Return a `google.rpc.Status` whose details request a pause of 5 ms."""
    delay = Duration(nanos=5_000_000).SerializeToString()
    info = Any(
        type_url="type.googleapis.com/google.rpc.RetryInfo",
        value=b"\x0a" + bytes([len(delay)]) + delay,
    ).SerializeToString()
    return b"\x08\x08\x1a" + bytes([len(info)]) + info


async def silent(context: Context) -> bytes:
    await asyncio.sleep(60)
    return b""


async def garbage(context: Context) -> bytes:
    return b"\xff\xff\xff"


async def stranger(context: Context) -> bytes:
    answer = sink_pb2.SinkResponse(failures=[record_pb2.Failure(index=COUNT + 1)])
    return answer.SerializeToString()


async def large_answer(context: Context) -> bytes:
    return sink_pb2.SinkResponse(
        failures=[record_pb2.Failure(detail="x" * LIMIT)]
    ).SerializeToString()


LIMIT = 64 * 1024
"""The message size limit of the sinks in this file, in bytes."""
PASSED_ON = (
    "failed to connect to all addresses; last error: UNKNOWN: ipv4:127.0.0.1:9: "
    "Failed to connect to remote host: connect: Connection refused (111)"
)
Case = Answer | record_pb2.Failure | str
CASES: dict[tuple[str, str], list[Case]] = {
    ("`Failure` of kind `RETRY`", "handler"): [failure(record_pb2.FAILURE_KIND_RETRY)],
    ("`Failure` of kind `REJECT`", "handler"): [failure(record_pb2.FAILURE_KIND_REJECT)],
    ("`Failure` of kind `BUSY`", "handler"): [failure(record_pb2.FAILURE_KIND_BUSY)],
    ("`INTERNAL`, `UNKNOWN` or any status not listed here", "handler"): [
        status("INTERNAL", "a bug"),
        status("UNKNOWN", ""),
        status("ABORTED", "a conflict"),
        status("OUT_OF_RANGE", "no such page"),
    ],
    ("`UNIMPLEMENTED`", "handler"): [
        # The handler propagates this from its own call.
        status("UNIMPLEMENTED", "Method not found!"),
        status("UNIMPLEMENTED", "unknown method Save for service acme.Shop"),
        status("UNIMPLEMENTED", "nobody has written this case yet"),
    ],
    ("`UNIMPLEMENTED`, because the method is missing", "server"): ["no method"],
    ("`UNAUTHENTICATED`", "handler"): [status("UNAUTHENTICATED", "the shop's key is old")],
    # See test_local_token.py.
    ("`UNAUTHENTICATED`, because the token is wrong", "server"): [],
    ("`CANCELLED`", "handler"): [status("CANCELLED", "CANCELLED")],
    ("`DEADLINE_EXCEEDED` before the stage's timeout", "handler"): [
        status("DEADLINE_EXCEEDED", "Deadline Exceeded")
    ],
    ("`UNAVAILABLE` with a custom message", "handler"): [
        status("UNAVAILABLE", "the database is unavailable")
    ],
    ("`UNAVAILABLE` propagated from an outgoing call", "gRPC library"): [
        status("UNAVAILABLE", PASSED_ON)
    ],
    ("`RESOURCE_EXHAUSTED` with a custom message", "handler"): [
        status("RESOURCE_EXHAUSTED", "quota of 100 writes a second")
    ],
    ("`RESOURCE_EXHAUSTED` with `grpc-retry-pushback-ms` or `RetryInfo`", "handler"): [
        status("RESOURCE_EXHAUSTED", "", (("grpc-retry-pushback-ms", "5"),)),
        status("RESOURCE_EXHAUSTED", "", (("grpc-status-details-bin", retry_info()),)),
    ],
    ("`RESOURCE_EXHAUSTED`, because the status message is too long", "gRPC library"): [
        status("INTERNAL", "ж" * 4_096)
    ],
    ("`RESOURCE_EXHAUSTED`, because the request is too large", "gRPC library"): ["large"],
    ("`RESOURCE_EXHAUSTED`, because the response is too large", "gRPC library"): [large_answer],
    ("None within the stage's timeout", "process"): [silent],
    ("None, because the process died", "process"): [],  # See test_mortal_services.py.
    ("A malformed response", "handler"): [garbage],
    ("A response about records that were not in the call", "handler"): [stranger],
}


def table() -> dict[tuple[str, str], str]:
    """Return the documented result of each response and its origin."""
    return {(response, origin): result for response, origin, result in rows("Response")}


def exceptions() -> dict[str, str]:
    """Return the documented result of each exception."""
    return {raised: result for raised, result, _ in rows("The handler raises")}


def rows(first_column: str) -> list[list[str]]:
    """Return the body of the page's table whose first column has this name."""
    text = PAGE.read_text().partition(f"\n| {first_column} |")[2].partition("\n\n")[0]
    return [[cell.strip() for cell in line[1:-1].split("|")] for line in text.splitlines()[2:]]


RAISED: dict[str, list[Exception]] = {
    "`Retry`": [Retry("later")],
    "`Reject`": [Reject("never")],
    "`Busy`": [Busy("the shop is closed", after=0.001)],
    "Any other exception": [NotImplementedError(), KeyError("price")],
    "An error from its own gRPC call, with any status": [
        grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata(), "Method not found!")
        for code in (
            grpc.StatusCode.UNIMPLEMENTED,
            grpc.StatusCode.CANCELLED,
            grpc.StatusCode.RESOURCE_EXHAUSTED,
            grpc.StatusCode.UNAVAILABLE,
        )
    ],
}


def test_each_line_of_the_tables_is_tried() -> None:
    """The cases here match the rows of the tables exactly."""
    assert set(CASES) == set(table())
    assert set(RAISED) == set(exceptions())


class Shop:
    """A plain gRPC sink that gives the configured response to calls with record 7."""

    def __init__(self, case: Case, times: int) -> None:
        self.case = case
        self.left = times
        self.written: list[int] = []

    async def write(self, data: bytes, context: Context) -> bytes:
        request = sink_pb2.SinkRequest.FromString(data)
        values = [int(record.payload[:1]) for record in request.records]
        answer = sink_pb2.SinkResponse()
        if SPECIAL in values and self.left:
            self.left -= 1
            if not isinstance(self.case, record_pb2.Failure):
                assert callable(self.case)
                return await self.case(context)
            answer.failures.add().CopyFrom(self.case)
            answer.failures[0].index = values.index(SPECIAL)
            values.remove(SPECIAL)
        self.written += values
        return answer.SerializeToString()

    def add(self, server: grpc.aio.Server) -> None:
        """Add the sink to a server, unless the case is a missing method."""
        if self.case == "no method":
            return
        handlers = {"Write": grpc.unary_unary_rpc_method_handler(self.write)}
        server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler("conveyor.service.v1.Sink", handlers),)
        )


def letters(path: Path) -> list[DeadLetter]:
    return [one for one in read_dead_letters(path) if isinstance(one, DeadLetter)]


def pipeline(timeout: str) -> dict[str, object]:
    retry = {"attempts": ATTEMPTS, "backoff": "1ms", "max": "5ms"}
    stages = [
        {"id": "numbers", "source": "numbers"},
        {"id": "shop", "sink": "shop", "retry": retry, "timeout": timeout},
    ]
    return {"spec": {"stages": stages}}


LISTED = ["conveyor.service.v1.ServiceInfo", "conveyor.service.v1.Sink"]


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("line", "case"),
    [
        pytest.param(line, case, id=f"{line[0]} by {line[1]} {number}")
        for line, cases in CASES.items()
        for number, case in enumerate(cases)
    ],
)
async def test_a_record_s_answer_decides_about_the_record(
    router, sidecar, serve, tmp_path, line: tuple[str, str], case: Case
) -> None:
    record = table()[line]
    shop = Shop(case, REFUSALS if record == "wait" else 1_000)
    described = info_pb2.ServiceDescription(name="shop", kind=info_pb2.KIND_SINK)
    limits = [(f"grpc.max_{way}_message_length", LIMIT) for way in ("send", "receive")]
    port = await serve(LISTED, [described], shop.add, options=limits)
    document = pipeline("300ms" if case is silent else "20s")

    def said() -> str:
        return "".join([one.reason for one in router.sidecars["b"].services])

    async with Server([large_numbers if case == "large" else numbers]) as first:
        await sidecar("a", first.port)
        await sidecar("b", port)
        await router.until(lambda: len(router.sidecars) == 2)
        await router.apply(document)
        if record == "withdraw":
            await router.until(said)
            assert "does not implement Sink" in said()
            assert not letters(tmp_path / "b" / "dead-letters" / "default~p")
            return
        await router.until(lambda: any(one.finished for one in router.positions.values()))
    assert not said()
    dead = letters(tmp_path / "b" / "dead-letters" / "default~p")
    others = [number for number in range(COUNT) if number != SPECIAL]
    if record == "wait":
        assert (sorted(shop.written), dead, shop.left) == (list(range(COUNT)), [], 0)
        return
    assert sorted(shop.written) == others
    (letter,) = dead
    assert str(SPECIAL).encode() in letter.record[-2:]
    assert ("too large for the service" in letter.reason) == ("too large" in line[0])
    assert letter.attempts == (1 if record == "dead letter" else ATTEMPTS)


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("line", "error"),
    [
        pytest.param(line, error, id=f"{line} {number}")
        for line, errors in RAISED.items()
        for number, error in enumerate(errors)
    ],
)
async def test_what_a_handler_raises_decides_about_its_record(
    router, sidecar, tmp_path, line: str, error: Exception
) -> None:
    """Exceptions in a conveyor-sdk handler have the documented results."""
    record = exceptions()[line]
    left = REFUSALS if record == "wait" else 1_000
    written: list[int] = []

    @sink(name="shop")
    async def shop(value: int) -> None:
        nonlocal left
        if value == SPECIAL and left:
            left -= 1
            raise error
        written.append(value)

    async with Server([numbers]) as first, Server([shop]) as second:
        await sidecar("a", first.port)
        await sidecar("b", second.port)
        await router.until(lambda: len(router.sidecars) == 2)
        await router.apply(pipeline("20s"))
        await router.until(lambda: any(one.finished for one in router.positions.values()))
    assert not any(one.reason for one in router.sidecars["b"].services)
    dead = letters(tmp_path / "b" / "dead-letters" / "default~p")
    others = [number for number in range(COUNT) if number != SPECIAL or record == "wait"]
    assert sorted(written) == others
    attempts = {"retry": [ATTEMPTS], "dead letter": [1], "wait": []}
    assert [letter.attempts for letter in dead] == attempts[record]
