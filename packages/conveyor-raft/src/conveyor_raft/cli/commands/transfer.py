"""`conveyor-raft transfer`: another node leads."""

from __future__ import annotations

import click

from conveyor_raft.cli.cluster import find_leader
from conveyor_raft.cli.lazy_group import examples
from conveyor_raft.cli.options import Reach, output_option, reach_options, run
from conveyor_raft.cli.output import print_json
from conveyor_raft.remote import RemoteNode


@click.command(
    epilog=examples(
        "conveyor-raft transfer -e 10.0.0.1:7001",
        "conveyor-raft transfer -e 10.0.0.1:7001 --to 3",
        "conveyor-raft transfer -e 127.0.0.1:7001 --if-leader",
    ),
)
@reach_options
@click.option(
    "--to",
    type=click.IntRange(min=1),
    metavar="NODE",
    help="The node that is to lead. [default: the most advanced voter]",
)
@click.option(
    "--if-leader",
    is_flag=True,
    help="Only if the one node at --endpoint leads; for a hook that runs before it is stopped.",
)
@output_option
def transfer(reach: Reach, *, to: int | None, if_leader: bool, output: str) -> None:
    """Hand leadership over to another node.

    Before the leader's machine is restarted, this spares the cluster an election timeout. The
    target is brought up to the leader's log first; meanwhile proposals are refused. If it does not
    work, the leader goes on.
    """
    if if_leader and len(reach.endpoints) != 1:
        raise click.UsageError("--if-leader asks one node: give --endpoint its address alone")

    async def work() -> tuple[str, int]:
        address = reach.endpoints[0] if if_leader else await find_leader(reach)
        async with RemoteNode(address, tls=reach.tls, timeout=reach.timeout) as node:
            if if_leader and (status := await node.status()).role != "leader":
                return address, status.leader_id
            return address, await node.transfer_leadership(to)

    address, leader_id = run(work())
    if output == "json":
        print_json({"asked": address, "leader_id": leader_id})
    else:
        click.echo(f"node {leader_id} leads" if leader_id else "no leader is known")
