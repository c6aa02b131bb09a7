"""Promotes a router that has joined a cluster from learner to voter."""

from __future__ import annotations

import asyncio
import logging

from conveyor_raft.core.types import MembershipStatus
from conveyor_raft.errors import RaftError
from conveyor_raft.remote import RemoteNode
from conveyor_router.control_plane import RouterNode
from conveyor_router.identity.own_identity import OwnIdentity

PROMOTION_S = 60.0
"""The timeout of one attempt. A learner is promoted once it has caught up with the log."""
PAUSE_S = 0.5

_log = logging.getLogger(__name__)


async def end_joining(node: RouterNode, identity: OwnIdentity) -> None:
    """If this router is joining a cluster, ask the leader to promote it to voter.

    The leader adds a new router as a learner automatically. The request is retried until it
    succeeds, because the leader may change and membership changes run one at a time.
    """
    if not identity.seeds:
        return
    said = ""
    while node.status().standing is not MembershipStatus.VOTER:
        leader = node.leader_member
        try:
            if leader is not None:
                address = leader.raft_address
                async with RemoteNode(address, tls=identity.tls, timeout=PROMOTION_S) as remote:
                    await remote.change_membership(promote=[node.node_id])
        except RaftError as error:
            if said != str(error):
                said = str(error)
                _log.info("this router is not a voter yet: %s", said)
        await asyncio.sleep(PAUSE_S)
    identity.joining.unlink(missing_ok=True)
    _log.info("this router has joined the cluster as a voter")
