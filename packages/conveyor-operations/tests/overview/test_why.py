"""The rules of `conveyor why` name the cause, not the stages that wait for it."""

from itertools import pairwise
from typing import Any

import pytest
from google.protobuf.timestamp_pb2 import Timestamp

from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_grpc.wire.sidecar_pb2 import EdgeAccount, StageCounters
from conveyor_operations.overview.cluster import ClusterView, Member
from conveyor_operations.overview.why import explain, explain_outage, with_disks

Counts = dict[str, Any]


def status_of(
    counters: dict[str, Counts] | None = None,
    edges: dict[str, tuple[int, int, int]] | None = None,
    line: str = "read parse store",
    rate: float | None = None,
    **summary: str,
) -> wire.PipelineStatusResponse:
    """Return the status of a linear pipeline. An edge has total, open and starved lanes."""
    names = line.split()
    kinds = ["Source", *["Transform"] * (len(names) - 2), "Sink"]
    stages = [
        wire.StageStatus(
            stage=name,
            kind=kind,
            service_name=f"{name}-service",
            instances=[wire.InstanceStatus(partitions=1)],
            total=StageCounters(stage=name, **(counters or {}).get(name, {})),
            records_per_second=rate if kind == "Source" else None,
        )
        for name, kind in zip(names, kinds, strict=True)
    ]
    arrows = [f"{of}->{to}" for of, to in pairwise(names)]
    lanes = {arrow: (edges or {}).get(arrow, (1, 1, 0)) for arrow in arrows}
    return wire.PipelineStatusResponse(
        pipeline="default/p",
        summary=wire.PipelineSummary(**{"phase": "Running", **summary}),
        stages=stages,
        edges=[
            EdgeAccount(edge=arrow, lanes=all_, lanes_open=open_, lanes_starved=starved)
            for arrow, (all_, open_, starved) in lanes.items()
        ],
    )


FULL = {"open_records": 1_000, "oldest_open_ms": 60_000}
BLOCKED = {"read->parse": (1, 1, 1), "parse->store": (1, 1, 1)}


@pytest.mark.parametrize(
    ("status", "culprit", "words"),
    [
        (
            status_of({"read": FULL, "parse": FULL, "store": {**FULL, "deserted": 1}}, BLOCKED),
            "store",
            "waits for service store-service, which does not respond",
        ),
        (
            status_of(
                {"parse": FULL, "store": {**FULL, "put_off": 9, "last_error": "locked"}}, BLOCKED
            ),
            "store",
            "is failing or busy; records are being retried: locked",
        ),
        (
            status_of(
                {"store": {**FULL, "put_off": 9, "last_error": "waits for ${file:pg/password}"}},
                BLOCKED,
            ),
            "store",
            "stage store waits for ${file:pg/password}, which the sidecar of service store-service",
        ),
        (
            status_of(
                {"store": {**FULL, "last_error": "waits for a service that accepts tables"}},
                BLOCKED,
            ),
            "store",
            "stage store has received tables, which service store-service does not accept",
        ),
        (
            status_of({"read": {"unread": 2, "last_error": "waits for ${env:KEY}"}}),
            "read",
            "stage read waits for ${env:KEY}, which",
        ),
        (
            status_of({"read": {"unread": 2, "last_error": "partition a: no route"}}),
            "read",
            "source read-service of stage read cannot read: partition a: no route",
        ),
        (
            status_of({"read": {**FULL, "cut_wait_ms": 12_000}}),
            "read",
            "stage read has waited 12s for the routers to commit the boundaries of its tables",
        ),
        (
            status_of({"store": {**FULL, "calls_open": 1, "oldest_call_ms": 12_000}}, BLOCKED),
            "store",
            "is slow: it has not responded to a call for 12s",
        ),
        (
            status_of(
                {"parse": {**FULL, "letters_refused": 3, "last_error": "blocked: no space left"}},
                {"read->parse": (1, 1, 1)},
            ),
            "parse",
            "is blocked because it cannot store its dead letters: no space left",
        ),
        (
            status_of({"read": FULL, "parse": FULL}, {"parse->store": (2, 0, 0)}),
            "parse->store",
            "cannot connect to stage store on edge parse->store",
        ),
        (status_of({"parse": FULL, "store": FULL}, BLOCKED), "store", "is the bottleneck"),
        (status_of({"parse": FULL}), "parse", "holds records for a long time"),
    ],
    ids=[
        "no-service",
        "retries",
        "secret",
        "tables",
        "secret-of-source",
        "unread",
        "cuts",
        "slow-call",
        "dead-letters",
        "no-peer",
        "slowest",
        "held",
    ],
)
def test_the_culprit_is_named(status: Any, culprit: str, words: str) -> None:
    """Each rule is tested on a pipeline with backpressure up to its source."""
    found = explain(status)
    assert found.culprit == culprit
    assert words in found.sentence
    assert found.evidence
    assert all(other.place != "read" for other in found.others), "the source is only a victim"


def test_what_blocks_comes_before_what_slows() -> None:
    """A retry at the sink does not hide a transform without its service."""
    found = explain(status_of({"store": {"put_off": 1}, "parse": {**FULL, "deserted": 1}}))
    assert found.culprit == "parse"
    assert [other.place for other in found.others] == ["store"]


def test_a_stage_that_nobody_runs_is_the_culprit() -> None:
    """The other stages hold its records, and the routers' reason is part of the evidence."""
    reason = "stage 'store' waits: no Sink named 'store-service' is registered"
    status = status_of({"parse": FULL}, {"parse->store": (0, 0, 0)}, reason=reason)
    del status.stages[2].instances[:]
    found = explain(status)
    assert found.culprit == "store"
    assert found.sentence == "stage store has no instance: no Sink store-service is available"
    assert found.evidence == (reason,)
    assert not found.others, "parse is only a victim"
    status.summary.reason = "stage 'parse' waits: it is another one's reason"
    assert explain(status).evidence == ()


def test_a_source_that_was_read_needs_no_instance() -> None:
    """Its process may have exited while other sources are still being read."""
    status = status_of({"parse": {}})
    del status.stages[0].instances[:]
    status.positions.add(stage="read", partition="0", finished=True)
    assert explain(status).culprit == ""
    status.positions.add(stage="read", partition="1")
    assert explain(status).culprit == "read"


def test_an_edge_that_loses_records_is_told() -> None:
    """An imbalance in the ledger is also a cause."""
    status = status_of()
    status.imbalances.add(edge="read->parse", missing=2, reason="5 were sent and 3 received")
    found = explain(status)
    assert (found.culprit, found.evidence) == (
        "read->parse",
        (
            "2 records missing, 0 surplus; they are redelivered",
            "if the edge carries tables, upgrade the consumer's sidecar: releases before 0.3.0 "
            "cannot acknowledge them",
        ),
    )


def test_an_edge_that_cannot_spill_is_told() -> None:
    """The slow consumer is the root cause, but the full disk can be fixed immediately."""
    status = status_of({"store": FULL}, BLOCKED)
    status.edges[1].spill_refused = "/data/spill: No space left on device"
    found = explain(status)
    assert found.culprit == "parse->store"
    assert found.sentence.endswith("cannot spill to disk: /data/spill: No space left on device")
    assert [other.place for other in found.others] == ["store"]


def test_an_instance_that_fails_alone_is_named() -> None:
    """The other instances work, so the stage as a whole is not the cause."""
    status = status_of()
    status.edges[1].set_aside.append("instance 1 on sidecar b: no database")
    found = explain(status)
    assert found.culprit == "store"
    assert found.sentence.endswith(
        "more often than the others: instance 1 on sidecar b: no database"
    )


def test_a_pipeline_that_does_not_run_has_its_reason() -> None:
    """The explanation is the reason that the routers recorded."""
    found = explain(status_of(phase="Pending", reason="no service offers 'parse'"))
    assert found.sentence == "default/p is pending: no service offers 'parse'"


def test_nothing_is_wrong_where_records_flow() -> None:
    """The sources set the pace, and the evidence mentions any failed records."""
    status = status_of({"parse": {"dead_lettered": 4}}, rate=120.0)
    status.dead_letters_kept = 3
    found = explain(status)
    assert found.sentence.startswith("default/p has no bottleneck: its sources set the pace")
    assert found.sentence.endswith("but 3 dead letters are stored")
    assert found.evidence == (
        "120 records per second come from read",
        "4 records were dead-lettered",
        "3 dead letters are stored; `conveyor dlq ls p` shows them",
    )
    assert "is not known yet" in explain(status_of()).evidence[0]
    idle = status_of()
    idle.stages[0].instances[0].partitions = 0
    assert explain(idle).evidence == ("read has no partition to read",)
    pushed = status_of(rate=7.0)
    pushed.stages[0].instances[0].partitions = 0
    pushed.stages[0].instances[0].instance.capabilities.push = True
    assert explain(pushed).evidence == ("7 records per second come from read",)


def test_routers_without_a_leader_are_the_answer() -> None:
    """The explanation says what continues, what waits, and for how long."""
    told = wire.ToldTable(sidecar_id="a", revision=7, at=Timestamp(seconds=820))
    alone = wire.ClusterStatusResponse(role="follower", told_tables=[told])
    members = [Member("r1:1", 1, answer=alone), Member("r2:1", 2), Member("r3:1", 3)]
    view = ClusterView(alone, members, [], [], "no router leads at the moment", 1_000)
    found = explain_outage(view)
    assert found.sentence.startswith("only 1 of 3 routers respond, which is not a quorum: records")
    assert found.evidence == (
        "1 of 3 routers respond",
        "1 sidecar keeps running; the oldest routing table is 3m old",
    )


@pytest.mark.parametrize(("full", "said"), [(1, False), (2, True)])
def test_full_disks_are_the_answer_when_positions_wait_for_them(full: int, said: bool) -> None:
    """One full disk among three routers is only a secondary cause."""
    status = status_of({"read": {"uncommitted": 1200}, "store": {**FULL, "deserted": 1}}, BLOCKED)
    members = [
        Member(
            f"r{n}:1",
            n,
            answer=wire.ClusterStatusResponse(
                role="follower" if n > 1 else "leader", disk_obstacle="full" if n <= full else ""
            ),
        )
        for n in (1, 2, 3)
    ]
    view = ClusterView(wire.ClusterStatusResponse(), members, [status], [], "", 0)
    found = with_disks(explain(status), view)
    assert found.culprit == ("routers" if said else "store")
    others = [other.sentence for other in found.others]
    if said:
        assert "router 1 cannot write (full); router 2 cannot write (full): " in found.sentence
        assert (
            "1,200 acknowledged records wait for their positions to be committed" in found.evidence
        )
        assert any("free space on the disk" in line for line in found.evidence)
        assert any("does not respond" in other for other in others)
    else:
        assert "router 1 cannot write: full" in others


def test_of_a_pipeline_that_comes_to_rest_it_says_who_has_not() -> None:
    """It names the stage closest to the sinks that holds records, and that stage's problem."""
    pause = {"paused_for": "checkpoint 1", "phase": "Draining"}
    found = explain(status_of({"read": FULL, "parse": {**FULL, "put_off": 3}}, **pause))
    assert found.sentence == "default/p is draining for a checkpoint, and waits for stage parse"
    assert found.culprit == "parse"
    assert "records are being retried" in found.others[0].sentence
    assert "positions" in explain(status_of({"read": {"uncommitted": 5}}, **pause)).sentence
    rests = explain(status_of(paused_for="checkpoint 1", phase="Stopped"))
    assert (rests.sentence, rests.culprit) == ("default/p is paused for a checkpoint", "")


@pytest.mark.parametrize(
    ("told", "words"),
    [
        ({"stored_ago_ms": 70_000, "every_ms": 10_000}, ""),
        ({"stored_ago_ms": 90_000}, ""),
        ({"stored_ago_ms": 90_000, "every_ms": 10_000}, "overdue in s3://kept"),
        ({"slow": True}, "s3://kept is slow"),
        ({"failure": "no such bucket", "slow": True}, "are not affected): no such bucket"),
    ],
)
def test_checkpoints_are_never_the_culprit(told: dict[str, Any], words: str) -> None:
    """Their problems are listed as secondary causes."""
    status = status_of()
    status.checkpoints.add(place="s3://kept", **told)
    found = explain(status)
    assert (found.culprit, found.blocks) == ("", False)
    assert "s3://kept" in found.evidence[-1]
    assert [words in one.sentence for one in found.others] == ([True] if words else [])


STUCK = {**FULL, "stalled_ms": 840_000, "last_error": "timeout"}


@pytest.mark.parametrize(
    "moment", [{"calls_open": 1, "oldest_call_ms": 12_000}, {"put_off": 3}, {}]
)
def test_a_stuck_stage_has_its_whole_duration_and_its_backlog(moment: Counts) -> None:
    status = status_of({"store": {**STUCK, **moment}}, BLOCKED)
    status.edges[1].outstanding, status.edges[1].oldest_outstanding_ms = 7_700, 850_000
    found = explain(status)
    assert found.sentence == (
        "stage store is stuck: service store-service has not completed a record for 14m; last"
        " error: timeout"
    )
    assert (
        "7,700 records are outstanding on edge parse->store, the oldest for 14m" in found.evidence
    )
    assert (found.blocks, found.others) == (True, ())


def test_one_long_call_is_slow_and_one_stuck_instance_blocks_only_if_nothing_moves() -> None:
    first_call = {**STUCK, "calls_open": 1, "oldest_call_ms": 840_000}
    assert "is slow" in explain(status_of({"store": first_call})).sentence
    status = status_of({"store": STUCK})
    status.stages[2].instances.add().counters.stalled_ms = 840_000
    found = explain(status)
    assert ("stuck on 1 of 2 instances" in found.sentence, found.blocks) == (True, False)
    status.stages[2].recent.CopyFrom(wire.RecentCounts(window_ms=30_000, records_out=5))
    assert not explain(status).blocks
    status.stages[2].recent.records_out = 0
    assert explain(status).blocks


@pytest.mark.parametrize(
    ("recent", "words", "blocks"),
    [
        (
            {"dead_lettered": 150},
            "dead-letters every record: 150 in the last 30s; last error",
            True,
        ),
        ({"dead_lettered": 9, "records_out": 141}, "dead-letters records: 9 in the last", False),
        ({"dead_lettered": 1}, "dead-letters records: 1 in the last", False),
        ({"dropped": 40, "records_out": 150}, "drops records on an edge with `slow: drop`", False),
    ],
)
def test_records_that_are_not_delivered_are_a_finding(
    recent: Counts, words: str, blocks: bool
) -> None:
    status = status_of({"parse": {"last_error": "no price"}}, rate=5.0)
    status.stages[1].recent.CopyFrom(wire.RecentCounts(window_ms=30_000, **recent))
    found = explain(status)
    assert (found.culprit, words in found.sentence, found.blocks) == ("parse", True, blocks)


def test_a_pipeline_that_does_not_run_still_reports_losses_and_what_it_waits_for() -> None:
    completed = status_of({"parse": {"dead_lettered": 9, "dropped": 2}}, phase="Completed")
    assert explain(completed).evidence == (
        "2 records were dropped",
        "9 records were dead-lettered",
    )
    assert "is stuck" in explain(status_of({"store": STUCK}, phase="Draining")).others[0].sentence


def test_stale_figures_are_no_answer() -> None:
    status = status_of({"store": STUCK}, rate=5.0)
    status.silent_sidecars.add(sidecar_id="b", silent_ms=12_000, stages=["store"], dead_letters=4)
    found = explain(status)
    assert found.sentence == (
        "sidecar b has not reported for 12s, so the state of stage store is unknown; it last held 4"
        " dead letters"
    )
    assert (found.unknown, found.others) == (True, ())


def test_a_stage_is_not_blamed_for_records_that_are_outstanding_downstream() -> None:
    status = status_of({"parse": FULL, "store": FULL})
    status.edges[1].outstanding, status.edges[1].oldest_outstanding_ms = 1_000, 60_000
    found = explain(status)
    assert (found.culprit, found.others) == ("store", ())


def test_a_trickle_does_not_read_as_zero() -> None:
    assert explain(status_of(rate=0.033)).evidence == ("0.03 records per second come from read",)


@pytest.mark.parametrize(
    ("said", "cause"),
    [
        ("waits: connector host h reports: a; b", "connector host h reports"),
        ("is starting on connector host h", "it is starting on connector host h"),
        ("waits: its positions belong to another input. Seek", "its positions belong to"),
    ],
)
def test_a_stage_without_instances_has_the_routers_reason(said: str, cause: str) -> None:
    status = status_of(reason=f"stage 'parse' runs 1 of 2 instances; stage 'read' {said}")
    del status.stages[0].instances[:]
    found = explain(status)
    assert found.sentence.startswith(f"stage read cannot run: {cause}")
    assert found.sentence.endswith(said[-4:])
    assert found.blocks


def test_a_stateful_stage_without_output_is_not_called_a_filter() -> None:
    status = status_of(rate=120.0)
    stage = status.stages[1]
    stage.recent.window_ms, stage.recent.filtered = 30_000, 500
    assert "parse filtered out all 500 records" in explain(status).evidence[1]
    stage.total.consumed = 500
    assert "parse keeps state, and has emitted no result" in explain(status).evidence[1]
