"""Validates a membership change and derives the configurations that implement it.

A future voter is first a learner and must catch up. A change of more than one voter goes through
joint consensus. A smaller change does not need it, because the old and new majorities overlap
anyway (Raft §6; Ongaro 2014, §4.1 and §4.3). A node that lost its disk is a different node, so its
incarnation changes only by removing and adding it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType

from conveyor_raft.core.membership import Membership
from conveyor_raft.core.types import Incarnation, LogId, Member, NodeId
from conveyor_raft.errors import InvalidChange


@dataclass(frozen=True, slots=True)
class MembershipChange:
    """A set of membership changes that take effect together.

    Attributes:
        add: New members. They remain learners unless `promote` also lists them.
        promote: Learners that become voters once they have caught up.
        demote: Voters that become learners.
        remove: Members that leave the cluster.
        update: Members with new addresses.
        expected: The `Membership.version` that the change is based on. The change is rejected if
            the current version differs.
    """

    add: tuple[Member, ...] = ()
    promote: tuple[NodeId, ...] = ()
    demote: tuple[NodeId, ...] = ()
    remove: tuple[NodeId, ...] = ()
    update: tuple[Member, ...] = ()
    expected: LogId | None = None

    def check(self, membership: Membership) -> None:
        """Validate the change against a membership.

        Raises:
            InvalidChange: The change is empty, names a node twice or in the wrong role, leaves no
                voter, or gives two members the same address.
        """
        added = tuple(member.node_id for member in self.add)
        updated = tuple(member.node_id for member in self.update)
        removed = (*self.remove, *self.demote)
        for ids in ((*added, *updated, *removed), (*self.promote, *updated, *removed)):
            if len(set(ids)) != len(ids):
                raise InvalidChange(f"the change names a node twice: {sorted(ids)}")
        for node_id in added:
            if node_id <= 0:
                raise InvalidChange(f"node ID {node_id} is not positive")
            if membership.get(node_id) is not None:
                raise InvalidChange(f"node {node_id} is already a member")
        for node_id in (*updated, *self.remove):
            if membership.get(node_id) is None:
                raise InvalidChange(f"node {node_id} is not a member")
        for node_id in self.promote:
            if node_id not in membership.learners and node_id not in added:
                raise InvalidChange(f"node {node_id} is not a learner, so it cannot be promoted")
        for node_id in self.demote:
            if node_id not in membership.voters:
                raise InvalidChange(f"node {node_id} is not a voter, so it cannot be demoted")
        self._check_members(membership)
        if not set(membership.voters) - set(removed) and not self.promote:
            raise InvalidChange("the change leaves no voter; a cluster needs at least one")

    def staged(self, membership: Membership, version: LogId) -> Membership | None:
        """Return a configuration that first adds, as learners, the nodes to be promoted.

        Returns None if no such node remains to be added.
        """
        new = tuple(
            member
            for member in self.add
            if member.node_id in self.promote and membership.get(member.node_id) is None
        )
        if not new:
            return None
        learners = (*membership.learners, *(member.node_id for member in new))
        return Membership((*membership.members, *new), learners, version=version)

    def final(
        self,
        membership: Membership,
        version: LogId,
        lives: Mapping[NodeId, Incarnation] = MappingProxyType({}),
    ) -> Membership:
        """Return the configuration to append once all promoted learners have caught up.

        It is joint if more than one voter changes. `lives` has the known incarnations of the
        promoted nodes.
        """
        members = {member.node_id: member for member in membership.members}
        members |= {member.node_id: member for member in self.add}
        for member in self.update:
            incarnation = member.incarnation or members[member.node_id].incarnation
            members[member.node_id] = member._replace(incarnation=incarnation)
        for node_id, incarnation in lives.items():
            member = members[node_id]
            members[node_id] = member._replace(incarnation=member.incarnation or incarnation)
        learners = {*membership.learners, *(member.node_id for member in self.add), *self.demote}
        learners -= {*self.promote, *self.remove}
        before = set(membership.voters)
        voters = members.keys() - learners - {*self.remove}
        moved = before ^ voters
        leaving = before & {*self.remove} if len(moved) > 1 else set()
        gone = {*self.remove} - leaving
        return Membership(
            tuple(member for node_id, member in members.items() if node_id not in gone),
            tuple(learners),
            membership.voters if len(moved) > 1 else (),
            tuple(leaving),
            version,
        )

    def _check_members(self, membership: Membership) -> None:
        """Reject an empty change, a changed incarnation or a duplicate address."""
        if not (self.add or self.promote or self.demote or self.remove or self.update):
            raise InvalidChange("the change is empty")
        after = {member.node_id: member for member in membership.members}
        for member in self.update:
            before = after[member.node_id].incarnation
            if before and member.incarnation not in {b"", before}:
                raise InvalidChange(
                    f"node {member.node_id} has another data directory than the member with that "
                    "ID; remove it and add it again"
                )
        after |= {member.node_id: member for member in (*self.add, *self.update)}
        by_address: dict[str, NodeId] = {}
        for member in after.values():
            if member.node_id in self.remove:
                continue
            other = by_address.setdefault(member.raft_address, member.node_id)
            if other != member.node_id:
                raise InvalidChange(
                    f"nodes {other} and {member.node_id} have the same address, "
                    f"{member.raft_address}"
                )
