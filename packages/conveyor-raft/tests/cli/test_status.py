"""`conveyor-raft status` for a cluster whose nodes may have lost durable state."""

from __future__ import annotations

import pytest

from conveyor_raft.cli.cluster import Cluster
from conveyor_raft.cli.commands.status import next_move, troubles
from conveyor_raft.wire import admin_pb2 as pb
from conveyor_raft.wire import raft_pb2

COPIED = "/d is a copy; if so, do this"


def cluster(*suspicions: str, leader: int = 0) -> Cluster:
    """Return three voters, of which one responds for each given suspicion."""
    members = [
        pb.MemberState(member=raft_pb2.Member(node_id=n, raft_address=f"n{n}:1"), part="voter")
        for n in (1, 2, 3)
    ]
    answers = {
        f"n{n}:1": pb.GetStatusResponse(
            node_id=n,
            cluster_id="c",
            role="leader" if n == leader else "follower",
            suspect=bool(suspicion),
            suspicion=suspicion,
            members=members,
        )
        for n, suspicion in enumerate(suspicions, start=1)
    }
    return Cluster(answers)


@pytest.mark.parametrize(
    ("suspicions", "said"),
    [
        (("", "", ""), "3 of 3 voters respond, 1 more may fail"),
        (("", "", COPIED), "3 of 3 voters respond, 2 of them can vote, 0 more may fail"),
        (
            ("", COPIED, COPIED),
            "3 of 3 voters respond, 1 of them can vote, too few for a quorum",
        ),
        (("", COPIED), "2 of 3 voters respond, 1 of them can vote, too few for a quorum"),
    ],
)
def test_who_does_not_vote_does_not_count(suspicions: tuple[str, ...], said: str) -> None:
    """A suspect node does not count toward the quorum although it responds."""
    lines = troubles(cluster(*suspicions))
    assert lines[0] == f"cluster c: {said}"
    named = [line for line in lines if "/d is a copy" in line]
    assert len(named) == suspicions.count(COPIED)


def test_a_clock_that_differs_is_named() -> None:
    """Clock skew is measured against the majority, ignoring nodes that report no time."""
    three = cluster("", "", "", leader=1)
    three.clocks_ms = {"n1:1": 3_600_100, "n2:1": 90, "n3:1": 100}
    assert three.clock_differences_ms == {"n1:1": 3_600_000, "n2:1": -10, "n3:1": 0}
    assert [line for line in troubles(three) if "clock" in line] == [
        "the clock of node 1 is 3600 s ahead of the others: synchronize it"
    ]
    del three.clocks_ms["n1:1"]
    assert not [line for line in troubles(three) if "clock" in line]


def test_what_helps_a_cluster_without_a_leader() -> None:
    """The advice is to recover if a majority is suspect, and otherwise to start nodes."""
    assert next_move(cluster("", COPIED, COPIED)) == (
        "waiting will not help: if so, do this; otherwise, stop all nodes and run"
        " `conveyor-raft recover` on the most up-to-date one"
    )
    assert next_move(cluster("", "a row is damaged", "a row is damaged")).startswith(
        "waiting will not help: stop all nodes"
    )
    assert next_move(cluster("", COPIED)).startswith("start nodes until a majority")
    lost = Cluster({"n1:1": pb.GetStatusResponse(node_id=1, suspect=True, suspicion="no log")})
    assert next_move(lost).startswith("give the other nodes with --endpoint")
