"""The leader's side of cooperative rebalancing. `core/membership` is the member's side."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from weakref import WeakValueDictionary

from conveyor_raft.router import GroupRecord, RouterCommand
from conveyor_registry.core.groups import joining, leaving, releasing
from conveyor_registry.core.membership import Grant
from conveyor_registry.errors import InvalidRegistration
from conveyor_registry.group_coordinator import change_group
from conveyor_registry.liveness import Liveness
from conveyor_registry.port import RaftPort

TIMEOUTS_MS = range(1_000, 3_600_001)
SERVICE_NAME = "application"
"""The service name of cooperative members, which read no registered source."""


class CooperativeGroups:
    """Changes the membership of groups, which are identified by `group_key`."""

    def __init__(self, raft: RaftPort, liveness: Liveness, clock: Callable[[], int]) -> None:
        self._raft = raft
        self._liveness = liveness
        self._clock = clock
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def join(
        self,
        key: str,
        member_id: str,
        partitions: Sequence[str],
        *,
        lease_ms: int,
        revoke_timeout_ms: int,
    ) -> None:
        """Add a member, and revoke its share from the others.

        Raises:
            InvalidRegistration: A timeout is out of range, or a new group has no partitions.
        """
        for name, value in (("lease", lease_ms), ("revoke_timeout", revoke_timeout_ms)):
            if value not in TIMEOUTS_MS:
                raise InvalidRegistration(
                    f"{name} must be from 1 s to 1 h, not {value / 1_000:g} s"
                )

        def change(group: GroupRecord | None) -> RouterCommand | None:
            if group is None and not partitions:
                raise InvalidRegistration("the group does not exist; pass partitions to create it")
            return joining(
                group,
                group_id=key,
                member_id=member_id,
                service_name=SERVICE_NAME,
                topics=(),
                partition_names=partitions,
                lease_ms=lease_ms,
                revoke_timeout_ms=revoke_timeout_ms,
            )

        await self._change(key, change)

    async def release(self, key: str, member_id: str, generation: int) -> None:
        """Reassign the partitions that `generation` revoked, unless that generation is stale."""
        await self._change(
            key, lambda group: releasing(group, member_id, generation) if group else None
        )

    async def leave(self, key: str, member_id: str) -> bool:
        """Remove a member, and return whether it was one."""
        return await self._change(
            key,
            lambda group: (
                leaving(group, [member_id]) if group and group.member(member_id) else None
            ),
        )

    def renew(self, group: GroupRecord | None, member_id: str) -> Grant | None:
        """Renew a lease and return the assignment, or None if the member is evicted.

        A quorum must have confirmed this leader after the member sent its request.
        """
        if group is None or (member := group.member(member_id)) is None:
            return None
        if not self._liveness.renew_member(group.group_id, member, self._clock()):
            return None
        names = group.partition_names
        return Grant(
            group.generation,
            {names[number]: group.offsets.get(number) for number in member.partitions},
            frozenset(names[number] for number in member.revoking),
        )

    async def _change(
        self, key: str, change: Callable[[GroupRecord | None], RouterCommand | None]
    ) -> bool:
        # Members react to a rebalance together, and all but one of their commands would be fenced.
        async with self._locks.setdefault(key, asyncio.Lock()):
            return await change_group(self._raft, key, lambda state: change(state.groups.get(key)))
