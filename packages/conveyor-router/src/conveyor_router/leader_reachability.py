"""Transfers leadership if the leader has no connection to this router.

A router of the first release may never reconnect to a router that has restarted. If it is the
leader, an upgraded router sees no leader and never becomes ready, which stalls a rolling upgrade.

Leadership moves only to a router that is connected to this one and to every router that the current
leader reaches, so no router loses its leader.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Mapping

from conveyor_raft.config import TlsConfig
from conveyor_raft.errors import RaftError
from conveyor_raft.remote import RemoteNode
from conveyor_raft.wire.admin_pb2 import GetStatusResponse
from conveyor_router.control_plane import RouterNode

SILENCE_S = 5.0
"""Long enough for any election to finish."""
LOOK_S = 1.0
ASK_TIMEOUT_S = 2.0

_log = logging.getLogger(__name__)


async def ensure_reachable_leader(node: RouterNode, tls: TlsConfig | None) -> None:
    """Request a leadership transfer whenever no leader is heard from, until cancelled.

    Args:
        node: This router's Raft node.
        tls: The TLS configuration between routers, if any.
    """
    silent_s = 0.0
    while True:
        await asyncio.sleep(LOOK_S)
        silent_s = 0.0 if node.leader_id or not node.members else silent_s + LOOK_S
        if silent_s >= SILENCE_S:
            silent_s = 0.0
            with contextlib.suppress(RaftError):
                await _move_leadership(node, tls)


async def _move_leadership(node: RouterNode, tls: TlsConfig | None) -> None:
    addresses: dict[int, str] = {one.node_id: one.raft_address for one in node.members}
    said: dict[int, GetStatusResponse] = {}
    for node_id, address in addresses.items():
        if node_id != node.node_id:
            with contextlib.suppress(RaftError):
                async with RemoteNode(address, tls=tls, timeout=ASK_TIMEOUT_S) as other:
                    said[node_id] = await other.status()
    move = find_move(said, node.node_id)
    if move is not None:
        leader, heir = move
        _log.warning(
            "leader %d has no connection to this router; transferring leadership to router %d",
            leader,
            heir,
        )
        async with RemoteNode(addresses[leader], tls=tls) as other:
            await other.transfer_leadership(heir)


def find_move(said: Mapping[int, GetStatusResponse], unheard: int) -> tuple[int, int] | None:
    """Return a leader that cannot reach a node and a suitable successor, or None.

    Args:
        said: The statuses of the other nodes, by ID.
        unheard: The node that sees no leader.
    """
    reached = {
        node_id: {peer.node_id for peer in one.peers if peer.connected}
        for node_id, one in said.items()
    }
    for leader, status in said.items():
        if status.role != "leader" or unheard in reached[leader]:
            continue
        needed = reached[leader] | {leader, unheard}
        for heir in sorted(reached[leader] & set(said)):
            if said[heir].standing == "voter" and needed <= reached[heir] | {heir}:
                return leader, heir
    return None
