"""`conveyor-raft transfer`: transfer leadership."""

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
    help="The ID of the new leader. [default: the most up-to-date voter]",
)
@click.option(
    "--if-leader",
    is_flag=True,
    help="Transfer only if the single node at --endpoint is the leader. Useful in a pre-stop hook.",
)
@output_option
def transfer(reach: Reach, *, to: int | None, if_leader: bool, output: str) -> None:
    """Transfer leadership to another node.

    Run this before you restart the leader's machine, to avoid waiting for an election timeout. The
    leader first brings the target up to date and rejects proposals meanwhile. If the transfer
    fails, the current leader continues.
    """
    if if_leader and len(reach.endpoints) != 1:
        raise click.UsageError("--if-leader requires exactly one address in --endpoint")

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
        click.echo(f"node {leader_id} is the leader" if leader_id else "no leader is known")
