"""Build consumer group changes as atomic commands that include the new assignment.

The assignment names the generation that the change will create. If the group changes first, the
whole command is rejected and must be computed again.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from conveyor_raft.router import RouterCommand
from conveyor_raft.router.commands import SingleCommand
from conveyor_raft.router.parts import MemberPartitions
from conveyor_raft.router.records import GroupRecord
from conveyor_registry.core.assignors import assign


def joining(
    group: GroupRecord | None,
    *,
    group_id: str,
    member_id: str,
    service_name: str,
    topics: Sequence[str],
    partition_names: Sequence[str],
) -> RouterCommand | None:
    """Return the command that adds a member, or None if it has already joined like this."""
    old = group or GroupRecord(group_id=group_id, generation=0)
    fresh = [name for name in dict.fromkeys(partition_names) if name not in old.partition_names]
    member = old.member(member_id)
    if (
        member is not None
        and not fresh
        and (member.service_name, member.topics) == (service_name, tuple(topics))
    ):
        return None
    join = RouterCommand.JoinGroup(
        group_id=group_id,
        member_id=member_id,
        service_name=service_name,
        topics=tuple(topics),
        partition_names=tuple(fresh),
    )
    members = {one.member_id for one in old.members} | {member_id}
    return _with_assignment(old, [join], members, len(old.partition_names) + len(fresh))


def leaving(group: GroupRecord, member_ids: Sequence[str]) -> RouterCommand:
    """Return the command that removes members, all of which must be in the group."""
    leaves: list[SingleCommand] = [
        RouterCommand.LeaveGroup(group_id=group.group_id, member_id=one) for one in member_ids
    ]
    members = {one.member_id for one in group.members} - set(member_ids)
    return _with_assignment(group, leaves, members, len(group.partition_names))


def partition_names_of(
    declared: Iterable[str], topics: Sequence[str], settled: Collection[str] = ()
) -> list[str]:
    """Return the declared partitions of each topic, or one partition if it has none.

    A partition belongs to a topic if it is named `TOPIC` or `TOPIC/…`. A `settled` topic already
    has subscribers, so its partitions are known and no default partition is added.
    """
    known = list(dict.fromkeys(declared))
    found: list[str] = []
    for topic in topics:
        mine = [name for name in known if name == topic or name.startswith(f"{topic}/")]
        found.extend(mine or ([] if topic in settled else [topic]))
    return list(dict.fromkeys(found))


def _with_assignment(
    old: GroupRecord, changes: Sequence[SingleCommand], members: set[str], partitions: int
) -> RouterCommand:
    owners = {number: one.member_id for one in old.members for number in one.partitions}
    given = assign(range(partitions), sorted(members), owners)
    assignment = RouterCommand.AssignPartitions(
        group_id=old.group_id,
        generation=old.generation + len(changes),
        assignments=tuple(
            MemberPartitions(
                member_id=member_id,
                partitions=tuple(sorted(n for n, owner in given.items() if owner == member_id)),
            )
            for member_id in sorted(members)
        ),
    )
    return RouterCommand.Batch(commands=(*changes, assignment))
