"""Build consumer group changes as atomic commands that include the new assignment.

The assignment names the generation that the change will create. If the group changes first, the
whole command is rejected and must be computed again.

A partition that should leave a cooperative member is only marked as revoked. It moves when the
member releases it or leaves.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from pydantic import TypeAdapter, ValidationError

from conveyor_raft.router import RouterCommand
from conveyor_raft.router.commands import SingleCommand
from conveyor_raft.router.parts import Id, MemberPartitions
from conveyor_raft.router.records import GroupRecord
from conveyor_registry.core.assignors import assign
from conveyor_registry.errors import InvalidRegistration
from conveyor_registry.model.names import DEFAULT_NAMESPACE

_ID: TypeAdapter[str] = TypeAdapter(Id)


def group_key(namespace: str, group_id: str) -> str:
    """Return the key of a group in the replicated state.

    Raises:
        InvalidRegistration: The ID is invalid. With a `~`, it could name another namespace.
    """
    try:
        _ID.validate_python(group_id)
    except ValidationError:
        raise InvalidRegistration(
            f"invalid group ID {group_id!r:.80}; use up to 191 letters, digits and . _ : / @ -"
        ) from None
    return group_id if namespace in ("", DEFAULT_NAMESPACE) else f"{namespace}~{group_id}"


def joining(
    group: GroupRecord | None,
    *,
    group_id: str,
    member_id: str,
    service_name: str,
    topics: Sequence[str],
    partition_names: Sequence[str],
    lease_ms: int = 0,
    revoke_timeout_ms: int = 0,
) -> RouterCommand | None:
    """Return the command that adds a member, or None if it has already joined like this."""
    old = group or GroupRecord(group_id=group_id, generation=0)
    known = set(old.partition_names)
    fresh = [name for name in dict.fromkeys(partition_names) if name not in known]
    member = old.member(member_id)
    if (
        member is not None
        and not fresh
        and (member.service_name, member.topics, member.lease_ms)
        == (service_name, tuple(topics), lease_ms)
    ):
        return None
    join = RouterCommand.JoinGroup(
        group_id=group_id,
        member_id=member_id,
        service_name=service_name,
        topics=tuple(topics),
        partition_names=tuple(fresh),
        lease_ms=lease_ms,
        revoke_timeout_ms=revoke_timeout_ms,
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


def releasing(group: GroupRecord, member_id: str, generation: int) -> RouterCommand | None:
    """Return the command that reassigns what `generation` revoked, or None if that is stale."""
    member = group.member(member_id)
    if member is None or not member.revoking or not group.is_current(member, generation):
        return None
    members = {one.member_id for one in group.members}
    return _with_assignment(group, [], members, len(group.partition_names), member_id)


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
    old: GroupRecord,
    changes: Sequence[SingleCommand],
    members: set[str],
    partitions: int,
    released_by: str = "",
) -> RouterCommand:
    staying = [one for one in old.members if one.member_id in members]
    # Revoked partitions count as free, so the order of releases does not change the target.
    owners = {n: one.member_id for one in staying for n in set(one.partitions) - set(one.revoking)}
    holders = {
        number: one.member_id
        for one in staying
        if one.lease_ms
        for number in one.partitions
        if number in owners or one.member_id != released_by
    }
    target = assign(range(partitions), sorted(members), owners)
    owned: dict[str, list[int]] = {member_id: [] for member_id in sorted(members)}
    for number, member_id in sorted(target.items()):
        owned[holders.get(number, member_id)].append(number)
    assignment = RouterCommand.AssignPartitions(
        group_id=old.group_id,
        generation=old.generation + len(changes),
        released_by=released_by,
        assignments=tuple(
            MemberPartitions(
                member_id=member_id,
                partitions=tuple(numbers),
                revoking=tuple(number for number in numbers if target[number] != member_id),
            )
            for member_id, numbers in owned.items()
        ),
    )
    return RouterCommand.Batch(commands=(*changes, assignment))
