"""Committed entries are applied one by one, or the node stops."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from conveyor_raft import KeyValueCommand, KeyValueStateMachine
from conveyor_raft.core.frames import Frame
from conveyor_raft.core.types import EntryKind, LogIndex, NodeId, Proposed, Term
from conveyor_raft.errors import InvariantViolation
from conveyor_raft.machines.sessions import SessionLayer
from conveyor_raft.observability.telemetry import TraceMarks
from conveyor_raft.requests.waiters import Waiters
from conveyor_raft.runtime import applier as applier_module
from conveyor_raft.runtime.applier import Applier

pytestmark = pytest.mark.asyncio


def frame_of(machine: SessionLayer[Any, Any, Any], *keys: str) -> Frame:
    payloads = [machine.encode_command(KeyValueCommand.put(key, b"")) for key in keys]
    return Frame.build(LogIndex(1), Term(1), 0, EntryKind.COMMAND, payloads)


async def test_no_entry_is_skipped_because_nobody_waits_for_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Either every entry of a batch has a waiter or none has; a mix violates an invariant."""
    # This holds however busy the machine is.
    monkeypatch.setattr(applier_module, "_SLICE_SECONDS", 60.0)
    machine = SessionLayer(KeyValueStateMachine())
    done: list[Any] = []
    for waiting in (0, 3, 2):
        waiters = Waiters()
        futures = [asyncio.get_running_loop().create_future() for _ in range(waiting)]
        if futures:
            waiters.add(1, Proposed(LogIndex(1), LogIndex(3), Term(1)), futures)
        applier = Applier(machine, waiters, TraceMarks(NodeId(1)), done.append)
        work = LogIndex(1), LogIndex(3), [frame_of(machine, "a", "b", "c")]
        if waiting == 2:
            with pytest.raises(InvariantViolation, match="entry 3"):
                applier.add(work)
            break
        applier.add(work)
        assert applier.index == 3
        assert [one.done() for one in futures] == [True] * waiting
    assert len(done) == 2
