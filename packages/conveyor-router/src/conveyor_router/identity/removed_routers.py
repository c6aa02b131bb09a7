"""Revokes the access of removed routers, on both the client and the Raft port.

Otherwise a removed router's certificate would still allow membership changes, backups, and calls on
behalf of any operator.

Invariants:

- A router issues its own certificates, so its node ID is revoked regardless of a certificate's age.
- The leader records the revocation. All routers track the membership, so the next leader records it
  if the current one fails or is itself removed.
- A member is never rejected. A router that is added again, or joins with a token, regains its ID.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Collection

from conveyor_grpc.errors import ControlError
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_raft.config import TlsConfig
from conveyor_raft.errors import RaftError
from conveyor_raft.remote import RemoteNode
from conveyor_raft.router import RouterState
from conveyor_raft.router.commands import RevokeIdentity
from conveyor_router.control_plane import ControlPlane, RouterNode

LOOK_S = 0.1
RETRY_S = 1.0
ASK_TIMEOUT_S = 2.0
_REVOKED_MS = 10 * 365 * 86_400_000
"""The lifetime of a CA."""
_PATH = Principal(Role.ROUTER, "1").path.removesuffix("1")

_log = logging.getLogger(__name__)


def revocation(node_id: int, now_ms: int, reason: str) -> RevokeIdentity:
    """Return the command that revokes all certificates for a node ID."""
    return RevokeIdentity(
        identity=f"{_PATH}{node_id}", until_ms=now_ms + _REVOKED_MS, reason=reason
    )


def readmission(node_id: int, reason: str) -> RevokeIdentity:
    """Return the command that lifts a revocation by replacing it with an expired one."""
    return RevokeIdentity(identity=f"{_PATH}{node_id}", until_ms=0, reason=reason)


def revoked_routers(state: RouterState) -> set[int]:
    """Return the node IDs that are recorded as revoked, including any that are members again."""
    return {
        int(path.removeprefix(_PATH))
        for path, one in state.revoked.items()
        if path.startswith(_PATH) and one.until_ms
    }


def revocations(state: RouterState, node: RouterNode) -> dict[str, int]:
    """Return the revocations by URI path.

    A certificate is rejected if its validity starts before the given Unix time in milliseconds.
    """
    found = {}
    for path, one in state.revoked.items():
        if not path.startswith(_PATH):
            found[path] = one.issued_before_ms
        elif one.until_ms and int(path.removeprefix(_PATH)) not in _members(node):
            found[path] = one.until_ms
    return found


async def revoke_removed(plane: ControlPlane) -> None:
    """Keep revocations in sync with the membership while this router leads, until cancelled."""
    known: set[int] = set()
    said = ""
    while True:
        members, revoked = _members(plane.node), revoked_routers(plane.feed.state)
        known = members | (known - revoked)
        if plane.leading:
            try:
                for node_id in known - members:
                    await plane.propose(revocation(node_id, plane.wall_ms(), "it was removed"))
                for node_id in revoked & members:
                    await plane.propose(readmission(node_id, "it is a member again"))
                said = ""
            except (ControlError, RaftError) as error:
                if said != str(error):
                    said = str(error)
                    _log.warning("cannot record the change in router access; retrying: %s", said)
                await asyncio.sleep(RETRY_S)
        await asyncio.sleep(LOOK_S)


async def refuse_removed(plane: ControlPlane, tls: TlsConfig) -> None:
    """Block revoked routers on the Raft port, until cancelled."""
    node = plane.node
    while True:
        refused = revoked_routers(plane.feed.state) - _members(node)
        await _refuse(node, refused)
        if refused and node.leader_id is None:
            # A revoked router may have rejoined and become the leader while this router was down.
            await asyncio.sleep(RETRY_S)
            if node.leader_id is None and (leaders := refused & await _leaders(node, tls)):
                await _refuse(node, refused - leaders)
                await _until_member(node, leaders)
        await asyncio.sleep(LOOK_S)


async def _refuse(node: RouterNode, refused: Collection[int]) -> None:
    if refused != node.config.refused_nodes:
        with contextlib.suppress(RaftError):  # The node has no cluster yet, or is stopping.
            await node.reconfigure(refused_nodes=refused)


async def _leaders(node: RouterNode, tls: TlsConfig) -> set[int]:
    """Return the leaders reported by other members whose term is not behind this node's."""
    found = set()
    for member in node.members:
        if member.node_id != node.node_id:
            with contextlib.suppress(RaftError):
                async with RemoteNode(member.raft_address, tls=tls, timeout=ASK_TIMEOUT_S) as other:
                    status = await other.status()
                if status.term >= node.term:
                    found.add(status.leader_id)
    return found


async def _until_member(node: RouterNode, leaders: set[int]) -> None:
    """Wait for a leader, and then until it appears in this node's membership or steps down."""
    with contextlib.suppress(TimeoutError):
        await node.wait_for_leader(timeout=5 * RETRY_S)
    while node.leader_id in leaders - _members(node):  # noqa: ASYNC110 - no event tells of it
        await asyncio.sleep(LOOK_S)


def _members(node: RouterNode) -> set[int]:
    return {member.node_id for member in node.members}
