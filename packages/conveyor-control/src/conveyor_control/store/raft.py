"""A `ControlStore` replicated by a Raft group, with one key-value entry per object.

`create` is a compare-and-set from *absent*, so retrying it never overwrites anything. Reads and
listings are linearizable, on followers too, so they are never stale. A write that may have been
appended but is not known to be committed raises `UnknownOutcome`, and only the caller retries it.
"""

from __future__ import annotations

import asyncio
import builtins
from collections.abc import Callable, Iterable
from typing import TypeVar

from conveyor_control.errors import NotTheLeader, StoreUnavailable, UnknownOutcome
from conveyor_control.store.base import ControlStore, check_object
from conveyor_raft import errors
from conveyor_raft.core.types import Member
from conveyor_raft.machines.key_value import (
    KeyValueCommand,
    KeyValueResult,
    KeyValueState,
    KeyValueStateMachine,
)
from conveyor_raft.node import RaftNode

T = TypeVar("T")

_PAUSE_SECONDS = 0.02


class RaftStore:
    """A `ControlStore` on a Raft node with a `KeyValueStateMachine`. The caller owns the node."""

    def __init__(
        self,
        node: RaftNode[KeyValueCommand, KeyValueResult, KeyValueState],
        *,
        leader_store: Callable[[Member], ControlStore | None] | None = None,
        timeout: float = 10.0,
    ) -> None:
        """Store objects in `node`, with a timeout of `timeout` seconds per call.

        Only the leader can write. On a follower, a write is forwarded to the store that
        `leader_store(leader)` returns, such as `RemoteStore.led_by`, and that store's timeout
        applies. Without `leader_store`, the write raises `NotTheLeader`.
        """
        self._node = node
        self._leader_store = leader_store
        self._timeout = timeout

    async def create(self, key: str, body: bytes) -> bool:
        """Create an object if it is absent. Return True if this call created it."""
        check_object(key, body)
        command = KeyValueCommand.compare_and_set(key, None, bytes(body))
        deadline = asyncio.get_running_loop().time() + self._timeout
        while True:
            try:
                return (await self._node.propose(command, timeout=_left(deadline))).changed
            except errors.PayloadTooLarge as error:
                raise ValueError(f"{key}: {error}") from error
            except errors.RejectedError as error:
                if (there := await self._elsewhere(error, deadline)) is not None:
                    return await there.create(key, body)
            except errors.RaftError as error:
                raise UnknownOutcome(f"{key}: {error}") from error

    async def read(self, key: str) -> bytes | None:
        """Return an object's contents, or None if it does not exist."""
        return await self._read(lambda state: state.get(key))

    async def list(self, prefix: str) -> builtins.list[str]:
        """Return the keys that start with `prefix`, sorted. The result is never stale."""
        return await self._read(lambda state: [key for key, _ in state.prefix(prefix)])

    async def delete(self, keys: Iterable[str]) -> None:
        """Delete objects, ignoring those that do not exist."""
        names = builtins.list(keys)
        deadline = asyncio.get_running_loop().time() + self._timeout
        commands = [KeyValueCommand.delete(key) for key in names]
        outcomes: builtins.list[KeyValueResult | errors.RaftError] | None = None
        while outcomes is None:
            try:
                outcomes = await self._node.propose_many(commands, timeout=_left(deadline))
            except errors.RejectedError as error:
                if (there := await self._elsewhere(error, deadline)) is not None:
                    await there.delete(names)
                    return
            except errors.RaftError as error:
                raise StoreUnavailable(f"deleting objects: {error}") from error
        if failed := [outcome for outcome in outcomes if isinstance(outcome, errors.RaftError)]:
            raise StoreUnavailable(f"{len(failed)} objects may not have been deleted: {failed[0]}")

    def watch(self, prefix: str) -> asyncio.Event:
        """Return an event that is set whenever this node applies a change under `prefix`."""
        machine: KeyValueStateMachine = self._node.machine
        return machine.signal_prefix(prefix)

    async def _read(self, function: Callable[[KeyValueState], T]) -> T:
        deadline = asyncio.get_running_loop().time() + self._timeout
        while True:
            try:
                return await self._node.read(function, timeout=_left(deadline))
            except errors.RaftError as error:
                if not error.retry_safe or not _left(deadline):
                    raise StoreUnavailable(str(error)) from error
            await asyncio.sleep(_PAUSE_SECONDS)

    async def _elsewhere(self, error: errors.RejectedError, deadline: float) -> ControlStore | None:
        """After a rejected write, return the leader's store, or None to retry locally.

        Raises:
            StoreUnavailable: The write cannot be forwarded, or the timeout has expired.
        """
        leader = self._node.leader_member if isinstance(error, errors.NotLeader) else None
        if leader is not None and leader.node_id != self._node.node_id:
            there = None if self._leader_store is None else self._leader_store(leader)
            if there is None:
                address = leader.client_address
                raise NotTheLeader(str(error), leader.node_id, address) from error
            return there
        if not _left(deadline) or isinstance(error, errors.ShuttingDown):
            raise StoreUnavailable(str(error)) from error
        await asyncio.sleep(_PAUSE_SECONDS)
        return None


def _left(deadline: float) -> float:
    return max(0.0, deadline - asyncio.get_running_loop().time())
