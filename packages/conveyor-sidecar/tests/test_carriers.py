"""The contract of all lane transports: in memory, gRPC, and streams over TCP, TLS and Unix.

The engine relies only on these properties of a transport.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

import pytest
import pytest_asyncio

from conveyor_raft.testing.certificates import Authority, write
from conveyor_sdk.carrier import (
    Offer,
    Origin,
    StreamLimits,
    StreamListener,
    connect,
    from_records,
    record_field,
)
from conveyor_sdk.carrier.frame import write_u32
from conveyor_sdk.wire import record_pb2
from conveyor_sidecar.core import messages as core
from conveyor_sidecar.core.effects import OpenLink
from conveyor_sidecar.core.events import Event, LaneMessageReceived, LinkDown, LinkUp
from conveyor_sidecar.data_plane.server import DataPlane
from conveyor_sidecar.routing import ClientPool, RemoteRouter
from conveyor_sidecar.routing.peers.stream_link import StreamLink
from sidecar_harness.network import Network
from sidecar_harness.world import World

CARRIERS = ("memory", "grpc", "tcp", "tls", "unix")
HELLO = core.LaneMessage(hello=core.Hello("a", "boot", []))
Send = Callable[[core.LaneMessage], object]


@dataclass
class Inbox:
    """A queue of events that tests can wait on."""

    events: asyncio.Queue[Event] = field(default_factory=lambda: asyncio.Queue(10_000))

    def post(self, event: Event) -> None:
        self.events.put_nowait(event)

    async def next(self, kind: type[Event]) -> Event:
        async with asyncio.timeout(10):
            event = await self.events.get()
        assert isinstance(event, kind), event
        return event


@dataclass
class Link:
    """An open link, with each end's send function and received events."""

    here: Inbox
    there: Inbox
    send: Send
    answer: Send
    let_go: Callable[[], object]


def contexts(folder: Path) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Return the server and client contexts for mutual TLS 1.3."""
    authority = Authority()
    found = []
    for purpose in (ssl.Purpose.CLIENT_AUTH, ssl.Purpose.SERVER_AUTH):
        issued = authority.issue(dns_names=["localhost"])
        files = write(folder / purpose.name, issued, authority.pem)
        context = ssl.create_default_context(purpose, cafile=str(files.ca))
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_cert_chain(files.certificate, files.key)
        found.append(context)
    return found[0], found[1]


@asynccontextmanager
async def in_memory() -> AsyncIterator[Link]:
    """Yield a link on the simulator's network, which skips all delays."""
    world = World(1)
    network = Network(world, latency_ms=5, repeats=0)
    here, there = Inbox(), Inbox()
    near, far = here.post, there.post

    def run(action: Callable[[], object]) -> None:
        action()
        while world.step():
            pass

    run(lambda: network.connect("one", near, far))
    other = network.links[0].far.link
    yield Link(
        here,
        there,
        lambda message: run(lambda: network.send(near, "one", message)),
        lambda message: run(lambda: network.send(far, other, message)),
        lambda: run(lambda: network.close(near, "one")),
    )


@asynccontextmanager
async def between_sidecars(kind: str, folder: Path) -> AsyncIterator[Link]:
    """Yield a link between two sidecars, over gRPC or the stream transport."""
    here, there = Inbox(), Inbox()
    server, client = contexts(folder) if kind == "tls" else (None, None)
    streams = None if kind == "grpc" else StreamLimits()
    plane = DataPlane(there.post, "localhost:0", streams=streams, tls=server)
    port = await plane.start()
    plane.open()
    pool = ClientPool()
    secured = None if client is None else (client, "localhost")
    router = RemoteRouter(pool, here.post, streams=streams, secure=lambda _: secured)
    router.open(OpenLink("one", "peer", f"localhost:{port}"))
    while here.events.empty():
        await asyncio.sleep(0.001)
    assert router.statistics()["links_out_streamed"] == (streams is not None)
    yield Link(
        here,
        there,
        lambda message: router.send("one", message),
        lambda message: plane.send("from-peer-1", message),
        lambda: router.close_link("one"),
    )
    await router.close()
    await pool.close()
    await plane.stop(0)


@asynccontextmanager
async def over_unix_socket() -> AsyncIterator[Link]:
    """Yield a link over a Unix socket."""
    here, there = Inbox(), Inbox()
    near, far = StreamLink("one", here.post), StreamLink("from-peer-1", there.post)

    def over(end: StreamLink, inbox: Inbox) -> None:
        end.stream.when_closed(lambda reason: inbox.post(LinkDown(end.link, False, reason)))

    def meet(_, stream):
        far.stream = stream
        over(far, there)
        return far.receive

    listener = StreamListener("lanes/1", meet)
    offer = Offer(await listener.listen_unix(), "")
    near.stream = await connect(offer, "localhost", "lanes/1", near.receive)
    here.post(LinkUp("one"))
    yield Link(here, there, near.send, far.send, near.finish)
    await listener.close()


@pytest_asyncio.fixture(params=CARRIERS)
async def link(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Link]:
    """Yield an open link over each transport."""
    if request.param == "memory":
        opened = in_memory()
    elif request.param == "unix":
        opened = over_unix_socket()
    else:
        opened = between_sidecars(request.param, tmp_path)
    async with opened as link:
        await link.here.next(LinkUp)
        yield link


def frame(sequence: int, size: int):
    """Return a frame of two records, the first with `size` bytes."""
    records = [record_pb2.Record(payload=bytes(size)), record_pb2.Record(key=b"k")]
    fields = [record_field(record.SerializeToString()) for record in records]
    made = from_records(
        b"".join(fields), write_u32(map(len, fields)), Origin("p", "s", "0"), (7, 8)
    )
    return made.on_lane(3, sequence, 2)


@pytest.mark.asyncio
async def test_bundles_arrive_equal_and_in_their_order(link: Link) -> None:
    """Frames arrive unchanged and in order, whether or not their messages were merged."""
    link.send(HELLO)
    first = await link.there.next(LaneMessageReceived)
    assert first.message == HELLO
    sent = [frame(sequence, 70_000 * (sequence % 3 == 0)) for sequence in range(1, 31)]
    for one in sent:
        link.send(core.LaneMessage(data=[one]))
    heard: list[object] = []
    while len(heard) < len(sent):
        event = await link.there.next(LaneMessageReceived)
        assert event.link == first.link
        heard += event.message.data
    assert heard == sent


@pytest.mark.asyncio
async def test_both_directions_are_independent(link: Link) -> None:
    """Credit and acknowledgements flow in the opposite direction to frames."""
    link.send(HELLO)
    await link.there.next(LaneMessageReceived)
    answer = core.LaneMessage(credits=[core.LaneCredit(1, 2, 3)], done=[core.Done(1, 4, [(6, 9)])])
    link.answer(answer)
    link.send(core.LaneMessage(data=[frame(1, 0)]))
    assert (await link.here.next(LaneMessageReceived)).message == answer
    assert (await link.there.next(LaneMessageReceived)).message.data == [frame(1, 0)]


@pytest.mark.asyncio
async def test_who_lets_go_is_heard_to_the_end_and_hears_nothing_more(link: Link) -> None:
    """Closing a link delivers the queued messages, and then the peer gets `LinkDown`."""
    link.send(HELLO)
    last = core.LaneMessage(ends=[core.End(1, 2, "over")])
    await link.there.next(LaneMessageReceived)
    link.send(last)
    link.let_go()
    assert (await link.there.next(LaneMessageReceived)).message == last
    assert not (await link.there.next(LinkDown)).gone
    assert all(isinstance(event, LinkDown) for event in link.here.events._queue)
