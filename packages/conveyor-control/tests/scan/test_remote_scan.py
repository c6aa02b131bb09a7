"""Remote scans between nodes over real connections."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from typing import Any

import grpc
import pyarrow as pa
import pytest
import pytest_asyncio

from control_harness.swallowing_proxy import SwallowingProxy
from conveyor_control.core.scan_filter import FilterError
from conveyor_control.errors import ScanError
from conveyor_control.kv.base import InMemoryKv
from conveyor_control.members import NodeId
from conveyor_control.peer_channels import ADDRESS_KEY, PeerChannels
from conveyor_control.scan.arrow_tables import ArrowTables
from conveyor_control.scan.client import RemoteBatchStream, remote_scan_client
from conveyor_control.scan.messages import scan_method
from conveyor_control.scan.query_handler import OpenScan, Projection, QueryHandlerSlot, ScanRequest
from conveyor_control.scan.row_offer import Meeting, offer_rows, take_offer
from conveyor_control.scan.row_sender import CALL_BATCH_BYTES
from conveyor_control.scan.service import RemoteScanService
from conveyor_control.tls import ClusterTls, add_cluster_port
from conveyor_control.wire import scan_pb2 as wire
from conveyor_raft.testing.certificates import Authority

NoThreadsLeft = Callable[[], Awaitable[None]]

pytestmark = pytest.mark.asyncio

NODE = NodeId(7)
ROWS = pa.table({"n": range(8_292), "s": [f"row {number}" for number in range(8_292)]})


class Node:
    """A node that serves scans, with the client state needed to read from it."""

    def __init__(self, tls: ClusterTls | None = None, reader: ClusterTls | None = None) -> None:
        self.slot = QueryHandlerSlot(
            ArrowTables({"t": lambda: ROWS, "none": ROWS.schema.empty_table})
        )
        self.kv = InMemoryKv(NodeId(1))
        self.pool = PeerChannels(reader)
        self.tls = tls
        self.options: dict[str, Any] = {}
        self.server: grpc.aio.Server | None = None

    async def start(self) -> None:
        self.server = grpc.aio.server()
        RemoteScanService(self.slot, self.tls, **self.options).add_to(self.server)
        port = add_cluster_port(self.server, "127.0.0.1:0", self.tls)
        await self.server.start()
        self.kv.seed(NODE, ADDRESS_KEY, f"127.0.0.1:{port}")

    async def stop(self) -> None:
        if self.server is not None:
            await self.server.stop(None)

    async def scan(self, table: str = "t", *wanted: Any, **options: Any) -> RemoteBatchStream:
        stream = await remote_scan_client(self.pool, self.kv, NODE, table, *wanted, **options)
        assert stream is not None
        return stream

    async def rows(self, table: str = "t", *wanted: Any, **options: Any) -> pa.Table:
        async with await self.scan(table, *wanted, **options) as stream:
            return pa.Table.from_batches([batch async for batch in stream], stream.schema)


@pytest_asyncio.fixture
async def node() -> AsyncIterator[Node]:
    one = Node()
    await one.start()
    yield one
    await one.pool.close()
    await one.stop()


async def test_rows_come_in_batches_and_in_their_order(node: Node) -> None:
    node.slot.handler = ArrowTables({"t": lambda: ROWS.to_reader(max_chunksize=8_192)})
    async with await node.scan() as stream:
        batches = [batch async for batch in stream]
    assert len(batches) > 1
    assert pa.Table.from_batches(batches).equals(ROWS)


async def test_no_rows_have_columns(node: Node) -> None:
    assert (await node.rows("none")).equals(ROWS.schema.empty_table())


async def test_filter_columns_and_limit_are_applied_in_this_order(node: Node) -> None:
    rows = await node.rows("t", ["s"], "n > 1", limit=2)
    assert rows.to_pylist() == [{"s": "row 2"}, {"s": "row 3"}]
    assert (await node.rows("t", [1, 0], "n > 8290")).to_pylist() == [{"s": "row 8291", "n": 8291}]
    assert (await node.rows("t", limit=0)).num_rows == 0


async def test_without_columns_rows_are_counted(node: Node) -> None:
    async with await node.scan("t", [], "n >= 8192") as stream:
        batches = [batch async for batch in stream]
    assert sum(batch.num_rows for batch in batches) == 100
    assert not stream.schema.names
    assert not sum(batch.nbytes for batch in batches)


class Small:
    """A handler that returns a whole table, and optionally rejects filters."""

    def __init__(self, *, filters: bool = True) -> None:
        self.filters = filters
        self.asked: list[tuple[str, Projection | None, str | None]] = []

    async def remote_scan(
        self, table: str, projection: Projection | None, filter_sql: str | None
    ) -> pa.Table:
        self.asked.append((table, projection, filter_sql))
        if filter_sql is not None and not self.filters:
            raise FilterError("what is a filter?")
        return await ArrowTables({"t": lambda: ROWS}).remote_scan(table, projection, filter_sql)


async def test_a_handler_is_told_what_is_wanted_and_the_limit_is_kept_for_it(node: Node) -> None:
    node.slot.handler = small = Small()
    rows = await node.rows("t", [0], "n > 1", limit=3)
    assert small.asked == [("t", [0], "n > 1")]
    assert rows.column("n").to_pylist() == [2, 3, 4]


async def test_a_node_that_does_not_know_the_filter_changes_no_answer(node: Node) -> None:
    node.slot.handler = small = Small(filters=False)
    rows = await node.rows("t", ["s"], "n > 1", limit=2)
    assert rows.to_pylist() == [{"s": "row 2"}, {"s": "row 3"}]
    assert small.asked[-1] == ("t", None, None)


async def test_a_mistake_is_the_askers(node: Node) -> None:
    for wanted, match in (
        (("t", None, "n >"), "the end: expected"),
        (("t", None, "m > 1"), "no column 'm'"),
        (("t", ["m"]), "no column 'm'"),
        (("t", [2]), "no column 2; the table has 2"),
    ):
        with pytest.raises(FilterError, match=match):
            await node.scan(*wanted)
    with pytest.raises(
        ScanError, match=r"node 7 at .*: there is no table 'u'; available tables: none, t"
    ):
        await node.scan("u")


async def test_a_node_that_is_not_ready_is_asked_again(node: Node) -> None:
    handler, node.slot.handler = node.slot.handler, None
    with pytest.raises(ScanError, match="this node does not serve scans yet"):
        await node.scan()
    asyncio.get_running_loop().call_later(0.05, setattr, node.slot, "handler", handler)
    assert (await node.rows()).equals(ROWS)


async def test_a_node_that_has_moved_is_found(node: Node) -> None:
    assert (await node.rows()).num_rows == 8_292
    await node.stop()
    await node.start()
    assert (await node.rows()).num_rows == 8_292


async def test_a_node_without_an_address_is_told_apart(node: Node) -> None:
    assert await remote_scan_client(node.pool, node.kv, NodeId(9), "t") is None


class Endless:
    """A handler that yields and counts batches forever, or stalls after `stops_after`."""

    def __init__(self, stops_after: int | None = None, rows: int = 131_072) -> None:
        self.batch = pa.record_batch({"n": pa.array(range(rows), pa.int64())})
        self.stops_after = stops_after
        self.given = 0
        self.closed = asyncio.Event()

    async def open_scan(self, request: ScanRequest) -> OpenScan:
        batches = self.batches()
        # Closing a generator that has not started would skip its `finally` clause.
        await anext(batches)
        return OpenScan(self.batch.schema, batches)

    async def batches(self) -> AsyncIterator[pa.RecordBatch]:
        try:
            yield self.batch.slice(0, 0)
            while self.given != self.stops_after:
                self.given += 1
                yield self.batch
            await asyncio.Event().wait()
        finally:
            self.closed.set()


@pytest.mark.long
async def test_a_silent_node_costs_the_idle_limit(node: Node) -> None:
    """A scan of a silent node fails after the idle timeout, and the handler is closed."""
    node.slot.handler = handler = Endless(stops_after=1, rows=10)
    stream = await node.scan(idle_seconds=2)
    assert (await anext(stream)).num_rows == 10
    with pytest.raises(ScanError, match=r"node 7 at .* sent nothing for 2 s"):
        await anext(stream)
    with pytest.raises(StopAsyncIteration):
        await anext(stream)
    async with asyncio.timeout(10):
        await handler.closed.wait()


@pytest.mark.long
async def test_after_a_silence_the_next_scan_connects_anew(
    node: Node, swallowing_proxy: SwallowingProxy
) -> None:
    """After an idle timeout, the next scan does not reuse the connection that drops packets."""
    address = await node.kv.read_from(NODE, ADDRESS_KEY)
    node.kv.seed(NODE, ADDRESS_KEY, await swallowing_proxy.lead_to(str(address)))
    table = ROWS.to_reader(max_chunksize=1_000)
    node.slot.handler = Endless(rows=10)
    stream = await node.scan(idle_seconds=2)
    await anext(stream)
    swallowing_proxy.swallow()
    with pytest.raises(ScanError, match="sent nothing"):
        while True:
            await anext(stream)
    node.slot.handler = ArrowTables({"t": lambda: table})
    async with asyncio.timeout(30):
        assert (await node.rows(idle_seconds=60)).equals(ROWS)


@pytest.mark.long
async def test_who_reads_slowly_is_not_overrun_and_not_given_up(node: Node) -> None:
    node.slot.handler = handler = Endless()
    async with await node.scan(idle_seconds=2) as stream:
        await anext(stream)
        before = -1
        while before != handler.given:
            before = handler.given
            await asyncio.sleep(0.1)
        assert handler.given < 32  # Connections and queues buffer this many 1 MB batches.
        await asyncio.sleep(2)
        assert (await anext(stream)).num_rows == 131_072


@pytest.mark.parametrize("way", ["close", "forget", "before the first batch"])
async def test_when_the_reader_leaves_the_node_stops(node: Node, way: str) -> None:
    node.slot.handler = handler = Endless()
    stream = await node.scan()
    if way != "before the first batch":
        await anext(stream)
    if way == "forget":
        del stream
    else:
        await stream.aclose()
    async with asyncio.timeout(10):
        await handler.closed.wait()


async def test_a_reader_that_takes_nothing_is_given_up() -> None:
    node = Node()
    node.options = {"reader_idle_seconds": 0.2, "scans_max": 1}
    node.slot.handler = handler = Endless()
    await node.start()
    stream = await node.scan()
    with pytest.raises(ScanError, match="its limit of concurrent scans"):
        await node.scan()
    async with asyncio.timeout(5):
        await handler.closed.wait()
    with pytest.raises(ScanError, match="the reader consumed nothing"):
        async for _ in stream:
            pass
    await node.stop()


async def test_values_arrive_as_they_are(node: Node) -> None:
    """Large rows, changing dictionaries, views and nested columns arrive unchanged."""
    large = pa.table({"b": [b"x" * 10_000_000, b"", None]})
    changing = [
        pa.array(words).dictionary_encode() for words in (["a"], ["b", "a", "c"], ["d", "a"])
    ]
    batches = [pa.record_batch({"d": words}) for words in changing]
    views = pa.table({"v": pa.array(["long enough to be a view", None], pa.string_view())})
    nested = pa.table({"l": [[{"a": 1}], [], None], "m": [{"k": [1.5]}, None, {"k": []}]})
    node.slot.handler = ArrowTables(
        {
            "large": lambda: large,
            "changing": lambda: pa.RecordBatchReader.from_batches(batches[0].schema, batches),
            "views": lambda: views,
            "nested": lambda: nested.slice(1),
        }
    )
    assert (await node.rows("large")).equals(large)
    words = (await node.rows("changing")).column("d")
    assert words.to_pylist() == ["a", "b", "a", "c", "d", "a"]
    assert (await node.rows("views", None, "v LIKE 'long%'")).to_pylist() == views.to_pylist()[:1]
    assert (await node.rows("nested")).to_pylist() == nested.to_pylist()[1:]


# ---------------------------------------------------------------------- many rows

MANY = pa.table({"n": range(4_000_000)})
"""A table large enough to be sent over a separate row connection."""


@pytest.fixture
def meetings(monkeypatch: pytest.MonkeyPatch) -> list[Meeting]:
    """Return the meetings that result from the offers that readers accept."""
    taken: list[Meeting] = []

    def take(*offered: Any) -> Meeting:
        taken.append(take_offer(*offered))
        return taken[-1]

    monkeypatch.setattr("conveyor_control.scan.client.take_offer", take)
    return taken


async def until_moved(stream: RemoteBatchStream, meetings: list[Meeting]) -> None:
    """Read until the batches come from the row connection instead of the gRPC call."""
    async with asyncio.timeout(10):
        while not (meetings and meetings[0].done):
            await anext(stream)
        while (await anext(stream)).nbytes <= CALL_BATCH_BYTES:
            pass


async def test_many_rows_get_a_connection_and_few_do_not(
    node: Node, meetings: list[Meeting], no_threads_left: NoThreadsLeft
) -> None:
    node.slot.handler = ArrowTables({"t": lambda: ROWS, "many": lambda: MANY})
    assert (await node.rows("t")).equals(ROWS)
    assert not meetings
    assert (await node.rows("many")).equals(MANY)
    assert [meeting.done for meeting in meetings] == [True]
    assert (await node.rows("many", None, "n >= 10", limit=3_000_000)).equals(
        MANY.slice(10, 3_000_000)
    )
    await no_threads_left()


async def test_where_no_other_port_can_be_reached_rows_stay_on_the_call(
    node: Node, meetings: list[Meeting], swallowing_proxy: SwallowingProxy
) -> None:
    address = await node.kv.read_from(NODE, ADDRESS_KEY)
    node.kv.seed(NODE, ADDRESS_KEY, await swallowing_proxy.lead_to(str(address), "127.0.0.2"))
    node.slot.handler = ArrowTables({"t": lambda: MANY})
    assert (await node.rows()).equals(MANY)
    assert [meeting.done for meeting in meetings] == [False]


@pytest.mark.long
async def test_a_reader_of_an_earlier_release_gets_all_rows_by_the_call(node: Node) -> None:
    node.slot.handler = ArrowTables({"t": lambda: MANY})
    address = str(await node.kv.read_from(NODE, ADDRESS_KEY))
    async with grpc.aio.insecure_channel(address) as channel:
        call = channel.unary_stream(
            "/conveyor.control.v1.RemoteScan/Scan",
            wire.ScanRequest.SerializeToString,
            wire.ScanPiece.FromString,
        )
        begin, *rows, end = [piece async for piece in call(wire.ScanRequest(table="t"))]
    assert begin.HasField("begin")
    assert end.end.rows == len(MANY)
    assert pa.ipc.open_stream(b"".join(piece.arrow_ipc for piece in rows)).read_all().equals(MANY)


class Speaker:
    """A node whose messages, on the call and on the row connection, the test scripts."""

    def __init__(self, says: Callable[[Any], Awaitable[None]]) -> None:
        self.says = says

    async def scan(self, _: wire.ScanRequest, context: Any) -> None:
        schema = MANY.schema.serialize().to_pybytes()
        await context.write(wire.ScanPiece(begin=wire.ScanBegin(schema=schema)))
        await self.says(context)


async def moved(context: Any, *messages: bytes) -> None:
    """Move the reader to a row connection, and send it the given raw messages."""
    offer, meeting = offer_rows(context.peer(), NodeId(1), None)
    async with aclosing(meeting):  # The reader may disconnect before all messages are sent.
        await context.write(wire.ScanPiece(offer=offer))
        connection = await meeting.connection()
        await context.write(wire.ScanPiece(moved=wire.RowsMoved()))
        for message in messages:
            await connection.send([message])


async def said_by(says: Callable[[Any], Awaitable[None]]) -> str:
    """Scan a scripted node, and return the error message."""
    server = grpc.aio.server()
    server.add_generic_rpc_handlers((scan_method(Speaker(says).scan),))
    kv, pool = InMemoryKv(NodeId(1)), PeerChannels()
    kv.seed(NODE, ADDRESS_KEY, f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}")
    await server.start()
    stream = await remote_scan_client(pool, kv, NODE, "t")
    assert stream is not None
    with pytest.raises(ScanError) as raised:
        async for _ in stream:
            pass
    await pool.close()
    await server.stop(None)
    return str(raised.value)


async def test_a_node_that_sends_no_rows_is_named() -> None:
    assert "sent invalid row data" in await said_by(
        lambda context: moved(context, b"what are rows?")
    )
    assert "sent invalid row data" in await said_by(lambda context: moved(context, b""))


async def test_a_node_that_leaves_out_rows_is_found_out() -> None:
    """Missing rows are detected even if the node closes the connection normally."""

    async def ends_early(context: Any) -> None:
        await moved(context)
        await context.write(wire.ScanPiece(end=wire.ScanEnd(rows=1)))

    assert "was interrupted after 0 rows" in await said_by(ends_early)


async def test_rows_that_move_without_an_offer_are_none() -> None:
    async def moves(context: Any) -> None:
        await context.write(wire.ScanPiece(moved=wire.RowsMoved()))

    assert "was interrupted after 0 rows" in await said_by(moves)


async def test_an_offer_that_leads_nowhere_costs_nothing() -> None:
    async def offers(context: Any) -> None:
        offer = wire.RowsOffer(port=1, ticket=b"x")
        await context.write(wire.ScanPiece(offer=offer))
        await context.write(wire.ScanPiece(offer=offer))
        await context.write(wire.ScanPiece(moved=wire.RowsMoved()))

    assert "the data connection" in await said_by(offers)


@pytest.mark.long
@pytest.mark.processes
async def test_a_process_that_is_killed_in_the_middle_is_an_error(node: Node) -> None:
    """A scan fails if the serving process is killed and its connections simply close."""
    dying = await asyncio.create_subprocess_exec(
        sys.executable, "-c", DYING, stdout=asyncio.subprocess.PIPE
    )
    assert dying.stdout is not None
    node.kv.seed(NODE, ADDRESS_KEY, (await dying.stdout.readline()).decode().strip())
    stream = await node.scan()
    read = 0
    with pytest.raises(ScanError, match="node 7 at"):
        async with asyncio.timeout(20):
            async for batch in stream:
                read += batch.num_rows
                if read > 50_000_000 and dying.returncode is None:
                    dying.kill()
                    await dying.wait()
    assert read > 50_000_000


DYING = """
import asyncio

import pyarrow as pa

from conveyor_control import ArrowTables, ClusterServer, QueryHandlerSlot, RemoteScanService


async def serve():
    part = pa.record_batch({"n": range(1_000_000)})
    table = pa.Table.from_batches([part] * 10_000)
    service = RemoteScanService(QueryHandlerSlot(ArrowTables({"t": lambda: table})))
    server = ClusterServer(service.add_to)
    print(await server.start("127.0.0.1:0"), flush=True)
    await asyncio.Event().wait()


asyncio.run(serve())
"""


@pytest.mark.long
@pytest.mark.parametrize("way", ["close", "forget", "cancel"])
async def test_who_leaves_many_rows_ends_their_connection(
    node: Node, meetings: list[Meeting], way: str, no_threads_left: NoThreadsLeft
) -> None:
    node.slot.handler = handler = Endless(rows=1_000_000)
    stream = await node.scan()
    await until_moved(stream, meetings)
    if way == "close":
        await stream.aclose()
    elif way == "forget":
        del stream
    else:

        async def read_on() -> None:
            async with stream:
                async for _ in stream:
                    pass

        reading = asyncio.create_task(read_on())
        await asyncio.sleep(0.05)
        reading.cancel()
        await asyncio.gather(reading, return_exceptions=True)
    async with asyncio.timeout(5):
        await handler.closed.wait()
    await no_threads_left()


@pytest.mark.long
async def test_who_reads_many_rows_slowly_is_not_overrun(
    node: Node, meetings: list[Meeting]
) -> None:
    node.slot.handler = handler = Endless(rows=524_288)
    async with await node.scan(idle_seconds=1) as stream:
        await until_moved(stream, meetings)
        taken, before = handler.given, -1
        while before != handler.given:
            before = handler.given
            await asyncio.sleep(0.2)
        assert handler.given - taken < 16  # The connection buffers this many 4 MB batches.
        await asyncio.sleep(1)
        for _ in range(32):
            await anext(stream)


@pytest.mark.long
async def test_a_sleeping_reader_of_many_rows_is_given_up(meetings: list[Meeting]) -> None:
    node = Node()
    node.options = {"reader_idle_seconds": 1.0}
    node.slot.handler = handler = Endless(rows=524_288)
    await node.start()
    stream = await node.scan()
    await until_moved(stream, meetings)
    async with asyncio.timeout(5):
        await handler.closed.wait()
    with pytest.raises(ScanError, match=r"the reader consumed nothing for 1 s"):
        async for _ in stream:
            pass
    await node.pool.close()
    await node.stop()


@pytest.mark.long
async def test_a_node_that_is_silent_in_many_rows_costs_the_idle_limit(
    node: Node, meetings: list[Meeting]
) -> None:
    node.slot.handler = handler = Endless(rows=1_000_000)
    stream = await node.scan(idle_seconds=2)
    await until_moved(stream, meetings)
    handler.stops_after = handler.given + 1
    with pytest.raises(ScanError, match=r"node 7 at .* sent nothing for 2 s"):
        async for _ in stream:
            pass
    async with asyncio.timeout(5):
        await handler.closed.wait()


async def test_a_scan_needs_the_certificate_of_a_node(meetings: list[Meeting]) -> None:
    """A scan fails in plaintext, with another CA, or if the wrong node responds."""
    authority, foreign = Authority(), Authority("foreign")

    def identity(node_id: int, by: Authority = authority) -> ClusterTls:
        issued = by.issue_node(node_id)
        return ClusterTls.from_pem(issued.certificate, issued.key, by.pem, "conveyor")

    node = Node(tls=identity(NODE), reader=identity(1))
    await node.start()
    assert (await node.rows()).num_rows == 8_292
    node.slot.handler = ArrowTables({"t": lambda: MANY})
    assert (await node.rows()).equals(MANY)
    assert [meeting.done for meeting in meetings] == [True]
    for stranger in (PeerChannels(), PeerChannels(identity(1, foreign))):
        with pytest.raises(ScanError, match="node 7"):
            await remote_scan_client(stranger, node.kv, NODE, "t")
        await stranger.close()
    node.kv.seed(NodeId(8), ADDRESS_KEY, str(await node.kv.read_from(NODE, ADDRESS_KEY)))
    with pytest.raises(ScanError, match="node 8"):
        await remote_scan_client(node.pool, node.kv, NodeId(8), "t")
    await node.pool.close()
    await node.stop()
