"""Conformance checks for `RaftTransport` implementations.

```python
@pytest.mark.parametrize("check", TRANSPORT_CHECKS, ids=lambda check: check.__name__)
async def test_conformance(check):
    await check(lambda address: MyTransport(address or "127.0.0.1:0"))
```

Each check takes a factory for transports that can reach each other. The factory receives the
address to listen on, or None to choose its own. Because a transport may lose messages, the checks
resend an expected message until it arrives, and send a forbidden one many times.
"""

from __future__ import annotations

import asyncio
import hashlib
import io
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.messages import AppendEntries, InstallSnapshot, SnapshotMeta
from conveyor_raft.core.types import ZERO_ID, EntryKind, LogIndex, Member, NodeId, Term
from conveyor_raft.errors import ListenError
from conveyor_raft.storage.snapshots import OpenSnapshot
from conveyor_raft.testing.expectations import expect, refusing
from conveyor_raft.testing.listener import Listener
from conveyor_raft.transport.base import EntryTrace, RaftTransport

MakeTransport = Callable[[str | None], RaftTransport]
"""Returns a new transport that listens on the address, if one is given."""
TransportCheck = Callable[[MakeTransport], Awaitable[None]]

_SECONDS = 20.0


async def messages_arrive_in_order_with_their_traces(make: MakeTransport) -> None:
    """Check that messages and traces arrive unchanged and in order, in both directions."""
    a, b = Listener(1), Listener(2)
    async with _connected(make, a, b) as (to_b, to_a):
        for term in range(1, 101):
            to_b.send(a.message(2, term=term))
        frame = Frame.build(LogIndex(1), Term(1), 0, EntryKind.COMMAND, [b"x" * 100_000] * 3)
        entries = AppendEntries(1, ZERO_ID, LogIndex(0), (frame,))
        trace = EntryTrace(LogIndex(1), "00-1-2-01")
        to_b.send(a.message(2, entries), [trace])
        to_a.send(b.message(1))
        await b.until(lambda: len(b.messages) == 101, _SECONDS)
        await a.until(lambda: a.messages, _SECONDS)
    terms = [message.term for message in b.messages[:100]]
    expect(terms, list(range(1, 101)), "the order of the messages")
    expect(b.messages[100], a.message(2, entries), "the message with entries")
    expect(b.traces, [trace], "the traces")
    expect(a.messages, [b.message(1)], "the messages in the opposite direction")


async def hello_says_who_is_there(make: MakeTransport) -> None:
    """Check that `hello` works before `connect`, and raises `OSError` without a peer."""
    a, b = Listener(1), Listener(2)
    async with _started(make, a, b) as (from_a, at_b):
        expect(await from_a.hello(b.address, a.member()), b.hello(), "the answer")
        expect(b.joiners, [], "the joiners after a hello without joining=True")
        await from_a.hello(b.address, a.member(), joining=True)
        expect(b.joiners, [a.member()], "the joiners")
        b.silent = True
        with refusing(OSError, what="hello to a node that has not started"):
            await from_a.hello(b.address, a.member())
        await at_b.close()
        with refusing(OSError, what="hello to an address with no listener"):
            await from_a.hello(b.address, a.member())


async def a_snapshot_arrives_whole_or_not_at_all(make: MakeTransport) -> None:
    """Check that a large snapshot arrives whole and that a rejection fails the send."""
    a, b = Listener(1), Listener(2)
    data = bytes(range(256)) * 40_000
    async with _connected(make, a, b) as (to_b, _):
        meta = SnapshotMeta(LogIndex(9), Term(2), 5, Membership((a.member(), b.member())))
        message = a.message(2, InstallSnapshot(3, meta))
        await to_b.send_snapshot(message, _opened(data))
        expect(
            [one for one, _ in b.snapshots], [message], "the message that announces the snapshot"
        )
        expect(b.snapshots[0][1] == data, True, "its bytes are the same")
        b.refuse_snapshots = True
        with refusing(Exception, what="a snapshot that the receiver refuses"):
            await to_b.send_snapshot(message, _opened(data))
        expect(len(b.snapshots), 1, "the number of accepted snapshots")


async def messages_of_another_cluster_do_not_arrive(make: MakeTransport) -> None:
    """Check that messages of another cluster are counted in `refused_foreign` and dropped."""
    a, b, stranger = Listener(1), Listener(2), Listener(3, b"s" * 32)
    async with _connected(make, a, b) as transports, _started(make, stranger) as (outside,):
        assert stranger.own is not None
        outside.connect(stranger.own, [stranger.member(), b.member()])

        def refused() -> int:
            every = [*transports, outside]
            return sum(one.statistics().get("refused_foreign", 0) for one in every)

        async with asyncio.timeout(_SECONDS):
            while not refused():
                outside.send(stranger.message(2))
                await asyncio.sleep(0.01)
        transports[0].send(a.message(2, term=7))
        await b.until(lambda: b.messages, _SECONDS)
    expect([message.sender for message in b.messages], [1], "the senders of the received messages")


async def another_node_at_the_address_gets_nothing(make: MakeTransport) -> None:
    """Check that a different node at a member's address receives no messages."""
    a, b = Listener(1), Listener(3)
    async with _started(make, a, b) as (from_a, _):
        assert a.own is not None
        from_a.connect(a.own, [a.member(), Member(NodeId(2), b.address)])
        for _ in range(20):
            from_a.send(a.message(2))
            await asyncio.sleep(0.01)
        expect(b.messages, [], "messages addressed to another node")


async def an_unknown_addressee_loses_the_message(make: MakeTransport) -> None:
    """Check that a message to an unknown node counts in `messages_dropped` without error."""
    a, b = Listener(1), Listener(2)
    async with _connected(make, a, b) as (to_b, _):
        to_b.send(a.message(9))
        to_b.send(a.message(2))
        await b.until(lambda: b.messages, _SECONDS)
        expect(to_b.statistics().get("messages_dropped"), 1, "messages_dropped")


async def one_dead_peer_delays_no_other(make: MakeTransport) -> None:
    """Check that a dead peer does not delay the messages to other peers."""
    a, b, dead = Listener(1), Listener(2), Listener(3)
    async with _started(make, a, b, dead) as (from_a, at_b, at_dead):
        await at_dead.close()
        assert a.own is not None
        assert b.own is not None
        from_a.connect(a.own, [a.member(), b.member(), dead.member()])
        at_b.connect(b.own, [a.member(), b.member()])
        await a.until(lambda: a.peers.get(NodeId(2)), _SECONDS)
        for term in range(1, 51):
            from_a.send(a.message(3, term=term))
            from_a.send(a.message(2, term=term))
        await b.until(lambda: len(b.messages) == 50, _SECONDS)


async def a_peer_that_comes_back_is_reached_again(make: MakeTransport) -> None:
    """Check that the transport reconnects to a peer that restarts at the same address."""
    a, b = Listener(1), Listener(2)
    async with _connected(make, a, b) as (to_b, at_b):
        await at_b.close()
        again = make(b.address)
        try:
            await again.start(b)
            async with asyncio.timeout(_SECONDS):
                while not b.messages:
                    to_b.send(a.message(2))
                    await asyncio.sleep(0.01)
        finally:
            await again.close()


async def a_member_that_has_moved_is_reached_where_it_answers(make: MakeTransport) -> None:
    """Check that a member is reached at the new address that `hello` discovered."""
    a, b, gone = Listener(1), Listener(2), Listener(3)
    async with _started(make, a, b, gone) as (from_a, _, at_gone):
        await at_gone.close()
        assert a.own is not None
        from_a.connect(a.own, [a.member(), b.member()._replace(raft_address=gone.address)])
        await from_a.hello(b.address, a.member())
        async with asyncio.timeout(_SECONDS):
            while not b.messages:
                from_a.send(a.message(2))
                await asyncio.sleep(0.01)


async def a_taken_address_is_refused(make: MakeTransport) -> None:
    """Check that listening on an address that is in use raises `ListenError`."""
    a, b = Listener(1), Listener(2)
    async with _started(make, a):
        second = make(a.address)
        try:
            with refusing(ListenError, what="an address that is taken"):
                await second.start(b)
        finally:
            await second.close()


async def closing_twice_is_fine(make: MakeTransport) -> None:
    """Check that `close` is idempotent and works on a transport that never started."""
    await make(None).close()
    transport = make(None)
    await transport.start(Listener(1))
    await transport.close()
    await transport.close()


TRANSPORT_CHECKS: tuple[TransportCheck, ...] = (
    messages_arrive_in_order_with_their_traces,
    hello_says_who_is_there,
    a_snapshot_arrives_whole_or_not_at_all,
    messages_of_another_cluster_do_not_arrive,
    another_node_at_the_address_gets_nothing,
    an_unknown_addressee_loses_the_message,
    one_dead_peer_delays_no_other,
    a_peer_that_comes_back_is_reached_again,
    a_member_that_has_moved_is_reached_where_it_answers,
    a_taken_address_is_refused,
    closing_twice_is_fine,
)


@asynccontextmanager
async def _started(make: MakeTransport, *listeners: Listener) -> AsyncIterator[list[RaftTransport]]:
    """Start a transport for each listener."""
    async with AsyncExitStack() as stack:
        transports = []
        for one in listeners:
            transport = make(None)
            stack.push_async_callback(transport.close)
            transports.append(transport)
            one.address = await transport.start(one)
        yield transports


@asynccontextmanager
async def _connected(
    make: MakeTransport, *listeners: Listener
) -> AsyncIterator[list[RaftTransport]]:
    """Start a transport for each listener and connect them in a full mesh."""
    async with _started(make, *listeners) as transports:
        members = [one.member() for one in listeners]
        for transport, one in zip(transports, listeners, strict=True):
            assert one.own is not None
            transport.connect(one.own, members)
        for one in listeners:
            await one.until(lambda one=one: sum(one.peers.values()) == len(listeners) - 1, _SECONDS)  # type: ignore[misc]
        yield transports


def _opened(data: bytes) -> OpenSnapshot:
    return OpenSnapshot(io.BytesIO(data), len(data), hashlib.sha256(data).digest())
