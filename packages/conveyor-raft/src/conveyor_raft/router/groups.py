"""The rules for consumer groups.

Each membership change increments the generation. The proposer computes the assignment, which is
recorded only for the generation that it was computed for. Commits are fenced by generation and
ownership, and offsets only advance. Partition names are numbered permanently, in the order in which
they first appear.

A cooperative member loses a partition only by releasing it or by leaving. Its generation becomes
stale only when its own assignment changes, so a rebalance does not fail the commits of the others.
"""

from __future__ import annotations

from dataclasses import replace

from conveyor_raft.errors import CommandRejected
from conveyor_raft.router.commands import (
    AssignPartitions,
    CommitGroupOffset,
    CommitGroupOffsets,
    JoinGroup,
    LeaveGroup,
    ResetGroupOffsets,
)
from conveyor_raft.router.outcome import Moment, Outcome
from conveyor_raft.router.parts import MEMBERS_MAX, PARTITIONS_MAX
from conveyor_raft.router.records import GroupMemberRecord, GroupRecord
from conveyor_raft.router.state import RouterState

GROUPS_MAX = 10_000


def join_group(state: RouterState, command: JoinGroup, moment: Moment) -> Outcome:
    """Add a member. Rejoining without changes does not start a new generation."""
    old = state.groups.get(command.group_id)
    if old is None:
        if len(state.groups) >= GROUPS_MAX:
            raise CommandRejected("full", f"there are {GROUPS_MAX} groups; leave some first")
        namespace = command.group_id.rpartition("~")[0]
        old = GroupRecord(group_id=command.group_id, generation=0, namespace=namespace)
    fresh = tuple(
        name for name in dict.fromkeys(command.partition_names) if name not in old.partition_names
    )
    if len(old.partition_names) + len(fresh) > PARTITIONS_MAX:
        raise CommandRejected(
            "full", f"group {command.group_id!r} has more than {PARTITIONS_MAX} partitions"
        )
    member = old.member(command.member_id)
    wanted = GroupMemberRecord(
        member_id=command.member_id,
        service_name=command.service_name,
        topics=command.topics,
        partitions=() if member is None else member.partitions,
        joined_ms=moment.timestamp_ms if member is None else member.joined_ms,
        lease_ms=command.lease_ms,
        revoke_timeout_ms=command.revoke_timeout_ms,
        changed_in=old.generation + 1 if command.lease_ms else 0,
    )
    if wanted == member and not fresh:
        return Outcome()
    others = tuple(one for one in old.members if one.member_id != command.member_id)
    if len(others) >= MEMBERS_MAX:
        raise CommandRejected("full", f"group {command.group_id!r} has {MEMBERS_MAX} members")
    state.put(
        replace(
            old,
            generation=old.generation + 1,
            members=_ordered((*others, wanted)),
            partition_names=(*old.partition_names, *fresh),
            revision=moment.index,
        )
    )
    return Outcome()


def leave_group(state: RouterState, command: LeaveGroup, moment: Moment) -> Outcome:
    """Remove a member if it exists. The group keeps its offsets and partition numbers."""
    old = state.groups.get(command.group_id)
    if old is None or old.member(command.member_id) is None:
        return Outcome()
    members = tuple(one for one in old.members if one.member_id != command.member_id)
    state.put(replace(old, generation=old.generation + 1, members=members, revision=moment.index))
    return Outcome()


def assign_partitions(state: RouterState, command: AssignPartitions, moment: Moment) -> Outcome:
    """Record the assignment for this generation."""
    old = _at_generation(state, command.group_id, command.generation)
    given = {one.member_id: tuple(sorted(one.partitions)) for one in command.assignments}
    every = [number for numbers in given.values() for number in numbers]
    if len(set(every)) != len(every):
        raise CommandRejected("invalid", "a partition is given to two members")
    if any(number >= len(old.partition_names) for number in every):
        raise CommandRejected("invalid", "a partition is given that the group does not have")
    unknown = sorted(set(given) - {one.member_id for one in old.members})
    if unknown:
        raise CommandRejected("unknown", f"{unknown[0]!r} is no member of {command.group_id!r}")
    revoking = {one.member_id: tuple(sorted(one.revoking)) for one in command.assignments}
    generation, members = old.generation, []
    for one in old.members:
        new = replace(
            one, partitions=given.get(one.member_id, ()), revoking=revoking.get(one.member_id, ())
        )
        if one.lease_ms and new != one:
            released = one.revoking if one.member_id == command.released_by else ()
            if not {*new.partitions, *released}.issuperset(one.partitions):
                raise CommandRejected("fenced", f"{one.member_id!r} has not released a partition")
            if old.revision != moment.index:  # No join or leave in this entry has incremented it.
                generation = old.generation + 1
            new = replace(new, changed_in=generation)
        members.append(new)
    state.put(replace(old, generation=generation, members=tuple(members), revision=moment.index))
    return Outcome()


def commit_group_offset(state: RouterState, command: CommitGroupOffset, moment: Moment) -> Outcome:
    """Advance the group's offset in a partition."""
    old = _at_generation(state, command.group_id, command.generation)
    member = old.member(command.member_id)
    if member is None or command.partition not in member.partitions:
        raise CommandRejected(
            "fenced",
            f"{command.member_id!r} does not own partition {command.partition} of"
            f" {command.group_id!r} in generation {old.generation}",
        )
    if command.offset > old.offsets.get(command.partition, -1):
        offsets = dict(sorted({**old.offsets, command.partition: command.offset}.items()))
        state.put(replace(old, offsets=offsets))
    return Outcome()


def commit_group_offsets(
    state: RouterState, command: CommitGroupOffsets, moment: Moment
) -> Outcome:
    """Advance the group's offsets in several partitions, or in none."""
    old = _group(state, command.group_id)
    member = old.member(command.member_id)
    if member is None:
        raise CommandRejected(
            "fenced",
            f"{command.member_id!r} is not a member of group {old.name!r}; stop working on its"
            " partitions and join again",
        )
    if not old.is_current(member, command.generation):
        raise CommandRejected(
            "fenced",
            f"group {old.name!r} is at generation {old.generation}, not {command.generation}; send"
            " a heartbeat, then commit the partitions that the member still owns",
        )
    owned = {old.partition_names[number]: number for number in member.partitions}
    if foreign := command.offsets.keys() - owned.keys():
        raise CommandRejected(
            "fenced",
            f"{command.member_id!r} does not own partition {min(foreign)!r} of group"
            f" {old.name!r}; commit only the partitions of its assignment",
        )
    offsets = dict(old.offsets)
    for name, offset in command.offsets.items():
        offsets[owned[name]] = max(offset, offsets.get(owned[name], 0))
    state.put(replace(old, offsets=dict(sorted(offsets.items()))))
    return Outcome()


def reset_group_offsets(state: RouterState, command: ResetGroupOffsets, moment: Moment) -> Outcome:
    """Set or delete offsets. The group must be empty, because a member would overwrite them."""
    old = _group(state, command.group_id)
    if old.members:
        raise CommandRejected(
            "taken",
            f"group {old.name!r} still has members, such as {old.members[0].member_id!r}; stop"
            " them, or wait until their leases expire, before you reset its offsets",
        )
    if old.generation != command.generation:
        raise CommandRejected(
            "fenced",
            f"group {old.name!r} is at generation {old.generation}, not {command.generation}; read"
            " its offsets again, and reset them with the current generation",
        )
    if unknown := command.offsets.keys() - set(old.partition_names):
        raise CommandRejected("invalid", f"group {old.name!r} has no partition {min(unknown)!r}")
    offsets = {
        number: offset
        for number, name in enumerate(old.partition_names)
        if (offset := command.offsets.get(name, old.offsets.get(number))) is not None
    }
    state.put(replace(old, generation=old.generation + 1, offsets=offsets, revision=moment.index))
    return Outcome()


def _group(state: RouterState, group_id: str) -> GroupRecord:
    group = state.groups.get(group_id)
    if group is None:
        raise CommandRejected("unknown", f"there is no group {group_id!r}")
    return group


def _at_generation(state: RouterState, group_id: str, generation: int) -> GroupRecord:
    group = _group(state, group_id)
    if group.generation != generation:
        raise CommandRejected(
            "fenced",
            f"group {group_id!r} is at generation {group.generation}, not {generation};"
            " take the new assignment first",
        )
    return group


def _ordered(members: tuple[GroupMemberRecord, ...]) -> tuple[GroupMemberRecord, ...]:
    return tuple(sorted(members, key=lambda one: one.member_id))
