"""Events have stable codes, name their fields, and reach logs, operators and listeners."""

from __future__ import annotations

import asyncio
import logging
import string
from pathlib import Path

import pytest

import conveyor_raft
from conveyor_raft import KeyValueCommand, KeyValueStateMachine
from conveyor_raft.events import KEPT_MAX, EventLog, RaftEvent
from conveyor_raft.testing.cluster import memory_cluster, wait_for_leader


def test_codes_are_unique_and_grouped() -> None:
    """Codes are unique and sorted, and each is `E` followed by four digits."""
    codes = [event.code for event in RaftEvent]
    assert len(set(codes)) == len(codes)
    assert codes == sorted(codes)
    assert all(len(code) == 5 and code[0] == "E" and code[1:].isdigit() for code in codes)


def test_an_event_is_one_log_record_with_its_fields(caplog: pytest.LogCaptureFixture) -> None:
    """An event is logged as a readable message with structured attributes."""
    log = EventLog(7)
    with caplog.at_level(logging.INFO, logger="conveyor_raft"):
        log.tell(RaftEvent.FOLLOWS, leader=3, term=9)
    (record,) = caplog.records
    assert record.getMessage() == "[E2002] node 7 is following node 3 in term 9"
    assert (record.raft_code, record.raft_event) == ("E2002", "follows")  # type: ignore[attr-defined]
    assert record.raft_fields == {"leader": 3, "term": 9}  # type: ignore[attr-defined]
    assert log.counts == {"E2002": 1}


def test_every_sentence_can_be_said() -> None:
    """Every event's template formats with its own fields."""
    log = EventLog(1)
    for event in RaftEvent:
        fields = [name for _, name, _, _ in string.Formatter().parse(event.template) if name]
        log.tell(event, **dict.fromkeys(fields, "x"))
        assert "{" not in log.recent()[-1].message


@pytest.mark.asyncio
async def test_a_slow_listener_sees_the_gap() -> None:
    """The event buffer is bounded, and sequence numbers show how many events were missed."""
    log = EventLog(1)
    listener = log.follow()
    log.tell(RaftEvent.NODE_STARTED, address="a")
    assert (await anext(listener)).sequence == 1
    for _ in range(2 * KEPT_MAX):
        log.tell(RaftEvent.LOST_LEADER, term=1)
    log.close()
    seen = [record.sequence async for record in listener]
    assert seen == list(range(KEPT_MAX + 2, 2 * KEPT_MAX + 2))


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_listener_hears_what_happens_and_ends_with_the_node() -> None:
    """A listener receives start, election and stop events, and ends with the node."""
    async with memory_cluster(3, KeyValueStateMachine) as nodes:
        leader = await wait_for_leader(nodes)
        heard: list[RaftEvent] = []

        async def listen() -> None:
            async for record in leader.events.follow():
                heard.append(record.event)

        task = asyncio.create_task(listen())
        await leader.propose(KeyValueCommand.put("a", b"1"))
    await asyncio.wait_for(task, 10)
    assert heard[0] is RaftEvent.NODE_STARTED
    assert {RaftEvent.CLUSTER_JOINED, RaftEvent.BECAME_LEADER, RaftEvent.PEER_CONNECTED} <= {*heard}
    assert RaftEvent.NODE_STOPPED in heard


def test_every_event_is_told_somewhere() -> None:
    """Every defined event is emitted somewhere in the source."""
    sources = Path(conveyor_raft.__file__).parent.rglob("*.py")
    text = "".join(path.read_text() for path in sources)
    assert [event for event in RaftEvent if f"RaftEvent.{event.name}" not in text] == []
