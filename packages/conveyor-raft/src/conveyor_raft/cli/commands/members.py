"""`conveyor-raft members`: show or change the membership."""

from __future__ import annotations

from typing import Any

import click

from conveyor_raft.cli.cluster import find_leader, look
from conveyor_raft.cli.command_failure import CommandFailed, ExitCode
from conveyor_raft.cli.lazy_group import examples
from conveyor_raft.cli.options import Reach, output_option, parsed_members, reach_options, run
from conveyor_raft.cli.output import print_json, print_table
from conveyor_raft.core.types import Member
from conveyor_raft.remote import RemoteNode


@click.command(
    epilog=examples(
        "conveyor-raft members -e 10.0.0.1:7001",
        "conveyor-raft members --add 4=10.0.0.4:7001   # then start node 4 with an empty disk",
        "conveyor-raft members --promote 4 --remove 2",
        "conveyor-raft members -o json | jq -r '.members[].raft_address'",
    ),
)
@reach_options
@click.option(
    "--add",
    metavar="ID=HOST:PORT[/CLIENT]",
    multiple=True,
    help="Add a learner with this Raft address and, optionally, client address.",
)
@click.option(
    "--promote",
    type=click.IntRange(min=1),
    metavar="NODE",
    multiple=True,
    help="Promote a learner to a voter once it has caught up.",
)
@click.option(
    "--remove",
    type=click.IntRange(min=1),
    metavar="NODE",
    multiple=True,
    help="Remove a member. Stop the node afterwards.",
)
@click.option(
    "--move",
    metavar="ID=HOST:PORT[/CLIENT]",
    multiple=True,
    help="Change a member's Raft address and, optionally, its client address.",
)
@output_option
def members(
    reach: Reach,
    *,
    add: tuple[str, ...],
    promote: tuple[int, ...],
    remove: tuple[int, ...],
    move: tuple[str, ...],
    output: str,
) -> None:
    """Show the members of a cluster, or change the membership.

    ROLE is voter, learner (receives the log but has no vote) or leaving. LAG is the number of
    entries that the member is behind the leader. STATE is the leader's replication mode for it:
    probe, replicate or snapshot. Without a leader, the most up-to-date node's membership is shown.

    You can repeat and combine --add, --promote, --remove and --move; they form one atomic change.
    To add a voter, add it, start it with an empty data directory and any members as peers, then
    promote it. If a node loses its disk, remove it and add it under a new ID. A node that restarts
    at a new address with the other members as its peers does not need --move.
    """
    if add or promote or remove or move:
        added, moved = parsed_members(add, "--add"), parsed_members(move, "--move")
        run(_change(reach, add=added, promote=promote, remove=remove, update=moved))
    cluster = run(look(reach))
    cluster.require()
    newest = cluster.newest
    if newest is None:
        raise CommandFailed(
            "the reachable nodes have not formed a cluster yet",
            ExitCode.UNAVAILABLE,
            "run `conveyor-raft status` to see which peers they are waiting for",
        )
    peers = {peer.node_id: peer for peer in newest.peers}
    leads = newest.role == "leader"
    found: list[dict[str, Any]] = []
    for entry in newest.members:
        own = entry.member.node_id == newest.node_id
        peer = peers.get(entry.member.node_id)
        match = peer.match_index if peer is not None and peer.HasField("match_index") else None
        found.append(
            {
                "node_id": entry.member.node_id,
                "part": entry.part,
                "leads": leads and own,
                "raft_address": entry.member.raft_address,
                "client_address": entry.member.client_address,
                "connected": own or (peer is not None and peer.connected),
                "lag": 0
                if leads and own
                else None
                if match is None
                else max(0, newest.last_index - match),
                "state": "leader" if leads and own else "" if peer is None else peer.state,
            }
        )
    if output == "json":
        seen_by = {"cluster_id": newest.cluster_id, "seen_by": newest.node_id}
        print_json({**seen_by, "members": found})
        return
    columns = "NODE ROLE RAFT-ADDRESS CLIENT-ADDRESS CONNECTED LAG STATE"
    names = ["node_id", "part", "raft_address", "client_address", "connected", "lag", "state"]
    print_table(columns.split(), [[one[name] for name in names] for one in found])


async def _change(
    reach: Reach,
    *,
    add: tuple[Member, ...],
    promote: tuple[int, ...],
    remove: tuple[int, ...],
    update: tuple[Member, ...],
) -> None:
    address = await find_leader(reach)
    async with RemoteNode(address, tls=reach.tls, timeout=reach.timeout) as node:
        await node.change_membership(add=add, promote=promote, remove=remove, update=update)
