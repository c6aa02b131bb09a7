"""The rendering of `conveyor status`, from router responses."""

from dataclasses import replace
from datetime import datetime
from typing import Any, cast

import pytest
from google.protobuf.timestamp_pb2 import Timestamp

from conveyor_cli.display.cluster_view import rendered
from conveyor_cli.display.output import print_lines
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_grpc.wire.sidecar_pb2 import StageCounters
from conveyor_operations.overview.cluster import ClusterView, Member, ask_all
from conveyor_operations.overview.data import structured


def looked(rate: float | None = None) -> ClusterView:
    stage = wire.StageStatus(
        stage="enrich",
        kind="Transform",
        total=StageCounters(records_in=500, last_error="\x1bx"),
        records_per_second=rate,
    )
    status = wire.PipelineStatusResponse(
        pipeline="default/p", stages=[stage], counters_since=Timestamp(seconds=900)
    )
    return ClusterView(wire.ClusterStatusResponse(), [], [status], [], "", 1_000)


def test_a_rate_is_shown_as_soon_as_it_is_known(capsys: object) -> None:
    """An unknown rate is a dash or null, and an idle stage's rate is zero."""
    assert structured(looked())["pipelines"][0]["stages"][0]["records_per_second"] is None
    print_lines(rendered(looked(rate=1234.5)))
    shown = capsys.readouterr().out  # type: ignore[attr-defined]
    assert "RATE/S" in shown
    assert "1,23" in shown
    assert structured(looked(rate=0.0))["pipelines"][0]["stages"][0]["records_per_second"] == 0.0


def test_counts_that_may_lack_something_say_since_when_they_do_not(capsys: object) -> None:
    """The date is included if it is not today. Complete counts have no remark."""
    view = looked()
    status = view.pipelines[0]
    at = datetime.fromtimestamp(900).astimezone()
    for taken_at, words in ((1_000, f"{at:%H:%M:%S}"), (900_000, f"{at:%Y-%m-%d %H:%M:%S}")):
        print_lines(rendered(replace(view, taken_at=taken_at)))
        text = capsys.readouterr().out  # type: ignore[attr-defined]
        assert f"  counts complete since {words}" in text
    assert structured(view)["pipelines"][0]["counters_since"] == "1970-01-01T00:15:00Z"
    assert structured(view)["pipelines"][0]["counters_complete"] is False
    status.counters_complete = True
    print_lines(rendered(view))
    assert "counts complete" not in capsys.readouterr().out  # type: ignore[attr-defined]


def test_a_view_without_leader_says_so(capsys: object) -> None:
    """Control characters from the cluster do not reach the terminal."""
    print_lines(rendered(looked()))
    text = capsys.readouterr().out  # type: ignore[attr-defined]
    assert "no leader" in text
    assert "there is no leader" in text
    assert "\\x1bx" in text
    assert structured(looked())["trouble"] == "there is no leader"


def test_without_a_leader_the_age_of_tables_is_told(capsys: object) -> None:
    """Each router knows only its own watches, so the latest confirmation counts."""
    members = [
        Member(
            f"r{number}:1",
            number,
            answer=wire.ClusterStatusResponse(
                role="follower",
                told_tables=[
                    wire.ToldTable(
                        sidecar_id="pod-a", revision=800 + number, at=Timestamp(seconds=at)
                    )
                ],
            ),
        )
        for number, at in ((1, 820), (2, 700))
    ]
    view = ClusterView(wire.ClusterStatusResponse(), members, [], [], "no router leads", 1_000)
    print_lines(rendered(view))
    text = capsys.readouterr().out  # type: ignore[attr-defined]
    assert "positions cannot be committed" in text
    assert "pod-a    r801   3m" in text
    assert structured(view)["tables"] == [{"sidecar": "pod-a", "revision": 801, "age_s": 180.0}]


def of_disks(*obstacles: str) -> ClusterView:
    """Build a view of responding routers with these disk problems. The first is the leader."""
    members = [
        Member(
            f"r{n}:1",
            n,
            answer=wire.ClusterStatusResponse(
                node_id=n, role="follower" if n > 1 else "leader", disk_obstacle=obstacle
            ),
        )
        for n, obstacle in enumerate(obstacles, start=1)
    ]
    total = StageCounters(uncommitted=1200)
    status = wire.PipelineStatusResponse(
        pipeline="default/p", stages=[wire.StageStatus(stage="in", kind="Source", total=total)]
    )
    return ClusterView(wire.ClusterStatusResponse(), members, [status], [], "", 1_000)


def test_routers_that_cannot_write_are_named_with_what_to_do(capsys: object) -> None:
    """Without a quorum of disks, nothing is committed, and the waiting records are counted."""
    view = of_disks("quota exceeded", "", "quota exceeded")
    assert view.hindrance == (
        "router 1 cannot write (quota exceeded); router 3 cannot write (quota exceeded)"
    )
    print_lines(rendered(view))
    text = capsys.readouterr().out  # type: ignore[attr-defined]
    assert view.hindrance in text
    assert "free space on the disk of router 1 and of router 3" in text
    assert "1,200 records are acknowledged and wait for their positions to be committed" in text
    data = structured(view)
    assert data["trouble"] == view.hindrance
    assert [m["disk_obstacle"] for m in data["cluster"]["members"]] == [
        *("quota exceeded", None, "quota exceeded")
    ]
    assert data["pipelines"][0]["stages"][0]["uncommitted"] == 1200


def test_one_full_disk_of_three_is_shown_and_hinders_nobody(capsys: object) -> None:
    """The other routers continue, and positions are committed."""
    view = of_disks("", "quota exceeded", "")
    assert view.hindrance == ""
    print_lines(rendered(view))
    text = capsys.readouterr().out  # type: ignore[attr-defined]
    assert "free space on the disk of router 2" in text
    assert "wait for their positions" not in text


LOST = "the log in /d/raft.db ends at index 3, but entries up to 9 were acknowledged"
COPIED = "/d is a copy: its original may have promised more afterwards; if so, do this"


def of_suspects(*suspicions: str, leader: int = 0) -> ClusterView:
    """Build a view of responding routers, each with its reason for not voting."""
    members = [
        Member(
            f"r{n}:1",
            n,
            answer=wire.ClusterStatusResponse(
                node_id=n, role="leader" if n == leader else "follower", suspicion=suspicion
            ),
        )
        for n, suspicion in enumerate(suspicions, start=1)
    ]
    return ClusterView(wire.ClusterStatusResponse(), members, [], [], "", 1_000)


def test_too_many_suspects_never_elect_a_leader(capsys: object) -> None:
    """The remedy is manual recovery. A copied data directory has a different remedy."""
    view = of_suspects(COPIED, "", LOST)
    assert view.hindrance.startswith("only 1 of 3 routers vote, which is not a quorum; the disk of")
    assert "needs manual recovery: if so, do this; otherwise stop all routers, and" in view.remedy
    assert "conveyor-raft recover" in view.remedy
    print_lines(rendered(view))
    text = capsys.readouterr().out  # type: ignore[attr-defined]
    assert "/d is a copy: its original may have promised more afterwards" in text
    assert "do this" not in text
    members = structured(view)["cluster"]["members"]
    assert [member["suspicion"] for member in members] == [COPIED, None, LOST]


def test_a_suspect_beside_a_majority_heals() -> None:
    """This holds with a leader, and while one is still to be elected or started."""
    assert of_suspects("", LOST, "", leader=1).hindrance == ""
    assert of_suspects(LOST, LOST, "", leader=3).hindrance == ""
    view = of_suspects("", LOST, "")
    assert view.hindrance == "there is no leader"
    assert "heal" not in view.remedy
    view = replace(view, members=[*view.members[:2], Member("r3:1", 3, trouble="is silent")])
    assert view.hindrance.startswith("only 1 of 3 routers vote")
    assert view.remedy == "a majority of the routers must be running and able to reach each other"


def test_a_missing_majority_is_named_and_not_the_router_that_was_asked_last() -> None:
    """The table shows the unreachable router, and the summary shows the lost quorum."""
    answer = wire.ClusterStatusResponse(role="follower")
    members = [Member("r1:1", 1, answer=answer), Member("r2:1", 2), Member("r3:1", 3)]
    trouble = "router r2:1 cannot be reached"
    view = ClusterView(answer, members, [], [], trouble, 1_000)
    assert view.hindrance == "only 1 of 3 routers respond, which is not a quorum"
    members[1] = Member("r2:1", 2, answer=answer)
    assert view.hindrance == trouble


@pytest.mark.asyncio
async def test_a_router_that_has_not_told_its_address_is_not_called() -> None:
    """A router that was just added has no address to connect to."""

    class Client:
        async def cluster_status(self, endpoint: str) -> wire.ClusterStatusResponse:
            assert endpoint == "r1:1"
            members = [
                wire.Member(node_id=1, client_address="r1:1"),
                wire.Member(node_id=4, raft_address="r4:2"),
            ]
            return wire.ClusterStatusResponse(node_id=1, members=members)

    first, added = await ask_all(cast(Any, Client()), ["r1:1"])
    assert first.answer is not None
    assert (added.role, added.trouble) == ("unreachable", "its client address is not known yet")
