"""Converts consumer groups to and from messages."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from conveyor_grpc.wire import registry_pb2 as wire
from conveyor_grpc.wire.groups_pb2 import MemberAssignment
from conveyor_raft.router import GroupRecord
from conveyor_registry import PartitionAssignment
from conveyor_registry.core.membership import Grant


@dataclass(frozen=True, slots=True)
class GroupDescription:
    """A consumer group at one moment.

    Attributes:
        name: The group's name.
        generation: Increases with every change of members or assignments, and with every reset.
        members: The partitions of each member, by member ID.
        revoking: The partitions that their owners have yet to release.
        offsets: Every partition, with its committed offset or None.
    """

    name: str
    generation: int
    members: Mapping[str, Sequence[str]]
    revoking: Sequence[str]
    offsets: Mapping[str, int | None]


def group_description(group: wire.Group) -> GroupDescription:
    """Return a group with partition names in place of numbers."""
    names = group.partition_names
    return GroupDescription(
        name=group.group_id,
        generation=group.generation,
        members={
            one.member_id: [names[n] for n in one.assigned_partitions] for one in group.members
        },
        revoking=[names[n] for one in group.members for n in one.revoking_partitions],
        offsets={name: group.offsets.get(name) for name in names},
    )


def grant_message(grant: Grant) -> MemberAssignment:
    """Return the message for a cooperative member's assignment."""
    return MemberAssignment(
        generation=grant.generation,
        partitions=list(grant.offsets),
        revoking=sorted(grant.revoking),
        offsets={name: at for name, at in grant.offsets.items() if at is not None},
    )


def grant_of(message: MemberAssignment) -> Grant:
    """Return the assignment in a message."""
    offsets = {name: message.offsets.get(name) for name in message.partitions}
    return Grant(message.generation, offsets, frozenset(message.revoking))


def group_message(record: GroupRecord) -> wire.Group:
    """Return the message for a recorded group."""
    return wire.Group(
        group_id=record.name,
        service_name=record.members[0].service_name if record.members else "",
        generation=record.generation,
        members=[
            wire.GroupAssignment(
                group_id=record.name,
                member_id=member.member_id,
                generation=record.generation,
                assigned_partitions=member.partitions,
                revoking_partitions=member.revoking,
            )
            for member in record.members
        ],
        topics=sorted({topic for member in record.members for topic in member.topics}),
        partition_names=record.partition_names,
        offsets={record.partition_names[number]: at for number, at in record.offsets.items()},
    )


def assignment_message(assignment: PartitionAssignment) -> wire.GroupAssignment:
    """Return the message for one member's assignment."""
    return wire.GroupAssignment(
        group_id=assignment.group_id,
        member_id=assignment.member_id,
        generation=assignment.generation,
        assigned_partitions=assignment.assigned_partitions,
    )
