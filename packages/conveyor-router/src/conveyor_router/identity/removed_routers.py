"""A router that was removed from the cluster has no access to it, on either port.

What for: its certificate would go on opening everything: membership, backups, and calls in the name
of any operator.

Rules kept:

* A router issues its own certificates, so it is its number that is revoked, whatever their age.
* The leader records the revocation. All routers note who was a member, so that the next leader does
  it if this one cannot, or is the one who goes.
* A member is never refused: whoever is added again, or joins by a token, has his number back.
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
"""As long as an authority lasts."""
_PATH = Principal(Role.ROUTER, "1").path.removesuffix("1")

_log = logging.getLogger(__name__)


def revocation(node_id: int, now_ms: int, reason: str) -> RevokeIdentity:
    """Return the command after which no certificate with a router's number is believed."""
    return RevokeIdentity(
        identity=f"{_PATH}{node_id}", until_ms=now_ms + _REVOKED_MS, reason=reason
    )


def readmission(node_id: int, reason: str) -> RevokeIdentity:
    """Return the command that ends a revocation: it takes its place, and is over already."""
    return RevokeIdentity(identity=f"{_PATH}{node_id}", until_ms=0, reason=reason)


def revoked_routers(state: RouterState) -> set[int]:
    """Return the numbers that are recorded as revoked, also of those who are members again."""
    return {
        int(path.removeprefix(_PATH))
        for path, one in state.revoked.items()
        if path.startswith(_PATH) and one.until_ms
    }


def revocations(state: RouterState, node: RouterNode) -> dict[str, int]:
    """Return whose certificates are not believed, by the paths of their URIs: those that are valid
    since before so many milliseconds after 1970.
    """
    found = {}
    for path, one in state.revoked.items():
        if not path.startswith(_PATH):
            found[path] = one.issued_before_ms
        elif one.until_ms and int(path.removeprefix(_PATH)) not in _members(node):
            found[path] = one.until_ms
    return found


async def revoke_removed(plane: ControlPlane) -> None:
    """Whenever this router leads, have the revocations follow the membership; until cancelled."""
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
                    _log.warning("who is a router is not recorded yet, and tried again: %s", said)
                await asyncio.sleep(RETRY_S)
        await asyncio.sleep(LOOK_S)


async def refuse_removed(plane: ControlPlane, tls: TlsConfig) -> None:
    """Keep the Raft port closed to the routers that are revoked; until cancelled."""
    node = plane.node
    while True:
        refused = revoked_routers(plane.feed.state) - _members(node)
        await _refuse(node, refused)
        if refused and node.leader_id is None:
            # One of them may have come back while this router was away, and lead now.
            await asyncio.sleep(RETRY_S)
            if node.leader_id is None and (leaders := refused & await _leaders(node, tls)):
                await _refuse(node, refused - leaders)
                await _until_member(node, leaders)
        await asyncio.sleep(LOOK_S)


async def _refuse(node: RouterNode, refused: Collection[int]) -> None:
    if refused != node.config.refused_nodes:
        with contextlib.suppress(RaftError):  # it has no cluster yet, or is stopping
            await node.reconfigure(refused_nodes=refused)


async def _leaders(node: RouterNode, tls: TlsConfig) -> set[int]:
    """Return who leads, by the word of the other members that are not behind this one."""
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
    """Wait until one of them has been heard, and for as long as it leads and is not listed here."""
    with contextlib.suppress(TimeoutError):
        await node.wait_for_leader(timeout=5 * RETRY_S)
    while node.leader_id in leaders - _members(node):  # noqa: ASYNC110 - no event tells of it
        await asyncio.sleep(LOOK_S)


def _members(node: RouterNode) -> set[int]:
    return {member.node_id for member in node.members}
