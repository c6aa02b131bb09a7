"""A pending membership change gets a result, however the node stops."""

from __future__ import annotations

from typing import cast

import pytest

from conveyor_raft import NotLeader, ShuttingDown
from conveyor_raft.core.raft_core import RaftCore
from conveyor_raft.requests.member_changes import MemberChanges


@pytest.mark.asyncio
async def test_a_change_that_has_not_begun_when_the_node_ends_is_refused() -> None:
    """A change that is still queued at shutdown is rejected, because it had no effect."""
    changes = MemberChanges(cast("RaftCore", None), NotLeader)
    future = changes.ask(1)
    changes.abandon("the node was shut down")
    with pytest.raises(ShuttingDown, match="the node was shut down"):
        await future
