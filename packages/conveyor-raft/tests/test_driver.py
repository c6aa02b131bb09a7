"""The order of effects: which messages are sent at once, and which wait for the disk."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import pytest

from conveyor_raft import KeyValueStateMachine, Member, MemoryLogStorage, MemoryNetwork, RaftConfig
from conveyor_raft.core.loading import first_state
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.messages import Heartbeat, Message
from conveyor_raft.core.output import Output, Write
from conveyor_raft.core.types import ClusterId, Identity, Incarnation, LogIndex, NodeId, Term
from conveyor_raft.runtime.driver import Driver
from conveyor_raft.transport.base import EntryTrace
from conveyor_raft.transport.memory import MemoryTransport
from conveyor_raft.watch import Watchers

pytestmark = pytest.mark.asyncio
IDENTITY = Identity(ClusterId(b"c"), NodeId(1), Incarnation(b"i"))


class Recording(MemoryTransport):
    """A transport that records the terms of the messages sent."""

    def __init__(self) -> None:
        super().__init__(MemoryNetwork(), "a")
        self.sent: list[int] = []

    def send(self, message: Message, traces: Sequence[EntryTrace] = ()) -> None:
        self.sent.append(message.term)


class Gated(MemoryLogStorage):
    """A storage whose writes each wait for a permit."""

    def __init__(self) -> None:
        super().__init__()
        self.permits = asyncio.Semaphore(0)
        self.writes: list[int] = []

    async def write(self, write: Write) -> None:
        self.writes.append(write.write_id)
        await self.permits.acquire()
        await super().write(write)


def message(term: int) -> Message:
    return Message(*IDENTITY, NodeId(2), Term(term), Heartbeat(1, LogIndex(0)))


def make(transport: Recording, storage: MemoryLogStorage) -> Driver:
    """Return a driver that runs no turn, so its core never sees the test's fake writes."""
    members = (Member(NodeId(1), "a"), Member(NodeId(2), "b"), Member(NodeId(3), "c"))
    driver = Driver(
        RaftConfig(node_id=1, election_timeout_min_ms=60_000, election_timeout_max_ms=90_000),
        IDENTITY,
        first_state(Membership(members)),
        state_machine=KeyValueStateMachine(),
        storage=storage,
        transport=transport,
        watchers=Watchers(10),
        meet=list,
    )
    driver._feed(lambda: None)
    return driver


async def test_what_waits_for_a_write_leaves_when_it_is_durable() -> None:
    """Each message is sent only after its write is durable, even if not yet submitted."""
    transport, storage = Recording(), Gated()
    driver = make(transport, storage)
    lane = asyncio.create_task(driver._lane.run())
    driver._perform(
        Output(
            write=Write(1, None, None, None, ()),
            messages=[message(10)],
            messages_after=[(1, message(11)), (2, message(12))],
        )
    )
    await asyncio.sleep(0)
    assert (storage.writes, transport.sent) == ([1], [10])
    storage.permits.release()
    while driver._lane.busy:
        await asyncio.sleep(0)
    assert transport.sent == [10, 11]
    driver._perform(Output(write=Write(2, None, None, None, ())))
    storage.permits.release()
    while driver._lane.busy:
        await asyncio.sleep(0)
    assert transport.sent == [10, 11, 12]
    lane.cancel()
    await asyncio.wait([lane])


async def test_a_message_for_a_write_that_has_just_ended_does_not_wait() -> None:
    """The core may name a write that has already completed, and its message is then sent."""
    transport = Recording()
    driver = make(transport, MemoryLogStorage())
    driver._written(5)
    driver._perform(Output(messages_after=[(5, message(20)), (6, message(21))]))
    assert transport.sent == [20]
    driver._written(6)
    assert transport.sent == [20, 21]


async def test_a_peer_that_answers_while_it_is_spoken_to_is_heard_after_the_turn() -> None:
    """A synchronous response, as from an in-process peer, is handled after the current turn."""
    heard: list[int] = []

    class Prompt(Recording):
        def send(self, message: Message, traces: Sequence[EntryTrace] = ()) -> None:
            super().send(message, traces)
            driver._inbox.append(lambda: heard.append(len(self.sent)))
            driver._turn_now()

    transport = Prompt()
    driver = make(transport, MemoryLogStorage())
    driver._roused = False
    driver._inbox.append(lambda: (driver._send(message(3)), driver._send(message(4))))
    driver._turn_now()
    assert (transport.sent, heard) == ([3, 4], [])
    await asyncio.sleep(0)
    assert heard == [2, 2]
    assert not driver._ended.done()


async def test_too_many_messages_are_dropped_and_counted() -> None:
    """The inbox is bounded, whatever the peers do."""
    driver = make(Recording(), MemoryLogStorage())
    for _ in range(20):
        driver.receive([message(1)] * 1_000)
    assert driver.counters["messages_overrun"] == 4_000
