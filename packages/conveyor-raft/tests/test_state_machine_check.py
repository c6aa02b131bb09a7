"""An invalid state machine is rejected when the node is created, with the way to fix it."""

from __future__ import annotations

from typing import Any

import pytest

from conveyor_raft import KeyValueCommand, KeyValueStateMachine, RaftConfig, RaftNode
from conveyor_raft.machines.key_value import KeyValueOperation


class AsyncApply(KeyValueStateMachine):
    """A machine whose results would be coroutines that are never awaited."""

    async def apply(self, entry: Any) -> Any:  # type: ignore[override]
        """Apply nothing."""


class Half:
    """A machine without the snapshot methods."""

    state = 0

    def apply(self, entry: Any) -> None:
        """Apply nothing."""


@pytest.mark.parametrize(
    ("machine", "remedy"),
    [
        (KeyValueStateMachine, r"pass an instance: KeyValueStateMachine\(\)"),
        (AsyncApply(), "AsyncApply.apply is `async def`; make it `def`"),
        (Half(), "Half is not a state machine: it lacks snapshot, restore"),
        (None, "NoneType is not a state machine"),
    ],
)
def test_mistakes_that_can_be_seen_are_refused(machine: Any, remedy: str) -> None:
    """These mistakes are rejected up front, because they would otherwise fail much later."""
    with pytest.raises(TypeError, match=remedy):
        RaftNode(RaftConfig(node_id=1), machine)


@pytest.mark.asyncio
async def test_a_command_with_a_wrong_type_inside_is_shown() -> None:
    """The error for an unencodable command shows the command, and the node keeps running."""
    async with RaftNode(RaftConfig(node_id=1), KeyValueStateMachine()) as node:
        wrong = KeyValueCommand(KeyValueOperation.PUT, "a", "text")  # type: ignore[arg-type]
        with pytest.raises(TypeError, match=r"cannot encode the command .*'a'.*bytes"):
            await node.propose(wrong)
        await node.propose(KeyValueCommand.put("a", b"text"))
