"""Discovers the nodes of a cluster and collects their status."""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass, field
from statistics import median_low

import click

from conveyor_raft.cli.command_failure import CommandFailed, ExitCode, shown
from conveyor_raft.cli.options import Reach
from conveyor_raft.errors import RaftError
from conveyor_raft.remote import RemoteNode
from conveyor_raft.wire import admin_pb2 as pb

_ROUNDS_MAX = 3


@dataclass(slots=True)
class Cluster:
    """The status of each node, keyed by the address at which it was queried."""

    answers: dict[str, pb.GetStatusResponse] = field(default_factory=dict)
    silent: dict[str, str] = field(default_factory=dict)
    """The error for each address that did not respond."""
    clocks_ms: dict[str, int] = field(default_factory=dict)
    """How far each node's clock is ahead of this machine's."""

    @property
    def nodes(self) -> list[tuple[str, pb.GetStatusResponse]]:
        """The address and status of each distinct node, ordered by ID."""
        by_id = {(answer.cluster_id, answer.node_id): a for a, answer in self.answers.items()}
        return [(by_id[key], self.answers[by_id[key]]) for key in sorted(by_id)]

    @property
    def leader(self) -> tuple[str, pb.GetStatusResponse] | None:
        """The address and status of the leader with the highest term."""
        leaders = [(a, answer) for a, answer in self.nodes if answer.role == "leader"]
        return max(leaders, key=lambda pair: pair[1].term, default=None)

    @property
    def newest(self) -> pb.GetStatusResponse | None:
        """The status of the node with the most recent membership."""
        if self.leader is not None:
            return self.leader[1]
        answers = [answer for _, answer in self.nodes if answer.members]
        return max(answers, key=lambda answer: (answer.term, answer.last_index), default=None)

    @property
    def clock_differences_ms(self) -> dict[str, int]:
        """How far each node's clock is ahead of the median, keyed by address."""
        clocks = {a: self.clocks_ms[a] for a, _ in self.nodes if a in self.clocks_ms}
        middle = median_low(clocks.values()) if clocks else 0
        return {address: ahead - middle for address, ahead in clocks.items()}

    @property
    def voters(self) -> list[int]:
        """The IDs of the voters, including suspect ones."""
        newest = self.newest
        members = () if newest is None else newest.members
        return [one.member.node_id for one in members if one.part == "voter"]

    def require(self) -> None:
        """Fail the command if no node responded."""
        if not self.answers:
            said = "; ".join(self.silent.values())
            raise CommandFailed(
                said or "no endpoint was given",
                ExitCode.UNAVAILABLE,
                "check that a node is running there, or give other nodes with --endpoint; a "
                "cluster with mutual TLS needs --tls-cert, --tls-key and --tls-ca",
            )


async def look(reach: Reach) -> Cluster:
    """Query the endpoints, then the members that they report."""
    cluster = Cluster()
    wanted = list(reach.endpoints)
    for _ in range(_ROUNDS_MAX):
        async with asyncio.TaskGroup() as group:
            for address in dict.fromkeys(wanted):
                group.create_task(_ask(reach, address, cluster))
        known = {answer.node_id for answer in cluster.answers.values()}
        named = {
            entry.member.raft_address: entry.member.node_id
            for answer in cluster.answers.values()
            for entry in answer.members
        }
        asked = cluster.answers.keys() | cluster.silent.keys()
        wanted = [
            address
            for address, node_id in named.items()
            if address not in asked and node_id not in known
        ]
        if not wanted:
            break
    return cluster


async def find_leader(reach: Reach) -> str:
    """Return the address of the leader."""
    cluster = await look(reach)
    cluster.require()
    if cluster.leader is None:
        raise CommandFailed(
            "the cluster has no leader",
            ExitCode.UNAVAILABLE,
            "run `conveyor-raft status` to see which nodes respond; a majority of the voters "
            "must be running",
        )
    return cluster.leader[0]


async def delete_copy(node: RemoteNode, backup_id: str) -> None:
    """Delete the temporary copy of a backup from a node, or print a note on failure.

    A failed cleanup must not change the outcome of the command.
    """
    try:
        await node.delete_backup(backup_id)
    except RaftError as error:
        click.echo(
            f"note: the copy {backup_id} may still be on {node.address}: {shown(str(error))}; "
            f"delete it with `conveyor-raft backup --delete {backup_id}`",
            err=True,
        )


async def _ask(reach: Reach, address: str, cluster: Cluster) -> None:
    try:
        async with RemoteNode(address, tls=reach.tls, timeout=reach.timeout) as node:
            asked = time.time_ns()
            answer = cluster.answers[address] = await node.status()
            if answer.clock_ms:  # Older releases do not report their clock.
                halfway_ms = (asked + time.time_ns()) // 2_000_000
                cluster.clocks_ms[address] = answer.clock_ms - halfway_ms
    except RaftError as error:
        cluster.silent[address] = str(error)
