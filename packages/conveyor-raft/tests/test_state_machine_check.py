"""What is no state machine is refused when the node is made, in words that say what to change."""

from __future__ import annotations

from typing import Any

import pytest

from conveyor_raft import KeyValueCommand, KeyValueStateMachine, RaftConfig, RaftNode
from conveyor_raft.machines.key_value import KeyValueOperation


class AsyncApply(KeyValueStateMachine):
    """Its results would be coroutines that nobody awaits."""

    async def apply(self, entry: Any) -> Any:  # type: ignore[override]
        """Apply nothing."""


class Half:
    """Forgets what it needs for snapshots."""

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
    """Each of these was accepted, and failed or lied later."""
    with pytest.raises(TypeError, match=remedy):
        RaftNode(RaftConfig(node_id=1), machine)


@pytest.mark.asyncio
async def test_a_command_with_a_wrong_type_inside_is_shown() -> None:
    """The proposer reads which command it was; the node goes on."""
    async with RaftNode(RaftConfig(node_id=1), KeyValueStateMachine()) as node:
        wrong = KeyValueCommand(KeyValueOperation.PUT, "a", "text")  # type: ignore[arg-type]
        with pytest.raises(TypeError, match=r"cannot encode the command .*'a'.*bytes"):
            await node.propose(wrong)
        await node.propose(KeyValueCommand.put("a", b"text"))
