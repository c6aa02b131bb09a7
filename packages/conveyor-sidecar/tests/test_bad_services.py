"""With misbehaving services, each bad record is dead-lettered and the rest are delivered."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import grpc
import grpc.aio
import pytest

from conveyor_sdk import PushClient, Reject, Server, sink, source, transform
from conveyor_sdk.wire import info_pb2, record_pb2, source_pb2, transform_pb2
from conveyor_sidecar.cluster_client import registration
from conveyor_sidecar.dead_letters import DeadLetter, read_dead_letters

QUICK = {"attempts": 2, "backoff": "10ms", "max": "20ms"}
COUNT = 40


@source(name="numbers", bounded=True)
async def numbers(resume: bytes | None) -> AsyncIterator[tuple[int, bytes]]:
    for number in range(int(resume) if resume else 0, COUNT):
        yield number, str(number + 1).encode()


def spec(**stage: object) -> dict[str, object]:
    return {
        "spec": {
            "stages": [
                {"id": "numbers", "source": "numbers"},
                {"id": "work", "transform": "work", "retry": QUICK, **stage},
                {"id": "collect", "sink": "collect", "retry": QUICK},
            ]
        }
    }


def letters(path: Path, name: str) -> list[DeadLetter]:
    found = list(read_dead_letters(path / name / "dead-letters" / "default~p"))
    assert all(isinstance(item, DeadLetter) for item in found)
    return found  # type: ignore[return-value]


def finished(router) -> Callable[[], bool]:
    return lambda: (
        bool(router.positions) and all(position.finished for position in router.positions.values())
    )


@pytest.fixture
def run(router, sidecar, collected):
    """Return a function that runs numbers > work > collect and returns the written values."""

    async def run(work_port: int, document: dict[str, object]) -> list[int]:
        async with Server([numbers]) as first, Server([collected.service]) as last:
            for name, port in (("a", first.port), ("b", work_port), ("c", last.port)):
                await sidecar(name, port)
            await router.until(lambda: len(router.sidecars) == 3)
            await router.apply(document)
            await router.until(finished(router))
        return sorted(collected.values)

    return run


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_transform_that_raises_costs_only_the_records_it_raises_for(run, tmp_path) -> None:
    """`Reject` dead-letters at once, other exceptions after the last attempt; the rest flows."""

    @transform(name="work")
    def work(value: int) -> int:
        if value == 7:
            raise Reject("seven is not welcome")
        if value == 8:
            raise ZeroDivisionError("eight")
        return value

    async with Server([work]) as server:
        written = await run(server.port, spec())
    assert written == [n for n in range(COUNT) if n not in (7, 8)]
    by_value = {letter.record[-1:]: letter for letter in letters(tmp_path, "b")}
    assert set(by_value) == {b"7", b"8"}
    assert by_value[b"7"].reason == "seven is not welcome"
    assert (by_value[b"7"].kind, by_value[b"7"].attempts) == ("reject", 1)
    assert "eight" in by_value[b"8"].reason
    assert by_value[b"8"].attempts == 2
    assert by_value[b"8"].source_stage == "numbers"


def raw_transform(answer: Callable[[bytes], object]):
    """Return a function that adds a Transform whose `Process` responds with arbitrary bytes."""

    async def process(request: bytes, context: grpc.aio.ServicerContext) -> object:
        reply = answer(request)
        return await reply if asyncio.iscoroutine(reply) else reply

    def add(server: grpc.aio.Server) -> None:
        handler = grpc.unary_unary_rpc_method_handler(process)
        server.add_generic_rpc_handlers(
            (
                grpc.method_handlers_generic_handler(
                    "conveyor.service.v1.Transform", {"Process": handler}
                ),
            )
        )

    return add


def parents_missing(request: bytes) -> bytes:
    records = transform_pb2.TransformRequest.FromString(request).records
    return transform_pb2.TransformResponse(records=records).SerializeToString()


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.parametrize(
    "case",
    [
        (lambda request: b"\xff\xff\xff", "cannot be parsed as a TransformResponse", "30s"),
        (parents_missing, "records but 0 parents", "30s"),
        (lambda request: asyncio.sleep(60), "no response to a record within 0.06 s", "60ms"),
    ],
    ids=["garbage", "broken-contract", "never-returns"],
)
async def test_a_transform_without_usable_answers_makes_dead_letters_and_the_source_ends(
    run, serve, tmp_path, case
) -> None:
    """Without a breaker, malformed, invalid or missing responses dead-letter every record."""
    answer, reason, timeout = case
    work = info_pb2.ServiceDescription(name="work", kind=info_pb2.KIND_TRANSFORM)
    port = await serve(
        ["conveyor.service.v1.ServiceInfo", "conveyor.service.v1.Transform"],
        [work],
        raw_transform(answer),
    )
    written = await run(port, spec(timeout=timeout, circuitBreaker={"enabled": False}))
    assert written == []
    found = letters(tmp_path, "b")
    assert len(found) == COUNT
    assert all(reason in letter.reason for letter in found)


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_process_that_only_lists_transform_is_withdrawn_until_it_is_replaced(
    router, sidecar, serve, collected
) -> None:
    """`UNIMPLEMENTED` uses no attempt: records wait until a real service takes the port."""
    work = info_pb2.ServiceDescription(name="work", kind=info_pb2.KIND_TRANSFORM)
    port = await serve(["conveyor.service.v1.ServiceInfo", "conveyor.service.v1.Transform"], [work])

    @transform(name="work")
    def real(value: int) -> int:
        return value

    async with Server([numbers]) as first, Server([collected.service]) as last:
        for name, at in (("a", first.port), ("b", port), ("c", last.port)):
            await sidecar(name, at)
        await router.until(lambda: len(router.sidecars) == 3)
        await router.apply(spec())
        await router.until(
            lambda: any("does not implement" in s.reason for s in router.sidecars["b"].services)
        )
        await serve.servers[port].stop(None)
        await router.until(lambda: not router.sidecars["b"].services)
        async with Server([real], ports=[port]):
            await router.until(finished(router))
    assert sorted(collected.values) == list(range(COUNT))


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_source_that_passes_unimplemented_on_is_read_again(
    router, sidecar, serve, collected
) -> None:
    """A source that propagates `UNIMPLEMENTED` from its own call is retried, not withdrawn."""
    opened = 0

    async def read(requests: object, context: grpc.aio.ServicerContext) -> None:
        nonlocal opened
        while isinstance(data := await context.read(), bytes):
            if source_pb2.ReadRequest.FromString(data).HasField("open"):
                break
        else:
            return
        opened += 1
        if opened < 3:
            await context.abort(grpc.StatusCode.UNIMPLEMENTED, "Method not found!")
        records = [record_pb2.Record(payload=b"1")]
        batch = source_pb2.SourceBatch(partition="0", records=records, positions=[b"1"])
        await context.write(source_pb2.ReadResponse(batch=batch).SerializeToString())
        await context.read()

    def add(server: grpc.aio.Server) -> None:
        handlers = {"Read": grpc.stream_stream_rpc_method_handler(read)}
        server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler("conveyor.service.v1.Source", handlers),)
        )

    described = info_pb2.ServiceDescription(name="numbers", kind=info_pb2.KIND_SOURCE)
    listed = ["conveyor.service.v1.ServiceInfo", "conveyor.service.v1.Source"]
    port = await serve(listed, [described], add)
    async with Server([collected.service]) as last:
        await sidecar("a", port)
        await sidecar("c", last.port)
        await router.until(lambda: len(router.sidecars) == 2)
        await router.apply({"spec": {"source": "numbers", "sink": "collect"}})
        async with asyncio.timeout(20):
            await collected.waiting.wait()
        await router.until(lambda: router.positions)
    assert collected.values == [1]
    assert not any(one.reason for one in router.sidecars["a"].services)


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.parametrize("noticed", [True, False])
async def test_records_wait_while_another_service_has_the_port_of_theirs(
    router, sidecar, collected, free_port: int, monkeypatch, noticed: bool
) -> None:
    """Records wait while another service has the port, whether or not a scan notices it."""
    monkeypatch.setattr(registration, "SECOND_CHANCE_S", 30.0 if noticed else 0.5)
    stages = [
        {"id": "n", "source": "n"},
        {"id": "collect", "sink": "collect", "retry": QUICK},
    ]
    other = type(collected)().service
    other.name = "other"
    interval = {"CONVEYOR_DISCOVERY__INTERVAL_MS": "500" if noticed else "2000"}

    def of_sidecar() -> list[tuple[str, bool]]:
        services = router.sidecars["a"].services
        return [(one.description.name, bool(one.reason)) for one in services]

    async with PushClient("n", sidecar=f"127.0.0.1:{free_port}") as pushed:
        async with Server([collected.service]) as server:
            await sidecar("a", server.port, GRPC_PORT=str(free_port), **interval)
            await router.apply({"spec": {"stages": stages}})
            await pushed.push(1)
        async with Server([other], ports=[server.port]):
            second = asyncio.create_task(pushed.push(2))
            wanted = ("other", False) if noticed else ("collect", True)
            await router.until(lambda: wanted in of_sidecar())
        async with Server([collected.service], ports=[server.port]):
            await second
    assert collected.values == [1, 2]


@pytest.mark.asyncio
async def test_a_sink_that_rejects_some_records_writes_the_others(
    router, sidecar, tmp_path
) -> None:
    """A sink's failures apply to individual records."""
    kept: list[int] = []

    @transform(name="work")
    def work(value: int) -> int:
        return value

    @sink(name="collect")
    async def collect(value: int) -> None:
        if value % 10 == 0:
            raise Reject("no round numbers")
        kept.append(value)

    async with Server([numbers]) as one, Server([work]) as two, Server([collect]) as three:
        for name, port in (("a", one.port), ("b", two.port), ("c", three.port)):
            await sidecar(name, port)
        await router.until(lambda: len(router.sidecars) == 3)
        await router.apply(spec())
        await router.until(finished(router))
    assert sorted(kept) == [n for n in range(COUNT) if n % 10]
    found = letters(tmp_path, "c")
    assert sorted(int(letter.record.rpartition(b"\n")[2][1:]) for letter in found) == [
        0,
        10,
        20,
        30,
    ]
    assert {letter.reason for letter in found} == {"no round numbers"}


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_source_that_replays_in_another_order_is_named_and_read_again(
    router, sidecar, serve, caplog, collected
) -> None:
    """Decreasing offsets are logged, and the stream is reopened at the last valid position."""
    opened: list[int] = []

    async def read(requests: object, context: grpc.aio.ServicerContext) -> None:
        while True:
            request = source_pb2.ReadRequest.FromString(await context.read())
            if request.HasField("open"):
                break
        first = int.from_bytes(request.open.resume, "big")
        opened.append(first)
        orders = [range(5), range(2, 7)] if len(opened) == 1 else [range(first, 10)]
        for offsets in orders:
            records = [record_pb2.Record(payload=str(offset).encode()) for offset in offsets]
            batch = source_pb2.SourceBatch(partition="0", records=records, offsets=offsets)
            await context.write(source_pb2.ReadResponse(batch=batch).SerializeToString())
        done = source_pb2.ReadResponse(finished=source_pb2.Finished(partition="0"))
        await context.write(done.SerializeToString())
        while isinstance(await context.read(), bytes):
            pass

    def add(server: grpc.aio.Server) -> None:
        handlers = {"Read": grpc.stream_stream_rpc_method_handler(read)}
        server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler("conveyor.service.v1.Source", handlers),)
        )

    numbers = info_pb2.ServiceDescription(
        name="numbers", kind=info_pb2.KIND_SOURCE, stable_offsets=True, bounded=True
    )
    listed = ["conveyor.service.v1.ServiceInfo", "conveyor.service.v1.Source"]
    port = await serve(listed, [numbers], add)

    @transform(name="work")
    def work(value: int) -> int:
        return value

    async with Server([work]) as two, Server([collected.service]) as three:
        for name, at in (("a", port), ("b", two.port), ("c", three.port)):
            await sidecar(name, at)
        await router.until(lambda: len(router.sidecars) == 3)
        await router.apply(spec())
        await router.until(finished(router))
    assert sorted(set(collected.values)) == list(range(10))
    assert len(opened) > 1
    assert any("declares stable offsets" in line for line in caplog.messages)


@pytest.mark.asyncio
async def test_a_record_above_the_limit_is_a_named_tombstone(
    router, sidecar, tmp_path, collected
) -> None:
    """An oversize record is dead-lettered with its size, and the others are delivered."""

    @source(name="numbers", bounded=True)
    async def large(resume: bytes | None) -> AsyncIterator[tuple[object, bytes]]:
        for number in range(int(resume) if resume else 0, 5):
            yield "x" * (5 * 1024 * 1024) if number == 2 else number, str(number + 1).encode()

    @transform(name="work")
    def work(value: int) -> int:
        return value

    async with (
        Server([large]) as one,
        Server([work]) as two,
        Server([collected.service]) as three,
    ):
        for name, port in (("a", one.port), ("b", two.port), ("c", three.port)):
            await sidecar(name, port)
        await router.until(lambda: len(router.sidecars) == 3)
        await router.apply(spec())
        await router.until(finished(router))
    assert sorted(collected.values) == [0, 1, 3, 4]
    (found,) = letters(tmp_path, "a")
    assert found.kind == "oversize"
    assert found.size > 5 * 1024 * 1024
    assert found.record == b""
    assert found.ordinal == 2


@pytest.mark.asyncio
async def test_a_value_that_a_source_cannot_send_stops_nobody(
    router, sidecar, tmp_path, collected
) -> None:
    """An unencodable value is dead-lettered with its field, value and ordinal, and skipped."""

    @source(name="numbers", bounded=True)
    async def rows(resume: int | None) -> AsyncIterator[tuple[object, int]]:
        for number in range(resume or 0, 5):
            yield {"t": float("nan")} if number == 2 else number, number + 1

    @transform(name="work")
    def work(value: int) -> int:
        return value

    async with (
        Server([rows]) as one,
        Server([work]) as two,
        Server([collected.service]) as three,
    ):
        for name, port in (("a", one.port), ("b", two.port), ("c", three.port)):
            await sidecar(name, port)
        await router.until(lambda: len(router.sidecars) == 3)
        await router.apply(spec())
        await router.until(finished(router))
    assert sorted(collected.values) == [0, 1, 3, 4]
    (found,) = letters(tmp_path, "a")
    assert (found.kind, found.ordinal, found.record) == ("reject", 2, b"")
    assert (found.reason, found.detail) == ("t: nan is not a JSON value", "{'t': nan}")
