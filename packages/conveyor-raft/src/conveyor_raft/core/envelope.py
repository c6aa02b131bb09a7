"""Checks a message's cluster, recipient and sender, including their incarnations.

Invariants:

* A message from another cluster, for another node, or from another incarnation of a member (which
  has lost its disk and its votes) is dropped and counted.
* A leader's messages are accepted even if the local membership has another incarnation for it. The
  local membership may be outdated, and the update comes from that leader, which nodes with the
  newer membership elected. If the message is from an earlier term, it only gets a reply with the
  current term.
* `NotMember` is sent and accepted regardless of incarnations. A committed removal is true for all
  of them, and every member that the removed node knew may have lost its disk since.
"""

from __future__ import annotations

from conveyor_raft.core.messages import AppendEntries, Heartbeat, InstallSnapshot, Message
from conveyor_raft.core.replica import Replica


def is_addressed(replica: Replica, message: Message) -> bool:
    """Return whether a message is for this node ID and cluster, and count it if not."""
    own = replica.identity
    if (
        message.cluster_id == own.cluster_id
        and message.to == own.node_id
        and message.sender != own.node_id
    ):
        return True
    replica.counters["foreign"] += 1
    return False


def is_meant(replica: Replica, message: Message) -> bool:
    """Return whether both incarnations of a message match, and count it if not."""
    if message.to_incarnation in {b"", replica.identity.incarnation} and (
        _is_known(replica, message)
        or isinstance(message.body, AppendEntries | Heartbeat | InstallSnapshot)
    ):
        return True
    replica.counters["foreign"] += 1
    return False


def _is_known(replica: Replica, message: Message) -> bool:
    """Return whether the sender's incarnation is consistent with the membership."""
    membership = replica.membership
    known = None if membership is None else membership.get(message.sender)
    return known is None or known.incarnation in {b"", message.incarnation}
