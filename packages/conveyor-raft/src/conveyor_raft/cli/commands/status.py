"""`conveyor-raft status`: show the status of all nodes of a cluster."""

from __future__ import annotations

from typing import Any

import click
from google.protobuf.json_format import MessageToDict

from conveyor_raft.cli.cluster import Cluster, look
from conveyor_raft.cli.command_failure import CommandFailed, ExitCode
from conveyor_raft.cli.lazy_group import examples
from conveyor_raft.cli.options import Reach, output_option, reach_options, run
from conveyor_raft.cli.output import print_json, print_table, time_of
from conveyor_raft.wire import admin_pb2 as pb

_CLOCK_DIFFERENCE_MS = 2_000
"""Smaller differences can be caused by network latency."""


@click.command(
    epilog=examples(
        "conveyor-raft status",
        "conveyor-raft status -e 10.0.0.1:7001,10.0.0.2:7001 --events",
        "conveyor-raft status -o json | jq '.nodes[] | {node_id, role, lag}'",
    ),
)
@reach_options
@click.option("--events", is_flag=True, help="Also show the nodes' recent events.")
@output_option
def status(reach: Reach, *, events: bool, output: str) -> None:
    """Show the role, lag and problems of each node of a cluster.

    Queries the endpoints and every member that they report. LAG is the number of entries behind the
    leader's commit index. GENERATION increases each time a backup is restored. CLOCK is the number
    of seconds that a node's clock is ahead of the others. Exits with 4 if there is no leader.
    """
    cluster = run(look(reach))
    cluster.require()
    if output == "json":
        print_json(_data(cluster, events))
    else:
        _print(cluster, events)
    if cluster.leader is None:
        raise CommandFailed(
            "the cluster has no leader and cannot commit entries",
            ExitCode.UNAVAILABLE,
            next_move(cluster),
        )


def next_move(cluster: Cluster) -> str:
    """Return advice for a cluster without a leader."""
    voters = cluster.voters
    if not voters and any(answer.suspect for _, answer in cluster.nodes):
        return "give the other nodes with --endpoint too: this node has lost its membership list"
    suspicions = [a.suspicion for _, a in cluster.nodes if a.suspect and a.node_id in voters]
    if suspicions and 2 * len(suspicions) >= len(voters):
        known = {suspicion.partition("; ")[2] for suspicion in suspicions} - {""}
        recover = "stop all nodes and run `conveyor-raft recover` on the most up-to-date one"
        return f"waiting will not help: {'; otherwise, '.join([*sorted(known), recover])}"
    return (
        "start nodes until a majority of the voters is running and connected; if the majority is "
        "permanently lost, see `conveyor-raft recover --help`"
    )


def _print(cluster: Cluster, events: bool) -> None:
    newest = cluster.newest
    commit = 0 if newest is None else newest.commit_index
    clocks = cluster.clock_differences_ms
    rows: list[tuple[object, ...]] = [
        (
            answer.node_id,
            "suspect" if answer.suspect else answer.role,
            answer.term,
            answer.leader_id or "",
            answer.last_index,
            answer.applied_index,
            max(0, commit - answer.applied_index),
            answer.snapshot_index or "",
            answer.generation,
            f"{clocks[address] / 1000:+.1f}" if address in clocks else "",
            address,
        )
        for address, answer in cluster.nodes
    ]
    rows += [("", "unreachable", *[""] * 8, address) for address in cluster.silent]
    columns = "NODE ROLE TERM LEADER LAST APPLIED LAG SNAPSHOT GENERATION CLOCK ADDRESS"
    print_table(columns.split(), rows)
    for line in troubles(cluster):
        click.echo(f"  {line}")
    if events:
        click.echo()
        told = [
            (event.timestamp_ms, answer.node_id, event.sequence, event)
            for _, answer in cluster.nodes
            for event in answer.events
        ]
        print_table(
            ["TIME", "NODE", "CODE", "EVENT"],
            [
                (time_of(moment), node_id, event.code, event.message)
                for moment, node_id, _, event in sorted(told, key=lambda one: one[:3])
            ],
        )


def troubles(cluster: Cluster) -> list[str]:
    """Return a summary of the quorum and one line for each problem."""
    lines = []
    newest = cluster.newest
    if newest is not None:
        voters = cluster.voters
        suspects = {answer.node_id: answer.suspect for _, answer in cluster.nodes}
        up = [suspects[voter] for voter in voters if voter in suspects]
        spare = up.count(False) - (len(voters) // 2 + 1)
        can = f"{spare} more may fail" if spare >= 0 else "too few for a quorum"
        vote = f", {up.count(False)} of them can vote" if True in up else ""
        lines.append(
            f"cluster {newest.cluster_id[:12]}: {len(up)} of {len(voters)} voters respond{vote}, "
            f"{can}"
        )
    ids = {answer.cluster_id for _, answer in cluster.nodes if answer.cluster_id}
    if len(ids) > 1:
        lines.append("these nodes belong to different clusters: " + ", ".join(i[:12] for i in ids))
    for _, answer in cluster.nodes:
        lines += [f"node {answer.node_id} is waiting for {who}" for who in answer.waiting_for]
        if answer.suspect:
            lines.append(
                f"node {answer.node_id} may have lost acknowledged data and will not vote until "
                f"it has caught up with a leader: {answer.suspicion.partition('; ')[0]}"
            )
        if answer.disk_obstacle:
            lines.append(f"node {answer.node_id} cannot write: {answer.disk_obstacle}")
        if answer.standing == "removed":
            lines.append(f"node {answer.node_id} was removed from the cluster: stop it")
        lines += [f"node {answer.node_id}: {trouble}" for trouble in answer.troubles]
        if answer.stopped_because:
            lines.append(f"node {answer.node_id} has stopped: {answer.stopped_because}")
        lost = [str(peer.node_id) for peer in answer.peers if not peer.connected]
        if lost:
            lines.append(f"node {answer.node_id} has no connection to node {', '.join(lost)}")
    for address, ahead_ms in cluster.clock_differences_ms.items():
        if abs(ahead_ms) >= _CLOCK_DIFFERENCE_MS:
            side = "ahead of" if ahead_ms > 0 else "behind"
            lines.append(
                f"the clock of node {cluster.answers[address].node_id} is "
                f"{abs(ahead_ms) / 1000:.0f} s {side} the others: synchronize it"
            )
    lines += [f"{said}" for said in cluster.silent.values()]
    return lines


def _data(cluster: Cluster, events: bool) -> dict[str, Any]:
    leader = cluster.leader
    return {
        "cluster_id": "" if cluster.newest is None else cluster.newest.cluster_id,
        "leader_id": None if leader is None else leader[1].node_id,
        "nodes": [_node(address, answer, cluster, events) for address, answer in cluster.nodes],
        "unreachable": [{"address": a, "reason": said} for a, said in cluster.silent.items()],
        "notes": troubles(cluster),
    }


def _node(
    address: str, answer: pb.GetStatusResponse, cluster: Cluster, events: bool
) -> dict[str, Any]:
    commit = cluster.newest.commit_index if cluster.newest else 0
    numbers = ("term", "last_index", "commit_index", "applied_index", "snapshot_index")
    data: dict[str, Any] = {"node_id": answer.node_id, "address": address, "role": answer.role}
    data |= {name: getattr(answer, name) for name in numbers}
    data |= {
        "leader_id": answer.leader_id or None,
        "lag": max(0, commit - answer.applied_index),
        "generation": answer.generation,
        "suspect": answer.suspect,
        "suspicion": answer.suspicion or None,
        "standing": answer.standing,
        "disk_obstacle": answer.disk_obstacle or None,
        "troubles": list(answer.troubles),
        "release": answer.release,
        "clock_difference_ms": cluster.clock_differences_ms.get(address),
        "waiting_for": list(answer.waiting_for),
        "stopped_because": answer.stopped_because or None,
        "statistics": dict(sorted(answer.statistics.items())),
    }
    if events:
        data["events"] = [
            MessageToDict(event, preserving_proto_field_name=True) for event in answer.events
        ]
    return data
