"""Services respond the same over the stream transport as over gRPC, and index their records."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator
from dataclasses import dataclass, field

import grpc
import grpc.aio
import pytest
import pytest_asyncio

from conveyor_sdk import Server, lookup, sink, source, transform
from conveyor_sdk._runtime.streams import call_sessions
from conveyor_sdk.carrier import (
    MessageStream,
    Offer,
    Origin,
    StreamRefused,
    connect,
    encode_call,
    from_records,
    new_ticket,
    record_field,
    service_request,
    split_read_response,
    split_transform_response,
)
from conveyor_sdk.carrier.exchange import (
    PROCESS_METHOD,
    READ_METHOD,
    SERVICES_PURPOSE,
    WRITE_METHOD,
    exchange_parts,
    index_of,
    source_answer_of,
    split_exchange,
    transform_answer_of,
)
from conveyor_sdk.carrier.frame import write_u32
from conveyor_sdk.wire import (
    info_pb2,
    info_pb2_grpc,
    lookup_pb2,
    record_pb2,
    sink_pb2,
    source_pb2,
)
from conveyor_sdk.wire.carrier_pb2 import Exchange


@dataclass
class Client:
    """A sidecar's end of the stream, and a gRPC channel to the same server."""

    server: Server
    channel: grpc.aio.Channel
    offer: Offer
    stream: MessageStream | None = None
    heard: asyncio.Queue[bytes] = field(default_factory=lambda: asyncio.Queue(1_000))
    numbers: itertools.count[int] = field(default_factory=lambda: itertools.count(1))

    def call(self, method: str, request: bytes, **head: object) -> int:
        number = next(self.numbers)
        self.stream.send(*exchange_parts(Exchange(call=number, method=method, **head), request))
        return number

    def write(self, values: list[int]) -> int:
        frame = frame_of(values)
        request = service_request(CALL, [frame.body], b"", 0)
        return self.call(WRITE_METHOD, request, index=index_of(frame))

    async def next(self) -> tuple[Exchange, bytes]:
        async with asyncio.timeout(10):
            return split_exchange(await self.heard.get())


@transform
def doubled(value: int) -> int | None:
    return value * 2 if value % 3 else None


@source(bounded=True)
async def numbers(resume) -> AsyncIterator[tuple[int, int]]:
    for number in range(resume or 0, 1_000):
        yield number, number + 1


seen: list[tuple[int, bytes]] = []
begun, go_on = asyncio.Event(), asyncio.Event()


@sink
async def remembered(value: int, ctx) -> None:
    begun.set()
    if value < 0:
        await go_on.wait()
    seen.append((value, ctx.lineage))


@lookup
def users(key: str, ctx) -> dict[str, str]:
    return {"id": key, "stage": ctx.stage}


@pytest_asyncio.fixture
async def client() -> AsyncIterator[Client]:
    """A connected client."""
    async with (
        Server([doubled, numbers, remembered, users], drain=5) as server,
        grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel,
    ):
        said = await info_pb2_grpc.ServiceInfoStub(channel).Describe(info_pb2.DescribeRequest())
        made = Client(server, channel, Offer.parse(said.carriers[0]))
        heard = made.heard.put_nowait
        made.stream = await connect(made.offer, "127.0.0.1", SERVICES_PURPOSE, heard)
        yield made


def frame_of(values: list[int]):
    """Numbers as a source would send them."""
    records = [record_pb2.Record(payload=str(value).encode()) for value in values]
    fields = [record_field(record.SerializeToString()) for record in records]
    origin = Origin("p", "s", "0")
    return from_records(b"".join(fields), write_u32(map(len, fields)), origin, range(len(values)))


CALL = encode_call(record_pb2.Call(pipeline="p", stage="s"))


@pytest.mark.asyncio
async def test_a_transform_answers_the_same_with_an_index(client: Client) -> None:
    """The stream transport's index yields the same result as parsing the gRPC response."""
    request = service_request(CALL, [frame_of(list(range(100))).body], b"", 7)
    client.call(PROCESS_METHOD, request)
    head, payload = await client.next()
    assert head.end
    plain = await client.channel.unary_unary(PROCESS_METHOD)(request)
    assert transform_answer_of(head, payload) == split_transform_response(plain)


@pytest.mark.asyncio
async def test_a_lookup_knows_its_stage(client: Client) -> None:
    """A lookup's context has its stage although keys have no record IDs."""
    call = record_pb2.Call(pipeline="p", stage="with-user")
    request = lookup_pb2.LookupRequest(call=call, keys=[b"7"])
    client.call("/conveyor.service.v1.Lookup/Find", request.SerializeToString())
    head, payload = await client.next()
    assert (head.end, head.status) == (True, 0)
    (found,) = lookup_pb2.LookupResponse.FromString(bytes(payload)).found
    assert dict(found.headers) == {"id": "7", "stage": "with-user"}


@pytest.mark.asyncio
async def test_a_sink_knows_the_lineage_that_was_not_sent(client: Client) -> None:
    """Record IDs computed from the index equal those that gRPC carries."""
    frame = frame_of([5, 6])
    seen.clear()
    client.call(WRITE_METHOD, service_request(CALL, [frame.body], b"", 0), index=index_of(frame))
    head, payload = await client.next()
    assert head.end and not sink_pb2.SinkResponse.FromString(payload).failures
    over_stream = list(seen)
    seen.clear()
    request = service_request(CALL, [frame.body], frame.lineage(), 0)
    await client.channel.unary_unary(WRITE_METHOD)(request)
    assert seen == over_stream
    assert len({lineage for _, lineage in seen}) == 2


@pytest.mark.asyncio
async def test_a_source_is_read_as_over_grpc(client: Client) -> None:
    """Both transports deliver the same records and positions, followed by Finished."""
    opening = source_pb2.ReadRequest(open=source_pb2.OpenPartition(partition="0", from_start=True))
    opening.call.service = "numbers"
    credit = source_pb2.ReadRequest(credit=record_pb2.Credit(records_limit=2_000, bytes_limit=9999))
    call = client.channel.stream_stream(READ_METHOD)()
    number = client.call(READ_METHOD, opening.SerializeToString())
    await call.write(opening.SerializeToString())
    client.stream.send(*exchange_parts(Exchange(call=number), credit.SerializeToString()))
    await call.write(credit.SerializeToString())
    runs = []
    for read in (client.next, call.read):
        body, positions, lengths = b"", [], b""
        while True:
            message = await read()
            if isinstance(message, bytes):
                answer = split_read_response(message)
            else:
                answer = source_answer_of(*message)
            if answer.finished is not None:
                break
            body += answer.batch.body
            lengths += answer.batch.lengths
            positions += answer.batch.positions
        runs.append((body, lengths, positions))
    assert runs[0] == runs[1]
    assert len(runs[0][2]) == 1_000
    client.stream.send(*exchange_parts(Exchange(call=number, end=True)))
    head, _ = await client.next()
    assert (head.end, head.status) == (True, 0)


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("method", "request_", "status", "words"),
    [
        ("/conveyor.service.v1.Lookup/Absent", b"", "UNIMPLEMENTED", ""),
        (PROCESS_METHOD, b"\xff\xff", "INTERNAL", "cannot be parsed"),
        (
            PROCESS_METHOD,
            encode_call(record_pb2.Call(service="other")),
            "UNIMPLEMENTED",
            "there is no transform 'other'",
        ),
    ],
)
async def test_calls_fail_as_over_grpc(client, method, request_, status, words) -> None:
    """A failed call returns a status and a message, and the connection stays usable."""
    client.call(method, request_)
    head, _ = await client.next()
    assert (head.end, head.status) == (True, grpc.StatusCode[status].value[0])
    assert words in head.details
    client.call(PROCESS_METHOD, CALL)
    assert (await client.next())[0].status == 0


@pytest.mark.asyncio
async def test_a_message_without_a_head_ends_the_connection(client: Client) -> None:
    """A message without a header cannot be matched to a call, so the connection closes."""
    client.stream.send(b"\xff\xff\xff\xff")
    assert "shorter than its head" in await client.stream.closed()


@pytest.mark.asyncio
async def test_only_who_has_asked_is_served(client: Client) -> None:
    """The ticket of an earlier process at the same address is rejected."""
    with pytest.raises(StreamRefused, match="belongs to another process"):
        await connect(Offer(client.offer.place, new_ticket()), "127.0.0.1", SERVICES_PURPOSE, print)


@pytest.mark.asyncio
@pytest.mark.parametrize("says_so", [True, False])
async def test_calls_of_a_sidecar_that_stays_away_are_cancelled(
    client: Client, monkeypatch, says_so: bool
) -> None:
    """Calls are cancelled at once on a clean close, and after a timeout on an abort."""
    monkeypatch.setattr(call_sessions, "KEPT_S", 60 if says_so else 0.01)
    monkeypatch.setitem(globals(), "go_on", asyncio.Event())  # Bind it to this test's loop.
    named = await connect(
        client.offer, "127.0.0.1", SERVICES_PURPOSE, lambda _: None, session=new_ticket()
    )
    head = Exchange(call=1, method=WRITE_METHOD)
    named.send(*exchange_parts(head, service_request(CALL, [frame_of([-1]).body], bytes(16), 0)))
    while not client.server._streams.tasks:
        await asyncio.sleep(0.001)
    (task,) = client.server._streams.tasks
    if says_so:
        named.finish()
    else:
        named.abort("as if the sidecar was killed")
    async with asyncio.timeout(5):
        await asyncio.wait({task})
    assert task.cancelled()
    assert len(client.server._streams._sessions) == 1


@pytest.mark.asyncio
async def test_a_handler_that_cancels_its_own_task_fails_one_record(
    client: Client, monkeypatch
) -> None:
    """A handler that cancels its own task, as timeout libraries do, fails only its record."""

    async def impatient(value: int, ctx) -> None:
        if value % 2:
            asyncio.current_task().cancel()
            await asyncio.sleep(60)

    monkeypatch.setattr(remembered, "handler", impatient)
    client.write([0, 1, 2, 3, 4])
    head, payload = await client.next()
    assert not head.status
    assert [one.index for one in sink_pb2.SinkResponse.FromString(payload).failures] == [1, 3]


@pytest.mark.asyncio
@pytest.mark.parametrize("by", ["the sidecar", "a program that cancels its tasks"])
async def test_a_call_that_nobody_wants_begins_no_further_record(
    client: Client, monkeypatch, by: str
) -> None:
    """The record in flight is not reported as failed either, which would cost it an attempt."""
    entered: asyncio.Queue[int] = asyncio.Queue()

    async def endless(value: int, ctx) -> None:
        entered.put_nowait(value)
        await asyncio.Event().wait()

    monkeypatch.setattr(remembered, "handler", endless)
    number = client.write([7, 8])
    assert await entered.get() == 7
    (task,) = client.server._streams.tasks
    (session,) = client.server._streams._sessions.values()
    if by == "the sidecar":
        cancelled = grpc.StatusCode.CANCELLED.value[0]
        client.stream.send(*exchange_parts(Exchange(call=number, end=True, status=cancelled)))
    else:
        task.cancel()
        session._owner.cancel()
    await asyncio.wait({task}, timeout=5)
    assert task.cancelled()
    assert entered.empty()
    assert client.heard.empty()


@pytest.mark.asyncio
async def test_a_handler_runs_in_a_task_of_the_loops_factory(client: Client, monkeypatch) -> None:
    """Handlers use the loop's task factory, on which error trackers rely."""
    made, ran_in = [], []

    def factory(loop, coroutine, **options) -> asyncio.Task:
        made.append(asyncio.Task(coroutine, loop=loop, **options))
        return made[-1]

    async def watched(value: int, ctx) -> None:
        ran_in.append(asyncio.current_task())

    monkeypatch.setattr(remembered, "handler", watched)
    asyncio.get_running_loop().set_task_factory(factory)
    client.write([1])
    await client.next()
    assert ran_in == made


@pytest.mark.asyncio
async def test_an_answer_is_kept_until_it_is_confirmed(client: Client) -> None:
    """A response is retained until confirmed, and only for a caller that can reconnect."""
    client.call(PROCESS_METHOD, CALL)
    await client.next()
    heard: asyncio.Queue[bytes] = asyncio.Queue()
    name = new_ticket()
    named = await connect(
        client.offer, "127.0.0.1", SERVICES_PURPOSE, heard.put_nowait, session=name
    )
    sessions = client.server._streams._sessions
    for number in range(1, 4):
        head = Exchange(call=number, method=PROCESS_METHOD, heard=range(1, number))
        named.send(*exchange_parts(head, CALL))
        await heard.get()
        assert list(sessions[name]._answers) == [number]
    assert [len(session._answers) for session in sessions.values()] == [0, 1]
    named.finish()


@pytest.mark.asyncio
async def test_a_stopping_process_ends_what_it_has_begun(client: Client) -> None:
    """On shutdown the call in flight completes, a new one fails, and the connection closes."""
    begun.clear()
    client.call(WRITE_METHOD, service_request(CALL, [frame_of([-1]).body], bytes(16), 0))
    await begun.wait()
    closing = asyncio.create_task(client.server.close(5))
    while not client.server._streams.stopping:
        await asyncio.sleep(0.001)
    client.call(WRITE_METHOD, CALL)
    head, _ = await client.next()
    assert head.status == grpc.StatusCode.UNAVAILABLE.value[0]
    go_on.set()
    head, _ = await client.next()
    assert (head.call, head.status) == (1, 0)
    await closing
    assert await client.stream.closed() == "the service is shutting down"
