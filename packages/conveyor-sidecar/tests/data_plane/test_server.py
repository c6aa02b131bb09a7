"""Lane links between two ends in one process, over gRPC and over the stream transport."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field

import grpc
import grpc.aio
import pytest
import pytest_asyncio

from conveyor_sdk.carrier import StreamLimits
from conveyor_sidecar.core import messages as core
from conveyor_sidecar.core.effects import OpenLink
from conveyor_sidecar.core.events import Event, LaneMessageReceived, LinkDown, LinkUp
from conveyor_sidecar.data_plane.server import DataPlane
from conveyor_sidecar.routing import ClientPool, RemoteRouter
from conveyor_sidecar.routing.peers.grpc_link import LANES_METHOD

HELLO = core.LaneMessage(hello=core.Hello("a", "boot", []))


@dataclass
class Inbox:
    """A collector of events that tests can wait on."""

    events: list[Event] = field(default_factory=list)
    news: asyncio.Event = field(default_factory=asyncio.Event)

    def post(self, event: Event) -> None:
        self.events.append(event)
        self.news.set()

    async def until(self, kind: type[Event]) -> Event:
        async with asyncio.timeout(10):
            while True:
                for event in self.events:
                    if isinstance(event, kind):
                        self.events.remove(event)
                        return event
                self.news.clear()
                await self.news.wait()


@dataclass
class Ends:
    """A data plane, and a `RemoteRouter` that connects to it."""

    here: Inbox
    there: Inbox
    router: RemoteRouter
    plane: DataPlane
    port: int

    def open(self, link: str = "one") -> None:
        self.router.open(OpenLink(link, "peer", f"127.0.0.1:{self.port}"))


@pytest_asyncio.fixture(params=["grpc", "stream"])
async def ends(request: pytest.FixtureRequest) -> AsyncIterator[Callable[..., Ends]]:
    """Yield a function that starts both ends: `await ends(streams_max=...)`."""
    made: list[tuple[RemoteRouter, ClientPool, DataPlane]] = []

    async def start(accepting: bool = True, streams_max: int = 8) -> Ends:
        here, there = Inbox(), Inbox()
        plane = DataPlane(
            there.post,
            "127.0.0.1:0",
            streams_max=streams_max,
            streams=StreamLimits() if request.param == "stream" else None,
        )
        port = await plane.start()
        if accepting:
            plane.open()
        pool = ClientPool()
        router = RemoteRouter(pool, here.post, streams=StreamLimits())
        made.append((router, pool, plane))
        return Ends(here, there, router, plane, port)

    yield start
    for router, pool, plane in made:
        await router.close()
        await pool.close()
        await plane.stop(0)


@pytest.mark.asyncio
async def test_bundles_go_both_ways_on_one_stream(ends) -> None:
    """The dialer gets `LinkUp`, the peer learns of the link from the hello, and both can send."""
    pair = await ends()
    pair.open()
    await pair.here.until(LinkUp)
    assert pair.router.send("one", HELLO)
    arrived = await pair.there.until(LaneMessageReceived)
    assert arrived.message == HELLO
    answer = core.LaneMessage(credits=[core.LaneCredit(1, 2, 3)], done=[core.Done(1, 4)])
    assert pair.plane.send(arrived.link, answer)
    assert (await pair.here.until(LaneMessageReceived)).message == answer
    assert not pair.router.send("two", HELLO)
    assert not pair.plane.send("two", HELLO)


@pytest.mark.asyncio
async def test_a_link_that_is_let_go_says_what_is_queued_and_then_nothing(ends) -> None:
    """Closing a link flushes its queue, and only the peer gets `LinkDown`."""
    pair = await ends()
    pair.open()
    await pair.here.until(LinkUp)
    pair.router.send("one", HELLO)
    pair.router.send("one", core.LaneMessage(ends=[core.End(1, 2, "over")]))
    assert pair.router.close_link("one")
    assert not pair.router.close_link("one")
    await pair.there.until(LaneMessageReceived)
    assert (await pair.there.until(LaneMessageReceived)).message.ends
    await pair.there.until(LinkDown)
    assert not pair.here.events


@pytest.mark.asyncio
async def test_a_peer_that_ends_is_down_and_one_that_is_not_there_is_gone(ends) -> None:
    """Only a refused connection proves that the process has ended."""
    pair = await ends()
    pair.open()
    await pair.here.until(LinkUp)
    pair.router.send("one", HELLO)
    link = (await pair.there.until(LaneMessageReceived)).link
    pair.plane.close_link(link)
    down = await pair.here.until(LinkDown)
    assert (down.link, down.gone) == ("one", False)
    await pair.plane.stop(0)
    pair.open("two")
    down = await pair.here.until(LinkDown)
    assert (down.link, down.gone) == ("two", True)


@pytest.mark.asyncio
async def test_a_sidecar_without_an_engine_accepts_no_lanes_yet(ends) -> None:
    """Before its first registration, a sidecar rejects links with a retryable error."""
    pair = await ends(accepting=False)
    pair.open()
    down = await pair.here.until(LinkDown)
    assert "not registered yet" in down.reason
    assert not down.gone


@pytest.mark.asyncio
async def test_streams_beyond_the_bound_are_refused(ends) -> None:
    """A stream beyond the limit is rejected without affecting the others."""
    pair = await ends(streams_max=1)
    pair.open("one")
    await pair.here.until(LinkUp)
    pair.router.send("one", HELLO)
    await pair.there.until(LaneMessageReceived)
    pair.open("two")
    down = await pair.here.until(LinkDown)
    assert (down.link, "the maximum of" in down.reason) == ("two", True)
    assert pair.plane.links == 1
    pair.router.send("one", core.LaneMessage(ends=[core.End(1, 2, "still here")]))
    assert (await pair.there.until(LaneMessageReceived)).message.ends


@pytest.mark.asyncio
async def test_what_is_no_bundle_ends_the_stream(ends) -> None:
    """A malformed message ends the stream with an error, and the engine gets `LinkDown`."""
    pair = await ends()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{pair.port}") as channel:
        call = channel.stream_stream(LANES_METHOD)()
        await call.write(b"\xff\xff")
        with pytest.raises(grpc.aio.AioRpcError, match="LaneMessage") as caught:
            await call.read()
    assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT
    assert "LaneMessage" in (await pair.there.until(LinkDown)).reason


@pytest.mark.asyncio
@pytest.mark.parametrize("first", [True, False])
async def test_the_bound_holds_for_both_carriers_together(first) -> None:
    """The limit on links is shared by both transports."""
    inbox, news = Inbox(), Inbox()
    plane = DataPlane(inbox.post, "127.0.0.1:0", streams_max=1, streams=StreamLimits())
    port = await plane.start()
    plane.open()
    pool = ClientPool()
    ways = [StreamLimits(), None] if first else [None, StreamLimits()]
    routers = [RemoteRouter(pool, news.post, streams=way) for way in ways]
    routers[0].open(OpenLink("one", "peer", f"127.0.0.1:{port}"))
    await news.until(LinkUp)
    routers[0].send("one", HELLO)
    await inbox.until(LaneMessageReceived)
    assert plane.statistics() == {"links_in": 1, "links_in_streamed": int(first)}
    routers[1].open(OpenLink("two", "peer", f"127.0.0.1:{port}"))
    down = await news.until(LinkDown)
    assert (down.link, "the maximum of" in down.reason) == ("two", True)
    routers[0].send("one", HELLO)
    await inbox.until(LaneMessageReceived)
    for router in routers:
        await router.close()
    await pool.close()
    await plane.stop(0)


@pytest.mark.asyncio
async def test_a_port_that_cannot_be_reached_leaves_the_lanes_on_grpc(caplog) -> None:
    """If the stream port is unreachable, as behind a firewall, lanes use gRPC and log it once."""
    inbox, news = Inbox(), Inbox()
    plane = DataPlane(inbox.post, "127.0.0.1:0", streams=StreamLimits())
    port = await plane.start()
    plane.open()
    plane._listener._server.close()
    pool = ClientPool()
    router = RemoteRouter(pool, news.post, streams=StreamLimits())
    for turn in ("one", "two"):
        router.open(OpenLink(turn, "peer", f"127.0.0.1:{port}"))
        await news.until(LinkUp)
        router.send(turn, HELLO)
        await inbox.until(LaneMessageReceived)
    assert router.statistics() == {
        "links_out": 2,
        "links_out_streamed": 0,
        "links_out_fallbacks_total": 1,
        "links_out_returns_total": 0,
    }
    assert sum("falling back to gRPC" in line for line in caplog.messages) == 1
    await router.close()
    await pool.close()
    await plane.stop(0)


@pytest.mark.asyncio
async def test_a_link_ends_with_a_word_if_its_peer_is_forgotten_while_it_opens() -> None:
    news = Inbox()
    plane = DataPlane(Inbox().post, "127.0.0.1:0")
    endpoint = f"127.0.0.1:{await plane.start()}"
    plane.open()
    pool = ClientPool()
    router = RemoteRouter(pool, news.post)
    router.open(OpenLink("one", "peer", endpoint))
    async with asyncio.timeout(10):
        while not pool._streams._connecting:
            await asyncio.sleep(0)
    await pool.discard(endpoint)
    down = await news.until(LinkDown)
    assert (down.link, down.reason) == ("one", "the connection was closed")
    assert not router.links
    await router.close()
    await pool.close()
    await plane.stop(0)


@pytest.mark.asyncio
async def test_a_link_returns_to_the_stream_when_that_works_again(caplog) -> None:
    """The stream transport is retried with backoff, and links switch back when it works."""
    inbox, news = Inbox(), Inbox()
    plane = DataPlane(inbox.post, "127.0.0.1:0", streams=StreamLimits())
    port = await plane.start()
    plane.open()
    name = plane._listener._server.sockets[0].getsockname()
    plane._listener._server.close()
    pool = ClientPool()
    router = RemoteRouter(pool, news.post, streams=StreamLimits(), avoided_s=0.05)
    router.open(OpenLink("one", "peer", f"127.0.0.1:{port}"))
    await news.until(LinkUp)
    async with asyncio.timeout(10):
        while router.statistics()["links_out_fallbacks_total"] < 3:
            await asyncio.sleep(0.01)
    rests = [line for line in caplog.messages if "falling back to gRPC" in line]
    for rest, line in zip((0.05, 0.1, 0.2), rests, strict=False):
        assert f"disabled for {rest} s" in line
    await plane._listener.listen_unix(f"@{name[1:].decode()}")
    down = await news.until(LinkDown)
    assert (down.gone, down.reason) == (False, "switching back to the stream transport")
    assert any("works again; switching back from gRPC" in line for line in caplog.messages)
    router.open(OpenLink("two", "peer", f"127.0.0.1:{port}"))
    await news.until(LinkUp)
    router.send("two", HELLO)
    await inbox.until(LaneMessageReceived)
    numbers = router.statistics()
    assert (numbers["links_out_streamed"], numbers["links_out_returns_total"]) == (1, 1)
    await router.close()
    await pool.close()
    await plane.stop(0)
