"""Simulated clients that propose commands, usually to the leader, and record the results.

Some calls are attempted once. Others use a session and are retried until they get a response. Every
payload is unique so that results can be attributed. The wall-clock time of a proposal may jump by
an hour in either direction, because correctness must not depend on it.

At the end of a run, the history must be linearizable, in log order (the witness) or in another
order. A call without a response took effect at its log index or never. After each attempt, a
session client sees the error that `ClientSession` would raise; an attempt that was reported to have
no effect must have had none.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from conveyor_raft.client_session import told
from conveyor_raft.core.types import Applied, Outcome, Proposed, RaftRole, ReadOutcome, ReadReady
from conveyor_raft.errors import CommandRejected, RaftError, RejectedError, UnknownOutcome
from conveyor_raft.machines.session_commands import InSession, OpenSession
from conveyor_raft.testing.chance import Chance
from conveyor_raft.testing.histories import Operation, StateMachineModel
from conveyor_raft.testing.hosted import Account, HostedMachine, Stamped, session_layer
from conveyor_raft.testing.linearizability import Answer, check, check_by_search
from conveyor_raft.testing.simulated_node import SimulatedNode
from conveyor_raft.testing.violated import Violated
from conveyor_raft.testing.world import World

_WALL_START_MS = 1_700_000_000_000
_WALL_JUMP_MS = 3_600_000
_IN_SESSION = 0.3
_BACK_OFF_MAX = 8
_TTLS_MS = (300, 1_000_000, 10_000_000)  # Unique after adding a number below a million.
_EXPIRED = ("refused", "session_expired")
# Results need not be hashable.
_NEVER = (("refused", "session_answered"), ("refused", "session_full"))
_SEARCH_EVERY_SEEDS = 10
_SEARCH_STEPS_MAX = 20_000


@dataclass(slots=True)
class Call:
    """One call. `returned` is None until the response; `read_at` is a read's index."""

    number: int
    command: Any
    invoked: int
    result: Any = None
    returned: int | None = None
    attempts: int = 0
    caller: SessionClient | None = None
    read_at: int | None = None


class SessionClient:
    """A client that makes calls in sequence and retries each until it gets a response."""

    __slots__ = ("busy", "call", "number", "session_id", "unanswered")

    def __init__(self) -> None:
        self.session_id: int | None = None
        self.number = 1
        self.call: Call | None = None
        self.busy = False
        self.unanswered = ""

    def may_say(self, error: RaftError) -> RaftError:
        """Return the error that the caller would see if it stopped retrying."""
        known = told(error, self.number, self.unanswered)
        if isinstance(error, UnknownOutcome):
            self.unanswered = error.reason
        return known

    def answered(self, call: Call, result: Any, now: int) -> None:
        """Handle the response to a call or to the request that opens the session."""
        self.busy = False
        if call is not self.call:
            self.session_id, self.number = result, 1
        elif result == _EXPIRED:  # An earlier attempt may have taken effect.
            self.session_id, self.call, self.unanswered = None, None, ""
        else:
            if result in _NEVER:
                raise Violated("exactly once", f"call {call.number} was answered {result[1]}")
            call.result, call.returned = result, now
            self.number, self.call, self.unanswered = self.number + 1, None, ""


class Clients:
    """The clients of a run, which propose until the world's settings stop them."""

    def __init__(self, world: World) -> None:
        """Start proposing immediately."""
        self._world = world
        self._account: Account = world.account
        self._codec = session_layer(world.account)
        self._sessions = [SessionClient() for _ in range(world.knobs.session_clients)]
        self._calls: list[Call] = []
        self._asked: dict[int, Call] = {}
        self._open: dict[int, tuple[int, int, Sequence[Call]]] = {}
        self._without_effect: dict[int, int] = {}
        """The number of attempts of each call that were reported to have no effect."""
        self._token = 0
        self._number = 0
        self._moment = 0
        self._refusals = 1
        self._pauses = world.chance("propose")
        self._seed = self._pauses.getrandbits(64)
        world.clients = self
        self._propose()

    def _propose(self) -> None:
        world = self._world
        knobs = world.knobs
        if not knobs.client_every_ms:
            return
        pause = self._pauses.random() * 2 * knobs.client_every_ms * self._refusals
        world.at(1 + int(pause), self._propose)
        self._refusals = min(2 * self._refusals, _BACK_OFF_MAX)  # Reset on acceptance.
        self._token += 1
        if not world.begins("propose", self._token):
            return
        rng = Chance(self._seed + self._token)  # A separate stream keeps proposals independent.
        target = self._likely_leader(rng)
        if target.down or target.node_id in world.paused:
            return
        calls, payloads = self._draw(1 if rng.random() < 0.7 else rng.randint(2, 8), rng)
        wall_ms = _WALL_START_MS + world.now
        if knobs.wall_jumps:
            wall_ms += rng.randint(-_WALL_JUMP_MS, _WALL_JUMP_MS)
        target.core.tick(world.local(target))
        result = target.core.propose(payloads, wall_ms=wall_ms, token=self._token)
        if isinstance(result, Proposed):
            world.counts["proposed"] += 1
            self._refusals = 1
            world.invariants.outcomes.on_proposed(target, self._token, result, payloads)
            self._open[self._token] = target.node_id, result.first_index, calls
            self._calls += [call for call in calls if call.caller is None]
        else:
            world.counts["refused"] += 1
            world.invariants.outcomes.on_refused(payloads)
            self._release(calls, RejectedError("refused"))
        world.events += 1
        world.after_input(target)
        world.invariants.after_event(target)

    def _draw(self, count: int, rng: random.Random) -> tuple[list[Call], list[bytes]]:
        calls, payloads = [], []
        for _ in range(count):
            self._moment += 1
            caller = None
            if self._sessions and rng.random() < _IN_SESSION:
                caller = rng.choice(self._sessions)
            if caller is None or caller.busy:
                call = self._new_call(rng)
                payload = self._stamp(call)
            else:
                caller.busy = True
                call, payload = self._attempt(caller, rng)
            calls.append(call)
            payloads.append(self._codec.encode_command(payload))
        return calls, payloads

    def _attempt(self, caller: SessionClient, rng: random.Random) -> tuple[Call, Any]:
        if caller.session_id is None:
            self._number += 1
            call = Call(self._number, None, self._moment, caller=caller)
            return call, OpenSession(rng.choice(_TTLS_MS) + self._number)
        if caller.call is None:
            caller.call = self._new_call(rng)
            caller.call.caller = caller
            self._calls.append(caller.call)
        elif caller.call.attempts:
            self._world.counts["session_retries"] += 1
        number = caller.number
        return caller.call, InSession(
            caller.session_id, number, number - 1, self._stamp(caller.call)
        )

    def _new_call(self, rng: random.Random) -> Call:
        self._number += 1
        return Call(self._number, self._account.workload.command(rng, self._number), self._moment)

    def _stamp(self, call: Call) -> Stamped:
        call.attempts += 1
        return Stamped(call.number, call.attempts, self._world.knobs.payload_bytes, call.command)

    def _likely_leader(self, rng: random.Random) -> SimulatedNode:
        nodes = self._world.nodes
        chosen = nodes[rng.choice(self._world.ids)]
        if rng.random() < 0.1:
            return chosen
        newest, term = chosen, 0
        for node in nodes.values():
            if node.core.role is RaftRole.LEADER and not node.down and node.core.term > term:
                newest, term = node, node.core.term
        return newest

    # ------------------------------------------------------------------ responses

    def on_finished(self, token: int, outcome: Outcome) -> None:
        """Handle the outcome of a proposal."""
        if token not in self._open:
            return
        _, first, calls = self._open.pop(token)
        if not isinstance(outcome, Applied):
            self._release(calls, UnknownOutcome("the leader lost its leadership"))
            return
        self._moment += 1
        for index, call in enumerate(calls, first):
            result = self._account.results[index]
            if call.caller is not None:
                if result == _EXPIRED:
                    self._world.counts["sessions_expired"] += 1
                    self._tell(call.caller, call, CommandRejected(_EXPIRED[1], "expired"))
                call.caller.answered(call, result, self._moment)
            else:
                call.result, call.returned = result, self._moment

    def on_asked(self, token: int, rng: random.Random) -> None:
        """Record that a read was requested from a node."""
        question = self._account.workload.question(rng)
        if question is not None:
            self._number += 1
            self._moment += 1
            self._asked[token] = Call(self._number, question, self._moment)

    def on_read(self, node: SimulatedNode, token: int, outcome: ReadOutcome) -> None:
        """Run a read if it is ready, or drop it if it failed."""
        call = self._asked.pop(token, None)
        if call is not None and isinstance(outcome, ReadReady):
            assert isinstance(node.machine, HostedMachine)
            self._moment += 1
            call.result = self._account.workload.answer(node.machine.state, call.command)
            call.returned, call.read_at = self._moment, node.state_index
            self._calls.append(call)

    def on_crash(self, node: SimulatedNode) -> None:
        """Fail the pending proposals of a crashed node with an unknown outcome."""
        for token in [one for one, (owner, *_) in self._open.items() if owner == node.node_id]:
            self._release(self._open.pop(token)[2], UnknownOutcome("the node has ended"))

    def _release(self, calls: Sequence[Call], error: RaftError) -> None:
        """Fail these attempts with the error, so that their clients can retry."""
        for call in calls:
            if call.caller is not None:
                call.caller.busy = False
                self._tell(call.caller, call, error)

    def _tell(self, caller: SessionClient, call: Call, error: RaftError) -> None:
        """Record what the caller learns from an attempt without a result."""
        if call is caller.call and not isinstance(caller.may_say(error), UnknownOutcome):
            self._without_effect[call.number] = call.attempts

    def at_the_end(self) -> None:
        """Check that rejected calls had no effect and that the history is linearizable."""
        workload = self._account.workload
        for number, attempts in self._without_effect.items():
            attempt = self._account.attempts.get(number)
            if attempt is not None and attempt <= attempts:
                raise Violated(
                    "surely without effect",
                    f"the caller of {number} was told so after attempt {attempts}; attempt"
                    f" {attempt} had taken effect at {self._account.executed[number].index}",
                )
        by_itself = isinstance(workload.model(), StateMachineModel)
        history = [self._operation(call, by_itself) for call in self._calls]
        verdict = check(workload.model(), history)
        if not verdict:
            raise Violated("linearizability", verdict.explain())
        self._world.counts["calls"] += len(history)
        if self._world.seed % _SEARCH_EVERY_SEEDS == 0:
            verdict = check_by_search(workload.model(), history, steps_max=_SEARCH_STEPS_MAX)
            if verdict.answer is Answer.VIOLATED:
                raise Violated("witness and search agree", verdict.explain())
            self._world.counts["searched"] += verdict.answer is Answer.LINEARIZABLE

    def _operation(self, call: Call, by_itself: bool) -> Operation:
        """Convert a call to an operation, with its time if the machine is its own model."""
        entry = self._account.executed.get(call.number)
        index = call.read_at if entry is None else entry.index
        return Operation(
            call.number,
            entry if by_itself and entry is not None else call.command,
            call.result,
            call.invoked,
            call.returned,
            self._account.workload.key(call.command),
            index,
            reads=call.read_at is not None,
        )
