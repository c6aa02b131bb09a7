"""Choosing a new leader when the current one cannot reach a restarted router."""

from __future__ import annotations

import pytest

from conveyor_raft.wire.admin_pb2 import GetStatusResponse, PeerState
from conveyor_router.leader_reachability import find_move


def says(role: str, *reached: int, standing: str = "voter") -> GetStatusResponse:
    peers = [PeerState(node_id=one, connected=one in reached) for one in range(1, 6)]
    return GetStatusResponse(role=role, standing=standing, peers=peers)


ALL_REACHED = says("follower", 1, 2, 3)


@pytest.mark.parametrize(
    ("said", "move"),
    [
        ({2: says("follower", 1, 3), 3: says("leader", 2)}, (3, 2)),
        # The leader has just connected.
        ({2: says("follower", 1, 3), 3: says("leader", 1, 2)}, None),
        ({2: says("follower", 3), 3: says("leader", 2)}, None),  # No router reaches it.
        ({2: says("follower", 1, 3), 3: says("candidate", 2)}, None),
        ({2: says("follower", 1, 3, standing="learner"), 3: says("leader", 2)}, None),
        ({3: says("leader", 2)}, None),
        # Node 2 does not reach 4, which the leader does.
        ({2: says("follower", 1, 3), 3: says("leader", 2, 4), 4: says("follower", 2, 3)}, None),
        (
            {2: says("follower", 1, 3), 3: says("leader", 2, 4), 4: says("follower", 1, 2, 3)},
            (3, 4),
        ),
    ],
)
def test_leadership_moves_to_who_reaches_everybody(
    said: dict[int, GetStatusResponse], move: tuple[int, int] | None
) -> None:
    assert find_move(said, 1) == move
