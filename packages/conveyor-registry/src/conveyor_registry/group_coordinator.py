"""Consumer groups with generations and balanced partition assignment.

The members of a group share its partitions. Each join or leave creates a new generation, whose
assignment is balanced and moves as few partitions as possible (`core/assignors`, which the planner
also uses). Membership and assignment are committed in one log entry, so every generation has an
assignment. An offset commit carries its generation and is rejected if that is stale.

A partition number is an index into an append-only list of names, so it always refers to the same
partition. A member that rejoins with the same arguments, for example after a restart, causes no
rebalance. `Liveness.decide` evicts a member that sends no heartbeat for one lease.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from pydantic import ValidationError

from conveyor_raft.errors import CommandRejected
from conveyor_raft.router import Outcome, RouterCommand, RouterState
from conveyor_registry.core.groups import joining, leaving, partition_names_of
from conveyor_registry.errors import Contended, InvalidRegistration, NotRegistered
from conveyor_registry.heartbeat_hub import hub_of
from conveyor_registry.liveness import Liveness
from conveyor_registry.model import nearest
from conveyor_registry.port import RaftPort
from conveyor_registry.service_registry import DEADLINE_S, monotonic_ms
from conveyor_registry.views import GroupMember, PartitionAssignment, ServiceGroup

ATTEMPTS_MAX = 16

__all__ = ["GroupCoordinator", "GroupMember", "PartitionAssignment", "ServiceGroup"]


class GroupCoordinator:
    """Manages the membership, partition assignment and offsets of consumer groups.

    ```python
    groups = GroupCoordinator(node)
    mine = await groups.join_group("etl", "worker-1", "orders", ["eu"], partitions=4)
    await groups.commit_offset("etl", "worker-1", mine.generation, partition=0, offset=42)
    ```

    Args:
        raft_node: The replicated log. Writes and heartbeats must be made on the leader.
        liveness: An additional `Liveness` that receives the members' heartbeats. Every
            `ServiceRegistry` of the same node receives them anyway, and its `cleanup_expired`
            evicts members that send none.
        clock: A monotonic clock, in milliseconds.
    """

    def __init__(
        self,
        raft_node: RaftPort,
        *,
        liveness: Liveness | None = None,
        clock: Callable[[], int] = monotonic_ms,
    ) -> None:
        self._raft = raft_node
        self._hub = hub_of(raft_node)
        self._liveness = liveness
        self._clock = clock

    @classmethod
    def new(cls, raft_node: RaftPort) -> GroupCoordinator:
        """Create a coordinator with the default options."""
        return cls(raft_node)

    async def join_group(
        self,
        group_id: str,
        member_id: str,
        service_name: str,
        topics: Sequence[str],
        *,
        partitions: Sequence[str] | int | None = None,
    ) -> PartitionAssignment:
        """Add a member to a group, rebalance, and return the member's assignment.

        The rebalance moves as few partitions as an even distribution allows.

        Args:
            group_id: The group. Its first member creates it.
            member_id: The member. Joining again updates the member's subscription.
            service_name: The source service that the group reads.
            topics: The topics to subscribe to. A topic's partitions are named `TOPIC` or `TOPIC/…`.
                They are taken from the group and from the registered services; a topic with no
                known partitions gets one.
            partitions: The partition names, or the number of partitions per topic, if no service
                declares them.

        Raises:
            InvalidRegistration: A name or number is out of range.
            Contended: Concurrent changes to the group kept conflicting. Retry later.
            conveyor_raft.NotLeader: This node is not the leader. The error names the leader.
        """

        def change(state: RouterState) -> RouterCommand | None:
            try:
                return joining(
                    state.groups.get(group_id),
                    group_id=group_id,
                    member_id=member_id,
                    service_name=service_name,
                    topics=topics,
                    partition_names=_names(state, group_id, service_name, topics, partitions),
                )
            except ValidationError as error:
                raise InvalidRegistration.of(f"member {member_id!r}", error) from error

        await change_group(self._raft, group_id, change)
        self._renew(group_id, member_id)
        return await self.get_assignment(group_id, member_id)

    async def leave_group(self, group_id: str, member_id: str) -> bool:
        """Remove a member and reassign its partitions. Return whether it was a member."""

        def change(state: RouterState) -> RouterCommand | None:
            group = state.groups.get(group_id)
            was = group is not None and group.member(member_id) is not None
            return leaving(group, [member_id]) if group is not None and was else None

        return await change_group(self._raft, group_id, change)

    async def heartbeat(self, group_id: str, member_id: str) -> PartitionAssignment:
        """Renew a member's lease and return its current assignment.

        Raises:
            NotRegistered: The member is not in the group and must join again.
            conveyor_raft.NotLeader: This node is not the leader. The error names the leader.
        """
        if not self._raft.is_leader:
            await self._propose(RouterCommand.Noop())  # Raises with the leader's address.
        assignment = await self.get_assignment(group_id, member_id)
        self._renew(group_id, member_id)
        return assignment

    async def get_assignment(self, group_id: str, member_id: str) -> PartitionAssignment:
        """Return a member's current assignment.

        Raises:
            NotRegistered: The member is not in the group.
        """
        group = (await self._raft.state()).groups.get(group_id)
        member = None if group is None else group.member(member_id)
        if group is None or member is None:
            known = [] if group is None else [one.member_id for one in group.members]
            raise NotRegistered(
                f"member of group {group_id!r}", member_id, nearest(member_id, known)
            )
        return PartitionAssignment.of(group, member)

    async def get_group(self, group_id: str) -> ServiceGroup | None:
        """Return a group, or None if no member has ever joined it."""
        group = (await self._raft.state()).groups.get(group_id)
        return None if group is None else ServiceGroup.of(group)

    async def commit_offset(
        self, group_id: str, member_id: str, generation: int, partition: int, offset: int
    ) -> None:
        """Commit the offset of a partition. An offset below the committed one is ignored.

        Raises:
            conveyor_raft.CommandRejected: The generation is stale, or the partition is not assigned
                to the member.
        """
        await self._propose(
            RouterCommand.CommitGroupOffset(
                group_id=group_id,
                member_id=member_id,
                generation=generation,
                partition=partition,
                offset=offset,
            )
        )

    def _renew(self, group_id: str, member_id: str) -> None:
        self._hub.member_heartbeat(group_id, member_id)
        if self._liveness is not None:
            self._liveness.beat_member(group_id, member_id, self._clock())

    async def _propose(self, command: RouterCommand) -> Outcome:
        return await self._raft.propose(command, timeout=DEADLINE_S)


async def change_group(
    raft: RaftPort, group_id: str, change: Callable[[RouterState], RouterCommand | None]
) -> bool:
    """Propose a change, and compute it again while it is fenced. Return whether there was one."""
    for _ in range(ATTEMPTS_MAX):
        command = change(await raft.state())
        if command is None:
            if not raft.is_leader:
                # This node's state may be stale, so only the leader can confirm a no-op.
                await raft.propose(RouterCommand.Noop(), timeout=DEADLINE_S)
            return False
        try:
            await raft.propose(command, timeout=DEADLINE_S)
        except CommandRejected as refusal:
            if refusal.code != "fenced":
                raise
            continue
        return True
    raise Contended(
        f"group {group_id!r} was changed concurrently in all {ATTEMPTS_MAX} attempts; retry later"
    )


def _names(
    state: RouterState,
    group_id: str,
    service_name: str,
    topics: Sequence[str],
    partitions: Sequence[str] | int | None,
) -> Sequence[str]:
    if isinstance(partitions, int):
        return [f"{topic}/{number}" for topic in topics for number in range(partitions)]
    if partitions is not None:
        return partitions
    group = state.groups.get(group_id)
    declared = [] if group is None else list(group.partition_names)
    settled = set() if group is None else {one for m in group.members for one in m.topics}
    for _, record in sorted(state.services.items()):
        if record.service_name == service_name:
            declared.extend(record.partitions)
    return partition_names_of(declared, topics, settled)
