"""`RouterStateMachine` implements conveyor-raft's state machine protocol."""

from __future__ import annotations

import pytest

from conveyor_raft.machines.base import Entry, StateMachine
from conveyor_raft.router import (
    Outcome,
    RouterCommand,
    RouterState,
    RouterStateMachine,
    UnknownCommand,
)


def test_it_is_a_state_machine():
    machine: StateMachine[RouterCommand, Outcome, RouterState] = RouterStateMachine.new()
    assert machine.state == RouterState()


def test_only_commands_are_encoded():
    machine = RouterStateMachine()
    for wrong in ("noop", RouterCommand()):
        with pytest.raises(ValueError, match="not a router command"):
            machine.encode_command(wrong)
    with pytest.raises(UnknownCommand):
        machine.decode_command(b"{}")


def test_a_generation_fences_everything_of_the_one_before(log):
    """After a restore, owners keep their assignments under new terms, and watchers relist."""
    log.running()
    backup = log.machine.snapshot()
    log.sidecar("a", boot="b2")
    given = [row.term for row in (*log.state.instances.values(), *log.state.partitions.values())]
    index = len(log.entries) + 1
    log.machine.restore(backup)
    log.machine.begin_generation(Entry(index, 1, log.now_ms, 2))
    rows = [*log.state.instances.values(), *log.state.partitions.values()]
    assert len(rows) == 3
    assert {row.sidecar_id for row in rows} == {"a"}
    assert min(row.term for row in rows) >= index > max(given)
    assert (log.state.revision, log.state.table_revision) == (index, index)
    assert log.state.changes_since(index - 1) is None
    assert log.state.changes_since(index) == []
    again = RouterStateMachine()
    again.restore(log.machine.snapshot())
    assert again.snapshot() == log.machine.snapshot()
