"""A member of a consumer group: the I/O around `conveyor_registry.core.membership`."""

from __future__ import annotations

import asyncio
import contextlib
import math
import operator
import secrets
import time
from collections.abc import Mapping

from conveyor_grpc.convert.groups import grant_of
from conveyor_grpc.wire import groups_pb2 as wire
from conveyor_grpc.wire.groups_pb2_grpc import ConsumerGroupsStub
from conveyor_operations.errors import MissingError, OperationError, RejectedError
from conveyor_operations.registry.session import FencedError, Outage, Session, log
from conveyor_registry.core.membership import Assignment, Membership

HEARTBEATS_PER_LEASE = 10
HEARTBEAT_MAX_S = 3.0
COMMIT_ATTEMPTS = 16


class AsyncMember:
    """A member of a consumer group. After an eviction, it joins again automatically.

    Call `poll` from one task. Any task may call `commit` and `owns`.
    """

    def __init__(self, session: Session, request: wire.JoinMemberRequest, name: str) -> None:
        self._session = session
        self._join = request
        self._name = name
        self._lease_s = request.lease.ToMilliseconds() / 1_000
        self._state = self._new_membership()
        self._outage = Outage(f"renew the membership in group {request.group_id}")
        self._sending = asyncio.Lock()
        self._due = asyncio.Event()
        self._news = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    @property
    def member_id(self) -> str:
        """The member's name and a random suffix, which changes when it joins again."""
        return self._state.member_id

    def owns(self, partition: str) -> bool:
        """Return whether this member is certain to own a partition now, without a request."""
        return self._state.owns(partition, time.monotonic())

    async def poll(self, timeout: float = 0.0) -> Assignment:
        """Release the partitions that the previous poll revoked, and return the assignment.

        Args:
            timeout: How long to wait for a change, in seconds.

        Raises:
            RejectedError: The member is closed, or the routers no longer accept its requests.
        """
        ends_s = time.monotonic() + timeout
        await asyncio.sleep(0)  # A tight loop of polls must not starve the heartbeats.
        while True:
            if self._task is None or self._task.done():
                raise RejectedError(f"this member has left group {self._join.group_id}; join again")
            state, now_s = self._state, time.monotonic()
            assignment, error = state.poll(now_s), self._outage.error
            if error is None and (state.released_generation or state.replaceable):
                self._due.set()
            if isinstance(error, RejectedError) and not (
                assignment.changed or state.lease_left_s(now_s)
            ):
                raise RejectedError(error.message, error.hint)
            if assignment.changed or now_s >= ends_s:
                return assignment
            self._news.clear()
            await _wait(self._news, min(ends_s - now_s, state.lease_left_s(now_s) or self._lease_s))

    async def commit(self, offsets: Mapping[str, int]) -> None:
        """Store the offsets at which partitions resume, all of them or none.

        An offset below the committed one is ignored with a warning.

        Raises:
            FencedError: The member no longer owns one of the partitions. Call `poll`.
            RejectedError: An offset is not an integer from 0 to 2**63 - 1.
            UnavailableError: The commit may or may not have been stored. It is safe to repeat.
        """
        state, wanted = self._state, checked_offsets(offsets)
        for attempt in range(COMMIT_ATTEMPTS if wanted else 0):
            self._check(state, wanted)
            request = wire.CommitOffsetsRequest(
                namespace=self._join.namespace,
                group_id=self._join.group_id,
                member_id=state.member_id,
                generation=state.generation,
                offsets=wanted,
            )
            try:
                await self._session.call(lambda one: ConsumerGroupsStub(one).CommitOffsets, request)
            except (FencedError, MissingError):
                if attempt == COMMIT_ATTEMPTS - 1:
                    raise
                await self._renew()  # The member may still own these in the new generation.
            else:
                state.committed(wanted)
                return

    async def close(self) -> None:
        """Leave the group, which releases all partitions. Stop your work and commit it first."""
        await self._session.stop(self._task)

    def _check(self, state: Membership, offsets: Mapping[str, int]) -> None:
        for name, offset in offsets.items():
            where = f"partition {name!r} of group {self._join.group_id}"
            if not state.holds(name):
                raise FencedError(
                    f"{state.member_id} does not own {where}; stop working on it, and call poll() "
                    "for the current assignment"
                )
            if offset < (known := state.offsets[name] or 0):
                log.warning(
                    "%s stays at offset %d; use reset_offsets() to move it back to %d",
                    where,
                    known,
                    offset,
                )

    def _new_membership(self) -> Membership:
        return Membership(f"{self._name}-{secrets.token_hex(6)}", self._lease_s)

    async def _start(self) -> None:
        await self._renew()
        self._task = self._session.start(self._keep(), self._leave)

    async def _keep(self) -> None:
        while True:
            await _wait(self._due, min(self._lease_s / HEARTBEATS_PER_LEASE, HEARTBEAT_MAX_S))
            self._due.clear()
            try:
                await self._renew(self._lease_s / 2)
                self._outage.ended()
            except OperationError as error:
                self._outage.failed(error)

    async def _renew(self, within_s: float = math.inf) -> None:
        async with self._sending:
            if self._state.replaceable and self._task is not None and not self._task.done():
                self._state = self._new_membership()
            state, sent_s = self._state, time.monotonic()
            if state.ended:
                return
            try:
                state.renewed(grant_of(await self._send(state, within_s)), sent_s)
            except MissingError as error:
                log.warning(
                    "evicted from group %s: %s",
                    self._join.group_id,
                    error.message.partition(";")[0],
                )
                state.end()
            finally:
                self._news.set()

    async def _send(self, state: Membership, within_s: float) -> wire.MemberAssignment:
        call = self._session.call
        if not state.generation:
            self._join.member_id = state.member_id
            return await call(lambda one: ConsumerGroupsStub(one).JoinGroup, self._join)
        request = wire.MemberHeartbeatRequest(
            namespace=self._join.namespace,
            group_id=self._join.group_id,
            member_id=state.member_id,
            released_generation=state.released_generation,
        )
        return await call(
            lambda one: ConsumerGroupsStub(one).HeartbeatGroup, request, within_s=within_s
        )

    async def _leave(self) -> None:
        self._state.end()
        self._news.set()
        request = wire.LeaveMemberRequest(
            namespace=self._join.namespace, group_id=self._join.group_id, member_id=self.member_id
        )
        await self._session.call(lambda one: ConsumerGroupsStub(one).LeaveGroup, request)


def checked_offsets(offsets: Mapping[str, int]) -> dict[str, int]:
    """Return a validated copy of offsets, with plain integers in place of NumPy's."""
    for name, offset in offsets.items():
        if not (isinstance(name, str) and hasattr(offset, "__index__") and 0 <= offset < 1 << 63):
            raise RejectedError(
                f"invalid offset {name!r}: {offset!r}; a partition is a string, and its offset is "
                "an integer from 0 to 2**63 - 1"
            )
    return {name: operator.index(offset) for name, offset in offsets.items()}


async def _wait(event: asyncio.Event, timeout_s: float) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()
