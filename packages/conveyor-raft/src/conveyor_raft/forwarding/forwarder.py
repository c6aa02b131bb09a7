"""Connects both sides of proposal forwarding to a node's core and transport."""

from __future__ import annotations

import secrets
import time
from collections import Counter
from collections.abc import Callable, Iterator, Set

from conveyor_raft.config import RaftConfig
from conveyor_raft.core.messages import Forward, ForwardReply
from conveyor_raft.core.raft_core import RaftCore
from conveyor_raft.core.types import NodeId, RaftRole
from conveyor_raft.errors import Busy, RaftError
from conveyor_raft.forwarding.receiver import ForwardReceiver
from conveyor_raft.forwarding.sender import ForwardSender
from conveyor_raft.requests.proposal_queue import Proposals
from conveyor_raft.requests.rejections import Rejections
from conveyor_raft.transport.base import RaftTransport


class Forwarder:
    """The forwarding steps of a driver's turn. `connected` is the driver's live set of peers."""

    def __init__(
        self,
        config: RaftConfig,
        core: RaftCore,
        transport: RaftTransport,
        connected: Set[NodeId],
        counters: Counter[str],
    ) -> None:
        self.sender = ForwardSender(config, secrets.randbits(64))
        self.receiver = ForwardReceiver(core)
        self._core = core
        self._connected = connected
        self._counters = counters
        self._rejections = Rejections(core, NodeId(config.node_id))
        self._is_outdated: Callable[[NodeId], bool] = getattr(
            transport, "lacks_forwarding", lambda peer: False
        )

    @property
    def _leads(self) -> bool:
        return self._core.role is RaftRole.LEADER and self._core.transfer_target is None

    def diverts(self) -> bool:
        """Return whether new commands must go to the sender instead of this node's log."""
        return bool(self.sender) or not self._leads

    def receive(self, *, writable: bool) -> None:
        """Handle the forwarding messages that the core has accepted."""
        core = self._core
        while core.forwarding_inbox:
            message = core.forwarding_inbox.popleft()
            body = message.body
            if isinstance(body, ForwardReply):
                self.sender.on_reply(body)
            elif isinstance(body, Forward) and message.term == core.term:
                reply = self.receiver.on_request(
                    message.sender,
                    body,
                    wall_ms=time.time_ns() // 1_000_000,
                    limit=self.sender.config.max_payload_bytes,
                    writable=writable,
                )
                if reply is not None:
                    core.send_forwarding(message.sender, reply)

    def send(self, now_ms: int) -> Iterator[Proposals]:
        """Send the pending commands to the leader, or yield them if that is this node."""
        core, sender, leader = self._core, self.sender, self._core.leader_id
        if self._leads:
            yield from iter(sender.next_local, None)
        elif leader is not None and leader in self._connected:
            if self._is_outdated(leader):
                error = self._rejections.not_leader()
                error.args = (f"{error}; upgrade that node so that it accepts forwarded commands",)
                sender.reject_queued(error)
            elif (request := sender.next_request(core.term, now_ms)) is not None:
                self._counters["proposals_forwarded"] += len(request.payloads)
                core.send_forwarding(leader, request)
        sender.expire(now_ms, self._rejection, has_leader=self._leads or leader in self._connected)

    def _rejection(self) -> RaftError:
        if (leader := self._core.leader_id) in self._connected:
            return Busy(
                f"the leader, node {leader}, did not accept the command in time; retry after a "
                "delay"
            )
        return self._rejections.not_leader()
