"""Client sessions, against a scripted fake node and against real clusters."""

from __future__ import annotations

import asyncio
import time
from ast import literal_eval

import pytest

from conveyor_raft import (
    Busy,
    ClientSession,
    CommandRejected,
    Entry,
    KeyValueCommand,
    KeyValueResult,
    KeyValueStateMachine,
    NotLeader,
    PayloadTooLarge,
    RaftConfig,
    RaftNode,
    ResultNotKept,
    SessionExpired,
    SessionToken,
    UnknownInSession,
    UnknownOutcome,
)
from conveyor_raft.machines.sessions import UNANSWERED_MAX, InSession, SessionLayer
from conveyor_raft.testing import memory_cluster, wait_for_leader
from conveyor_raft.transport.memory import MemoryNetwork

PUT = KeyValueCommand.put("a", b"1")
CAS = KeyValueCommand.compare_and_set("a", None, b"1")


class Answers:
    """A fake node that returns scripted responses, and records its `requests`."""

    def __init__(self, *answers):
        self.answers = list(answers)
        self.requests: list[InSession] = []

    async def propose(self, request, timeout):
        self.requests.append(request)
        answer = self.answers.pop(0) if len(self.answers) > 1 else self.answers[0]
        if isinstance(answer, Exception):
            raise answer
        return answer

    def session(self, timeout=5.0):
        return ClientSession(self.propose, SessionToken(7, 1, 0), timeout)


@pytest.mark.virtual_time
@pytest.mark.asyncio
async def test_an_unknown_outcome_is_tried_again_under_the_same_number():
    """Unknown outcomes and transient rejections are retried under the same number."""
    node = Answers(UnknownOutcome("lost"), NotLeader(), Busy("later"), "done")
    assert await node.session().propose("x") == "done"
    assert node.requests == [InSession(7, 1, 0, "x")] * 4


@pytest.mark.asyncio
async def test_what_was_answered_is_acknowledged_with_the_next_command():
    """Each command acknowledges the earlier responses, including rejections."""
    node = Answers("first", CommandRejected("no", "no"), "third")
    session = node.session()
    await session.propose("x")
    with pytest.raises(CommandRejected):
        await session.propose("y")
    await session.propose("z")
    assert [one.answered_through for one in node.requests] == [0, 1, 2]
    assert session.detach() == SessionToken(7, 4, 3)
    assert session.detached


@pytest.mark.asyncio
async def test_without_an_answer_in_time_the_number_is_told():
    """After a timeout the error has the command's number, which stays open for a retry."""
    node = Answers(UnknownOutcome("lost"))
    session = node.session(timeout=0.01)
    with pytest.raises(UnknownInSession, match=r"lost.*number 1") as unknown:
        await session.propose("x")
    assert unknown.value.retry_safe
    node.answers = ["done"]
    await session.propose("y")
    assert await session.propose("x", number=unknown.value.number) == "done"
    assert [(one.number, one.answered_through) for one in node.requests[-2:]] == [(2, 0), (1, 0)]
    assert session.detach() == SessionToken(7, 3, 2)


@pytest.mark.virtual_time
@pytest.mark.asyncio
async def test_a_later_refusal_does_not_hide_an_unknown_outcome():
    """A later rejection does not hide that the first attempt may have taken effect."""
    node = Answers(UnknownOutcome("lost"), NotLeader(2, "b:1", "b:2", 5))
    with pytest.raises(UnknownInSession, match=r"lost.*node 2 at b:2"):
        await node.session().propose("x")


@pytest.mark.asyncio
@pytest.mark.parametrize("refusal", [NotLeader(2, "b:1", "b:2", 5), PayloadTooLarge(9, 8)])
async def test_a_sure_refusal_is_raised_at_once_and_leaves_no_gap(refusal):
    """A definite rejection is raised at once, and does not hold back the acknowledgements."""
    node = Answers(refusal, "done")
    session = node.session()
    with pytest.raises(type(refusal)):
        await session.propose("x")
    await session.propose("y")
    assert node.requests[-1].answered_through == 1


@pytest.mark.virtual_time
@pytest.mark.asyncio
async def test_a_refusal_that_stays_is_raised_in_the_end():
    """`NotLeader` is raised if the node has no leader for the whole timeout."""
    node = Answers(NotLeader())
    with pytest.raises(NotLeader):
        await node.session(timeout=0.05).propose("x")


@pytest.mark.asyncio
async def test_an_expired_session_is_said_and_not_tried_again():
    """`SessionExpired` is raised without a retry, and means that nothing was applied."""
    node = Answers(SessionExpired(7))
    with pytest.raises(SessionExpired, match="was not applied"):
        await node.session().propose("x")
    assert len(node.requests) == 1


@pytest.mark.virtual_time
@pytest.mark.asyncio
async def test_a_session_that_expired_between_two_attempts_leaves_the_outcome_unknown():
    """Expiry leaves an outcome unknown within a call, across calls, and after a resume."""
    node = Answers(UnknownOutcome("lost"), SessionExpired(7))
    with pytest.raises(UnknownOutcome, match=r"lost; the session has since expired") as within_one:
        await node.session().propose("x")
    assert not within_one.value.retry_safe
    assert len(node.requests) == 2

    node = Answers(UnknownOutcome("lost"))
    session = node.session(timeout=0.01)
    with pytest.raises(UnknownInSession) as unknown:
        await session.propose("x")
    node.answers = [SessionExpired(7)]
    with pytest.raises(UnknownOutcome, match="has since expired"):
        await session.propose("x", number=unknown.value.number)

    resumed = ClientSession(node.propose, session.detach(), 1.0)
    with pytest.raises(UnknownOutcome, match="has since expired"):
        await resumed.propose("x", number=unknown.value.number)
    with pytest.raises(SessionExpired):
        await resumed.propose("y")


@pytest.mark.asyncio
async def test_a_refusal_does_not_hide_the_attempt_of_an_earlier_call():
    """A rejected retry does not hide that an earlier call may have taken effect."""
    node = Answers(UnknownOutcome("lost"))
    session = node.session(timeout=0.01)
    with pytest.raises(UnknownInSession) as unknown:
        await session.propose("x")
    node.answers = [NotLeader(2, "b:1", "b:2", 5)]
    with pytest.raises(UnknownInSession, match=r"lost.*node 2 at b:2"):
        await session.propose("x", number=unknown.value.number)


@pytest.mark.virtual_time
@pytest.mark.asyncio
async def test_a_call_that_is_cancelled_leaves_its_outcome_unknown():
    """A cancelled call keeps a number that the caller chose, and releases an implicit one."""
    node = Answers("done")
    session = node.session()

    async def silence(request, timeout):
        await asyncio.sleep(60)

    session._propose = silence
    number = session.number()
    for asked in (number, None):
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.01):
                await session.propose("x", number=asked)
    session._propose = node.propose
    node.answers = [SessionExpired(7)]
    with pytest.raises(UnknownOutcome, match="was canceled before"):
        await session.propose("x", number=number)
    session.give_up(number)
    assert session.detach() == SessionToken(7, 3, 2)


@pytest.mark.asyncio
async def test_a_clock_that_jumps_ends_no_session(monkeypatch):
    """Clock jumps of an hour expire neither a session nor a key with a TTL."""
    clock = time.time_ns
    async with RaftNode(RaftConfig(node_id=1), KeyValueStateMachine()) as node:
        await node.propose(KeyValueCommand.put("short", b"1", ttl_ms=60_000))
        async with node.session(ttl=60) as session:
            for hours in (1, -1, 0):
                monkeypatch.setattr(time, "time_ns", lambda: clock() + hours * 3_600 * 10**9)  # noqa: B023
                await session.propose(PUT)
                assert await node.state() == {"short": b"1", "a": b"1"}


class Opaque:
    """A machine that lists all commands, and returns results that cannot be stored."""

    def __init__(self):
        self.state = []

    def apply(self, entry):
        self.state.append(entry.command)
        return object()

    def snapshot(self):
        return repr(self.state).encode()

    def restore(self, data):
        self.state = literal_eval(data.decode())


@pytest.mark.asyncio
async def test_a_result_that_was_not_kept_is_no_refusal():
    """A retry of a command whose result was not stored reports that it was applied."""
    async with RaftNode(RaftConfig(node_id=1), Opaque()) as node, node.session() as session:
        number = session.number()
        assert type(await session.propose("x", number=number)) is object
        again = ClientSession(session._propose, session.detach()._replace(answered_through=0), 5.0)
        with pytest.raises(ResultNotKept, match="applied once"):
            await again.propose("x", number=number)
        assert await node.state() == ["x"]


@pytest.mark.asyncio
async def test_a_full_session_acknowledges_nothing():
    """A full session does not apply the command, and its number stays open."""
    node = Answers(CommandRejected("session_full", "full"))
    session = node.session()
    with pytest.raises(CommandRejected, match="full"):
        await session.propose("x")
    assert session.detach() == SessionToken(7, 2, 0)


@pytest.mark.asyncio
async def test_the_number_of_unanswered_commands_is_bounded():
    """Giving up a number makes room for another."""
    session = Answers("done").session()
    for _ in range(UNANSWERED_MAX):
        session.number()
    with pytest.raises(Busy, match="have no response"):
        session.number()
    session.give_up(1)
    assert session.number() == UNANSWERED_MAX + 1


@pytest.mark.asyncio
async def test_a_session_on_a_node_opens_applies_once_and_closes():
    """A session works end to end on a single-node cluster."""
    async with RaftNode(RaftConfig(node_id=1), KeyValueStateMachine()) as node:
        async with node.session(ttl=5) as session:
            assert session.session_id == 3  # The session ID is the index of its entry.
            number = session.number()
            first = await session.propose(CAS, number=number)
            assert first == KeyValueResult(True, None)
            await session.keep_alive()
        with pytest.raises(SessionExpired, match="session 3"):
            await session.propose(CAS)


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_command_is_asked_for_again_on_the_next_leader():
    """After a failover, a retry under the same number returns the original result.

    The first leader is partitioned after the command is replicated. The repeated compare-and-set
    still reports that it changed the key.
    """
    network = MemoryNetwork()
    async with memory_cluster(3, KeyValueStateMachine, network=network) as nodes:
        first = await wait_for_leader(nodes)
        async with first.session() as session:
            number = session.number()
            assert (await session.propose(CAS, number=number)).changed
            # Simulate a lost response, by retrying the number on another node.
            token = SessionToken(session.session_id, number + 1, 0)
            session.detach()
        network.cut_off(f"memory:{first.node_id}")
        others = [node for node in nodes if node is not first]
        second = await wait_for_leader(others)
        async with second.session(resume=token) as resumed:
            assert await resumed.propose(CAS, number=number) == KeyValueResult(True, None)
            assert not (await resumed.propose(CAS)).changed
        with pytest.raises(SessionExpired):
            await resumed.propose(CAS, number=number)


@pytest.mark.long
@pytest.mark.asyncio
async def test_sessions_survive_a_restart_from_a_snapshot(tmp_path):
    """A snapshot contains the session table."""
    config = RaftConfig(
        node_id=1, data_dir=tmp_path, snapshot_interval_entries=5, snapshot_trailing_entries=0
    )
    async with RaftNode(config, KeyValueStateMachine()) as node:
        async with node.session() as session:
            number = session.number()
            await session.propose(CAS, number=number)
            token = session.detach()._replace(answered_through=0)
        for value in range(20):
            await node.propose(KeyValueCommand.put("b", bytes([value])))
        async with asyncio.timeout(10):
            while node.status().snapshot_index < 10:
                await asyncio.sleep(0.01)
    async with RaftNode(config, KeyValueStateMachine()) as node:
        async with node.session(resume=token) as session:
            assert (await session.propose(CAS, number=number)).changed
        assert (await node.state())["a"] == b"1"


@pytest.mark.asyncio
@pytest.mark.parametrize("ttl", [-1, 0, 1e9, float("inf")])
async def test_a_time_that_no_session_can_have_is_refused(ttl):
    """An invalid TTL is rejected with the allowed range."""
    async with RaftNode(RaftConfig(node_id=1), KeyValueStateMachine()) as node:
        with pytest.raises(ValueError, match=r"0.1 to 86400 s"):
            async with node.session(ttl=ttl):
                pass


def test_a_layer_shows_the_state_of_the_machine():
    """The session layer exposes the state of the user's machine."""
    layer = SessionLayer(KeyValueStateMachine())
    layer.apply(Entry(1, 1, 1, PUT))
    assert layer.state == {"a": b"1"}
