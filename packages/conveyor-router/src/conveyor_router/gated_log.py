"""Keeps commands out of the Raft log until every member can read them.

A router stops when it meets a command that its release does not know. Each member therefore reports
its command level (`conveyor_raft.router.levels`). Routers of the first release report none, and
commands of that release are proposed without a check.

A newer command is proposed only if every current member, voter or learner, supports it. An
unreachable member counts with its last reported level. A member that has never reported is assumed
to support only what the replicated state already requires. All routers poll, so that a new leader
knows the levels of members that are unavailable when it takes over.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from dataclasses import dataclass

from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients.router_admin import RouterAdminClient
from conveyor_grpc.errors import ControlError, RefusedError
from conveyor_grpc.identity.call_security import CallSecurity
from conveyor_raft.core.types import Member
from conveyor_raft.node import RaftNode
from conveyor_raft.router import Outcome, RouterCommand, RouterState, level_of, levels
from conveyor_raft.router.needed_level import level_in_use
from conveyor_raft.status import NodeEvent

ASK_INTERVAL_S = 10.0
FRESH_S = 1.0
"""How long a member's response is reused without polling again."""
ASK_TIMEOUT_S = 1.0


@dataclass(frozen=True, slots=True)
class _MemberLevel:
    """A member's last response."""

    level: int
    version: str
    at_s: float


class GatedLog:
    """A `RaftPort` that checks the command level before each proposal."""

    def __init__(
        self,
        node: RaftNode[RouterCommand, Outcome, RouterState],
        security: CallSecurity | None = None,
    ) -> None:
        self._node = node
        self._security = security
        self._heard: dict[Member, _MemberLevel] = {}
        self._channel: LeaderChannel | None = None

    @property
    def is_leader(self) -> bool:
        """Whether this node accepts proposals."""
        return self._node.is_leader

    async def state(self) -> RouterState:
        """Return the applied state, which is valid until the next await."""
        return await self._node.state()

    def watch(self) -> AsyncIterator[NodeEvent]:
        """Yield changes of leadership and applied index, until shutdown."""
        return self._node.watch()

    async def propose(self, command: RouterCommand, *, timeout: float | None = None) -> Outcome:
        """Propose a command and wait until it is applied.

        Raises:
            RefusedError: A member does not support the command. The message names it.
            RaftError: As for `RaftNode.propose`.
        """
        await self.check(command)
        return await self._node.propose(command, timeout=timeout)

    async def check(self, command: RouterCommand) -> None:
        """Raise `RefusedError` unless all members support a command."""
        state = await self._node.state()
        level = level_of(command, state)
        if level > levels.FIRST and (why := await self._missing(level, state)):
            parts = command.commands if isinstance(command, RouterCommand.Batch) else (command,)
            kinds = {
                str(getattr(one, "kind", "")) for one in parts if level_of(one, state) == level
            }
            raise RefusedError(f"not all routers support {', '.join(sorted(kinds))}: {why}")

    async def run(self) -> None:
        """Poll the other members periodically, until cancelled."""
        try:
            while True:
                await self._ask_all()
                await asyncio.sleep(ASK_INTERVAL_S)
        finally:
            if self._channel is not None:
                await self._channel.close()

    async def _missing(self, level: int, state: RouterState) -> str:
        """Describe the members that do not support a level. Return "" if all do."""
        in_use = level_in_use(state)
        # Poll only if needed, because an unresponsive member would delay every proposal.
        if level > in_use or any(one.level < level for one in self._heard.values()):
            await self._ask_all()
        found = []
        for member in self._others():
            heard = self._heard.get(member)
            where = f"router {member.node_id} at {member.client_address or member.raft_address}"
            if heard is None and level > in_use:
                found.append(
                    f"{where} has not been reached since this router started; start it, or remove"
                    " it from the cluster"
                )
            elif heard is not None and heard.level < level:
                found.append(f"{where} runs an earlier release ({heard.version}); upgrade it")
        return "; ".join(found)

    def _others(self) -> list[Member]:
        return [one for one in self._node.members if one.node_id != self._node.node_id]

    async def _ask_all(self) -> None:
        """Poll every other member whose last response is not fresh."""
        now_s = asyncio.get_running_loop().time()
        others = self._others()
        self._heard = {one: heard for one, heard in self._heard.items() if one in others}
        asked = [
            one
            for one in others
            if one.client_address
            and (one not in self._heard or self._heard[one].at_s + FRESH_S < now_s)
        ]
        await asyncio.gather(*map(self._ask, asked))

    async def _ask(self, member: Member) -> None:
        address = member.client_address
        if self._channel is None:
            self._channel = LeaderChannel([address], security=self._security)
        self._channel.learn([address])
        admin = RouterAdminClient(self._channel, timeout_s=ASK_TIMEOUT_S)
        with contextlib.suppress(ControlError):
            said = await admin.cluster_status(endpoint=address, brief=True)
            if (said.node_id, said.cluster_id) == (member.node_id, self._node.cluster_id):
                self._heard[member] = _MemberLevel(
                    max(said.command_level, levels.FIRST),
                    said.version,
                    asyncio.get_running_loop().time(),
                )
