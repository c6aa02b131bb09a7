"""`IsolatedRaftNode`: a `RaftNode` that a busy application cannot stall.

A `RaftNode` shares the application's event loop, and a thread would still share its GIL. While the
application computes or encodes a large message, heartbeats are delayed and the cluster elects
another leader. This node runs Raft in its own process. The state machine stays on the application's
event loop, so readers never see a partly applied entry.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

from conveyor_raft.errors import RaftError, RejectedError
from conveyor_raft.isolated.lifecycle import IsolatedLifecycle
from conveyor_raft.machines.sessions import SessionLayer
from conveyor_raft.network import Peers
from conveyor_raft.node import RaftNode
from conveyor_raft.storage.base import LogStorage
from conveyor_raft.transport.base import RaftTransport

C = TypeVar("C")
R = TypeVar("R")
S = TypeVar("S")


class IsolatedRaftNode(RaftNode[C, R, S]):
    """A `RaftNode` that runs everything except the state machine in a separate process.

    Use it if your application can block its event loop for longer than an election timeout. The API
    is that of `RaftNode`, with these differences:

    * While the application is blocked, committed entries wait to be applied, but Raft continues. A
      leader whose application is blocked for `RaftConfig.application_stall_timeout_ms` transfers
      leadership.
    * `status`, `term` and similar properties can be one heartbeat interval old, or as old as the
      last iteration of the application's event loop.
    * `storage` and `transport` are sent to the Raft process before they are opened, so they must be
      picklable.
    * Rejections such as `NotLeader` arrive through the command's future, even where
      `RaftNode.propose_nowait` raises immediately.
    """

    _life: IsolatedLifecycle[C, R, S]

    @property
    def process_id(self) -> int | None:
        """The ID of the Raft process, or None before the node has started."""
        return self._life.process_id

    async def propose_many(
        self, commands: Sequence[C], *, timeout: float | None = None
    ) -> list[R | RaftError]:
        """Propose several commands in order. See `RaftNode.propose_many`."""
        outcomes = await super().propose_many(commands, timeout=timeout)
        refusals = [one for one in outcomes if isinstance(one, RejectedError)]
        if refusals and len(refusals) == len(outcomes):
            raise refusals[0]
        return outcomes

    def _new_life(
        self,
        state_machine: SessionLayer[C, R, S],
        peers: Peers,
        storage: LogStorage | None,
        transport: RaftTransport | None,
    ) -> IsolatedLifecycle[C, R, S]:
        return IsolatedLifecycle(
            self.config, state_machine, self.network, peers, storage=storage, transport=transport
        )
