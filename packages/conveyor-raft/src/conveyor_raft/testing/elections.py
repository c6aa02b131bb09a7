"""Election invariants that protect a working leader from disruption.

* No disruption: a node that heard from its leader within the minimum election timeout does not
adopt a candidate's term, except in a transfer.
* A pre-vote does not change the receiver's term, vote, role or election timer.
* A campaign starts only after a majority of pre-votes.
* Only a transfer overrides leader stickiness ("loyalty"), and only for the next term.
* A suspect node neither votes nor campaigns.
* A node grants no more pre-votes than it received requests while it had no leader.

These checks keep their own records instead of trusting the cores.
"""

from __future__ import annotations

from collections import Counter
from typing import Any, NamedTuple

from conveyor_raft.core.messages import (
    AppendEntries,
    Heartbeat,
    InstallSnapshot,
    Message,
    PreVote,
    PreVoteReply,
    RequestVote,
    TimeoutNow,
)
from conveyor_raft.core.types import RaftRole
from conveyor_raft.testing.configurations import is_quorum
from conveyor_raft.testing.simulated_node import SimulatedNode
from conveyor_raft.testing.violated import Violated

_OF_LEADERS = frozenset((AppendEntries, Heartbeat, InstallSnapshot))
_QUESTIONS = frozenset((PreVote, RequestVote))


class Heard(NamedTuple):
    """When a node last heard from a leader, by its own clock, and in which run of it."""

    life: int
    leader: int
    local_ms: int


class ElectionRules:
    """Checks the elections of one run."""

    def __init__(self) -> None:
        """Start with no recorded contact."""
        self._heard: dict[int, Heard] = {}
        self._willing: dict[tuple[int, int], set[int]] = {}
        self._called: set[tuple[int, int]] = set()
        self._may_answer: Counter[tuple[int, int, int, int]] = Counter()

    def before_step(self, node: SimulatedNode, message: Message, local_ms: int) -> Any:
        """Capture a node's state before a message, for `after_step`."""
        body, core = message.body, node.core
        if body.__class__ not in _QUESTIONS:
            return None
        if isinstance(body, PreVote):
            if not self._is_loyal(node, message.sender, local_ms):
                self._may_answer[node.node_id, message.sender, body.term, body.round] += 1
            return core.term, core.voted_for, core.role, core.next_deadline
        if isinstance(body, RequestVote) and node.options.check_quorum and not body.forced:
            return core.term if self._is_loyal(node, message.sender, local_ms) else None
        return None

    def after_step(self, node: SimulatedNode, message: Message, local_ms: int, before: Any) -> None:
        """Check the effect of a message."""
        body, core = message.body, node.core
        if body.__class__ in _OF_LEADERS:
            if core.term == message.term and core.leader_id == message.sender:
                self._heard[node.node_id] = Heard(node.life, message.sender, local_ms)
        elif before is None:
            return
        elif isinstance(body, PreVote):
            if (core.term, core.voted_for, core.role, core.next_deadline) != before:
                raise Violated(
                    "asking changes nothing", f"a pre-vote of {message.sender} moved {node.node_id}"
                )
        elif core.term != before:
            raise Violated(
                "no disruption",
                f"candidate {message.sender} moved node {node.node_id} from term {before} to"
                f" {core.term} while it heard its leader",
            )

    def on_release(self, node: SimulatedNode, message: Message) -> None:
        """Check vote requests and responses when they are sent."""
        body = message.body
        if node.disk.suspect and (body.__class__ in _QUESTIONS or getattr(body, "granted", False)):
            raise Violated(
                "a suspect node neither votes nor campaigns",
                f"node {node.node_id} tells node {message.to} {body} in term {message.term}",
            )
        if isinstance(body, PreVoteReply):
            if body.granted:
                self._on_willing(node, message, body)
        elif isinstance(body, TimeoutNow):
            self._called.add((message.to, message.term + 1))
        elif isinstance(body, RequestVote) and body.forced:
            if (node.node_id, message.term) not in self._called:
                raise Violated(
                    "only the leader's wish overrides loyalty",
                    f"node {node.node_id} campaigns in term {message.term} as if it was asked to",
                )
        elif isinstance(body, RequestVote) and node.options.pre_vote:
            willing = self._willing.get((node.node_id, message.term), set())
            core, membership = node.core, node.core.membership
            campaigns = core.role is RaftRole.CANDIDATE and core.term == message.term
            halves = () if membership is None else membership.halves
            if campaigns and not is_quorum(halves, willing | {node.node_id}):
                raise Violated(
                    "nobody enters a term unasked",
                    f"node {node.node_id} campaigns in term {message.term}; only {willing} would"
                    " vote for it",
                )

    def _on_willing(self, node: SimulatedNode, message: Message, reply: PreVoteReply) -> None:
        key = (node.node_id, message.to, reply.term, reply.round)
        self._may_answer[key] -= 1
        if self._may_answer[key] < 0:
            raise Violated(
                "loyalty",
                f"node {node.node_id} would elect {message.to} in term {reply.term}, but it heard"
                " its leader when it was asked",
            )
        self._willing.setdefault((message.to, reply.term), set()).add(node.node_id)

    def _is_loyal(self, node: SimulatedNode, candidate: int, local_ms: int) -> bool:
        heard = self._heard.get(node.node_id)
        return (
            heard is not None
            and heard.life == node.life
            and heard.leader != candidate
            and local_ms < heard.local_ms + node.options.election_timeout_min_ms
        )
