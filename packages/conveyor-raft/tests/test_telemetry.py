"""One trace shows a proposal on every node; without a trace nothing is recorded or sent."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest
from opentelemetry import trace

from conveyor_raft import KeyValueCommand, KeyValueStateMachine
from conveyor_raft.core.frames import Frame
from conveyor_raft.core.messages import AppendAck, AppendEntries, Message
from conveyor_raft.core.output import SoftState
from conveyor_raft.core.types import (
    ZERO_ID,
    ClusterId,
    EntryKind,
    Identity,
    Incarnation,
    LogIndex,
    NodeId,
    RaftRole,
    Term,
)
from conveyor_raft.events import EventLog
from conveyor_raft.observability.observer import Observer
from conveyor_raft.observability.telemetry import TraceMarks
from conveyor_raft.testing.cluster import memory_cluster, wait_for_leader
from conveyor_raft.transport.base import EntryTrace

sdk = pytest.importorskip("opentelemetry.sdk.trace", reason="needs opentelemetry-sdk")
PARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


class Recorder:
    """A span processor that collects finished spans."""

    def __init__(self) -> None:
        self.spans: list[Any] = []

    def on_start(self, span: Any, parent_context: Any = None) -> None: ...

    def on_end(self, span: Any) -> None:
        self.spans.append(span)

    def _on_ending(self, span: Any) -> None: ...

    def shutdown(self) -> None: ...

    def force_flush(self, timeout_millis: int = 0) -> bool:
        return True


@pytest.fixture
def recorder(monkeypatch: pytest.MonkeyPatch) -> Iterator[Recorder]:
    """Yield a recorder for a private tracer provider that replaces the global one."""
    recorder = Recorder()
    provider = sdk.TracerProvider()
    provider.add_span_processor(recorder)
    monkeypatch.setattr("conveyor_raft.observability.telemetry.tracer", provider.get_tracer("test"))
    recorder.tracer = provider.get_tracer("caller")  # type: ignore[attr-defined]
    yield recorder
    provider.shutdown()


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_proposal_is_seen_on_every_node(recorder: Any) -> None:
    """The leader's and the followers' spans for a proposal share one trace and one parent."""
    async with memory_cluster(3, KeyValueStateMachine) as nodes:
        leader = await wait_for_leader(nodes)
        with recorder.tracer.start_as_current_span("caller") as caller:
            await leader.propose(KeyValueCommand.put("a", b"1"))
        for node in nodes:
            await node.wait_applied(leader.commit_index, 5)
        await leader.propose(KeyValueCommand.put("b", b"1"))
    spans = [span for span in recorder.spans if span.name.startswith("raft.")]
    followers = sorted({1, 2, 3} - {leader.node_id})
    assert {span.context.trace_id for span in spans} == {caller.get_span_context().trace_id}
    by_name: dict[str, list[Any]] = {}
    for span in spans:
        by_name.setdefault(span.name, []).append(span)
    (propose,) = by_name["raft.propose"]
    nodes_of = {
        name: sorted(s.attributes["raft.node_id"] for s in by_name[name]) for name in by_name
    }
    assert nodes_of == {
        "raft.propose": [leader.node_id],
        "raft.flush": [1, 2, 3],
        "raft.replicate": [leader.node_id] * 2,
        "raft.commit": [leader.node_id],
        "raft.apply": [1, 2, 3],
    }
    assert sorted(s.attributes["raft.peer"] for s in by_name["raft.replicate"]) == followers
    for span in spans:
        assert span is propose or span.parent.span_id == propose.context.span_id
        assert span.start_time <= span.end_time


@pytest.mark.asyncio
async def test_a_frame_carries_each_trace_once(recorder: Any) -> None:
    """If three proposals of two traces share a frame, each trace gets the frame's spans once."""
    async with memory_cluster(1, KeyValueStateMachine) as (node,):
        one, two = (recorder.tracer.start_span(name) for name in ("one", "two"))
        tasks = []
        for key, span in (("a", one), ("b", one), ("c", two)):
            with trace.use_span(span):
                command = KeyValueCommand.put(key, b"1")
                tasks.append(asyncio.create_task(node.propose(command)))
        await asyncio.gather(*tasks)
    names = [span.name for span in recorder.spans]
    assert names.count("raft.propose") == 3
    assert [names.count(f"raft.{step}") for step in ("flush", "commit", "apply")] == [2, 2, 2]


@pytest.mark.asyncio
async def test_without_a_trace_nothing_is_recorded(recorder: Any) -> None:
    async with memory_cluster(1, KeyValueStateMachine) as (node,):
        await node.propose(KeyValueCommand.put("a", b"1"))
    assert recorder.spans == []


def test_marks_are_bounded_and_bad_ones_do_no_harm(recorder: Any) -> None:
    """The oldest trace marks are dropped, and a malformed one from a peer creates no span."""
    marks = TraceMarks(NodeId(1))
    marks.add([EntryTrace(LogIndex(n), PARENT) for n in range(10_000)], leading=False)
    marks.flushed(LogIndex(20_000))
    assert len(recorder.spans) == 4_096
    marks.clear()
    garbage = [EntryTrace(LogIndex(1), bad) for bad in ("", "a-b-c-d", PARENT[:30])]
    marks.add(garbage, leading=False)
    marks.applied(LogIndex(0), LogIndex(20_000), 1)
    assert len(recorder.spans) == 4_096
    assert not marks


def test_a_leader_waits_only_for_the_newest_of_its_slow_peers(recorder: Any) -> None:
    """A peer that never responds does not make the leader's trace marks grow without bound."""
    marks = TraceMarks(NodeId(1))
    for index in range(1, 301):
        key = EntryTrace(LogIndex(index), PARENT)
        marks.add([key], leading=True)
        frame = Frame.build(LogIndex(index), Term(1), 0, EntryKind.COMMAND, [b"x"])
        body = AppendEntries(1, ZERO_ID, LogIndex(0), (frame,))
        message = Message(ClusterId(b""), NodeId(1), Incarnation(b""), NodeId(2), Term(1), body)
        assert marks.sent(message) == [key]
        marks.flushed(LogIndex(index))
        marks.committed(LogIndex(index))
        marks.applied(LogIndex(index), LogIndex(index), 1)
    answer = Message(
        ClusterId(b""), NodeId(2), Incarnation(b""), NodeId(1), Term(1), AppendAck(1, LogIndex(300))
    )
    marks.received([answer])
    names = [span.name for span in recorder.spans]
    assert [names.count(f"raft.{step}") for step in ("flush", "commit", "apply")] == [300] * 3
    assert names.count("raft.replicate") == 64


@pytest.mark.asyncio
async def test_another_term_forgets_what_was_marked() -> None:
    """A new term clears the trace marks, because an index may then refer to another entry."""
    events = EventLog(1)
    observer = Observer(Identity(ClusterId(b""), NodeId(1), Incarnation(b"")), events)
    observer.received((), [EntryTrace(LogIndex(7), PARENT)])
    assert observer.marks
    observer.told(SoftState(RaftRole.FOLLOWER, NodeId(2), Term(3)))
    assert not observer.marks


def test_the_api_alone_is_enough() -> None:
    """Without an OpenTelemetry SDK, the current span does not record."""
    assert not trace.get_current_span().is_recording()


WITHOUT = """
import asyncio, importlib.abc, sys

class Hidden(importlib.abc.MetaPathFinder):
    def find_spec(self, name, path, target=None):
        if name.split(".")[0] == "opentelemetry":
            raise ImportError(name)

sys.meta_path.insert(0, Hidden())
from conveyor_raft import KeyValueCommand, KeyValueStateMachine, RaftConfig, RaftNode

async def main():
    async with RaftNode(RaftConfig(node_id=1), KeyValueStateMachine()) as node:
        await node.propose(KeyValueCommand.put("a", b"1"))
        assert node.statistics()["commit_duration_us_count"] >= 1

asyncio.run(main())
assert not any(name.startswith("opentelemetry") for name in sys.modules)
"""


@pytest.mark.processes
def test_without_the_api_everything_works() -> None:
    """conveyor-raft works and keeps its statistics without OpenTelemetry installed."""
    done = subprocess.run(
        [sys.executable, "-c", WITHOUT], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
