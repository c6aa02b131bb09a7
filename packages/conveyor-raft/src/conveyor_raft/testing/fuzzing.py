"""Fuzz a simulated cluster with messages that no correct node would send.

    python -m conveyor_raft.testing.fuzzing --minutes 60 --seed 1
    python -m conveyor_raft.testing.fuzzing --case 17

Each case injects messages into a simulated cluster with faults (`world`) and checks all invariants
after each event. The guarantees are:

* A foreign envelope has no effect. It is foreign if it is from another cluster or protocol, for
another node, or from the node itself. The same holds for another incarnation of a member, except
for messages of a leader and removal notices. Each envelope passes through the real codec and
filter, and must leave the core's state and output unchanged.
* Replaying an old message to its recipient violates no invariant, in any term or incarnation.
* Votes, acknowledgements and requests from non-members are ignored, even if they respond to a
request that was sent to a member.
* Corrupted bytes raise `Corrupt` or protobuf's `DecodeError`, or decode to a well-formed message.
* A well-formed false message from a member is outside Raft's fault model and may violate any
guarantee, but may raise only this package's errors. It is tested on a disposable copy of a node.

A failing case is printed with the command that replays it.
"""

from __future__ import annotations

import argparse
import copy
import signal
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from google.protobuf.message import DecodeError

from conveyor_raft.core.frames import decode_frames, encode_frames
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.messages import (
    AppendAck,
    AppendConflict,
    AppendEntries,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    Message,
    NotMember,
    PreVote,
    PreVoteReply,
    ReadReply,
    ReadRequest,
    RequestVote,
    VoteReply,
)
from conveyor_raft.core.raft_core import RaftCore
from conveyor_raft.core.types import Incarnation, LogId, LogIndex, NodeId, Term
from conveyor_raft.errors import Corrupt, RaftError
from conveyor_raft.storage.snapshots import decode_meta
from conveyor_raft.testing.chance import Chance
from conveyor_raft.testing.mutations import FOREIGN, OTHER_LIVES, change_fields, damage
from conveyor_raft.testing.running import run_seed, run_world
from conveyor_raft.testing.simulated_node import SimulatedNode
from conveyor_raft.testing.violated import Violated
from conveyor_raft.testing.world import World
from conveyor_raft.transport.codec import (
    decode_answer,
    decode_message,
    decode_traces,
    encode_greeting,
    encode_message,
)
from conveyor_raft.transport.service import refuse
from conveyor_raft.wire import raft_pb2 as pb

_OF_ANY_LIFE = (AppendEntries, Heartbeat, InstallSnapshot, NotMember)
_KEPT = 512
_STRANGER = NodeId(99)
_LIES_AT_ONCE = 8
_FORGED = 0.1
_EVERY_MS = 20
_EVENTS = 2_000
_CASE_SECONDS_MAX = 60


class FuzzedWorld(World):
    """A world that records its messages and injects variants. `tried` counts them."""

    def __init__(self, seed: int) -> None:
        """Start injecting immediately."""
        super().__init__(seed)
        self.tried: Counter[str] = Counter()
        self._remembered: list[Message] = []
        self._sent = 0
        self._dice = Chance.named(seed, "fuzzing")
        self._attacks: tuple[Callable[[], None], ...] = (
            self._foreign,
            self._again,
            self._stranger,
            self._damaged,
            self._lies,
        )
        self._attack()

    def _send(self, node: SimulatedNode, messages: list[Message]) -> None:
        for message in messages:
            self._sent += 1
            if message.to not in self.nodes:
                self.invariants.on_release(node, message)  # There is no recipient.
            elif len(self._remembered) < _KEPT:
                self._remembered.append(message)
            else:  # Reservoir sampling keeps each message with equal probability.
                at = self._dice.randrange(self._sent)
                if at < _KEPT:
                    self._remembered[at] = message
            if self._dice.random() < _FORGED:
                self._forge_answer(node, message)
        super()._send(node, [message for message in messages if message.to in self.nodes])

    def _attack(self) -> None:
        if not self.knobs.client_every_ms:  # The cluster must now converge.
            return
        self.at(1 + self._dice.randrange(2 * _EVERY_MS), self._attack)
        if self._remembered:
            self._dice.choice(self._attacks)()

    def _target(self, message: Message) -> SimulatedNode | None:
        """Return a message's recipient if it is running."""
        node = self.nodes[message.to]
        return None if node.down or node.node_id in self.paused else node

    # ------------------------------------------------------------------ the attacks

    def _foreign(self) -> None:
        message = self._dice.choice(self._remembered)
        node = self._target(message)
        if node is None:
            return
        sent = node.identity._replace(node_id=message.sender, incarnation=message.incarnation)
        greeting = encode_greeting(sent, node.identity.node_id, message.to_incarnation)
        change = self._dice.choice((*FOREIGN, *OTHER_LIVES))
        change(greeting, self._dice)
        self.tried["foreign"] += 1
        if refuse(greeting, node.identity) is not None:
            self.tried["refused"] += 1
            return
        foreign = decode_message(_again_from_bytes(encode_message(message)), greeting)
        membership = node.core.membership
        member = None if membership is None else membership.get(foreign.sender)
        any_life = member is None or not member.incarnation
        if change in OTHER_LIVES and (any_life or isinstance(foreign.body, _OF_ANY_LIFE)):
            return
        with_it, without_it = fork(node.core), fork(node.core)
        with_it.step(foreign)
        if _standing(with_it) != _standing(without_it):
            raise Violated(
                "foreign messages change nothing",
                f"{change.__name__.strip('_')}: {foreign} moved node {node.node_id}",
            )
        node.core.step(foreign)

    def _again(self) -> None:
        message = self._dice.choice(self._remembered)
        self.tried["again"] += 1
        self.at_node(self._dice.randrange(50), self._deliver, self.nodes[message.to], message)

    def _stranger(self) -> None:
        node = self.nodes[self._dice.choice(self.ids)]
        if node.down or node.node_id in self.paused:
            return
        core, dice = node.core, self._dice
        last = LogId(LogIndex(core.last_id.index + dice.randint(-3, 3)), core.term)
        session = dice.randint(0, 9)
        body: Any = dice.choice(
            (
                VoteReply(granted=True),
                PreVoteReply(True, Term(core.term + 1), dice.randint(0, 9)),
                AppendAck(session, last.index),
                AppendConflict(session, last.index, core.term, LogIndex(1)),
                HeartbeatReply(session, dice.randint(0, 99)),
                ReadRequest(dice.randint(0, 1 << 53), suspect=dice.random() < 0.5),
                ReadReply(dice.randint(0, 1 << 53), LogIndex(0)),
                PreVote(last, Term(core.term + 1), dice.randint(0, 9)),
                RequestVote(last),
            )
        )
        term = Term(core.term + (dice.randint(0, 1) if isinstance(body, RequestVote) else 0))
        self.tried["stranger"] += 1
        self.at_node(0, self._deliver, node, _of_stranger(node, term, body))

    def _forge_answer(self, node: SimulatedNode, message: Message) -> None:
        """Send a positive response from a non-member to a request meant for a member."""
        answer: Any = None
        match message.body:
            case RequestVote():
                answer = VoteReply(granted=True)
            case PreVote() as asked:
                answer = PreVoteReply(True, asked.term, asked.round)
            case AppendEntries() as append:
                answer = AppendAck(
                    append.session,
                    append.frames[-1].last_index if append.frames else append.prev.index,
                )
            case Heartbeat() as heartbeat:
                answer = HeartbeatReply(heartbeat.session, heartbeat.beat)
            case ReadRequest() as request:
                answer = ReadReply(request.batch, LogIndex(0))
        if answer is not None:
            self.tried["forged"] += 1
            forged = _of_stranger(node, message.term, answer)
            self.at_node(self._dice.randrange(5), self._deliver, node, forged)

    def _damaged(self) -> None:
        dice = self._dice
        messages = [dice.choice(self._remembered) for _ in range(dice.randint(1, 3))]
        packet = pb.Packet(messages=map(encode_message, messages)).SerializeToString()
        self.tried["damaged"] += 1
        for wire in decode_anything(damage(packet, dice), self.tried):
            self._lie(wire)
        frames = messages[0].body.frames if isinstance(messages[0].body, AppendEntries) else ()
        decode_anything(damage(encode_frames(frames), dice), self.tried)

    def _lies(self) -> None:
        for _ in range(_LIES_AT_ONCE):
            wire = encode_message(self._dice.choice(self._remembered))
            change_fields(wire, self._dice, self._dice.randint(1, 3))
            self._lie(wire)

    def _lie(self, wire: pb.Message) -> None:
        """Deliver a false message to a copy of a node."""
        original = self._dice.choice(self._remembered)
        node = self._target(original)
        if node is None:
            return
        sent = node.identity._replace(node_id=original.sender, incarnation=original.incarnation)
        greeting = encode_greeting(sent, node.identity.node_id, node.identity.incarnation)
        core = fork(node.core)
        self.tried["lies"] += 1
        try:
            core.step(decode_message(wire, greeting))
            out = core.take()
            for sent_message in out.messages:
                encode_message(sent_message)
        except RaftError as error:
            self.tried[f"lies: {type(error).__name__}"] += 1


# ---------------------------------------------------------------------- encoded messages


def decode_anything(data: bytes, tried: Counter[str]) -> list[pb.Message]:
    """Pass bytes to every decoder and return the messages of the decoded packet.

    Only `Corrupt` and protobuf's `DecodeError` are acceptable errors.
    """
    for name, decode in _DECODERS:
        try:
            decode(data)
        except (Corrupt, DecodeError):
            tried[f"no {name}"] += 1
        else:
            tried[f"{name} all the same"] += 1
    try:
        packet = pb.Packet.FromString(data)
    except DecodeError:
        tried["no packet"] += 1
        return []
    good = []
    for wire in packet.messages:
        try:
            decode_message(wire, packet.greeting)
            decode_traces(wire)
        except Corrupt:
            tried["no message"] += 1
        else:
            tried["message all the same"] += 1
            good.append(wire)
    return good


def fork(core: RaftCore) -> RaftCore:
    """Return a copy of a core that shares only immutable data with it."""
    shared: list[Any] = core.frames(core.first_index, core.last_id.index)
    shared += [membership for _, membership in core.configurations]
    return copy.deepcopy(core, {id(one): one for one in shared})


def _of_stranger(node: SimulatedNode, term: Term, body: Any) -> Message:
    cluster_id, node_id, _ = node.identity
    return Message(cluster_id, _STRANGER, Incarnation(b"stranger"), node_id, term, body)


def _standing(core: RaftCore) -> tuple[Any, ...]:
    """Return the observable state and output of a core."""
    return (
        (core.term, core.voted_for, core.role, core.leader_id, core.next_deadline),
        (core.first_index, core.last_id, core.commit_index, core.applied_index),
        (core.membership, core.snapshot, core.is_suspect, core.transfer_target),
        [(peer, one.match, one.next, one.session) for peer, one in core.progress.items()],
        core.take(),
    )


def _again_from_bytes(wire: pb.Message) -> pb.Message:
    return pb.Message.FromString(wire.SerializeToString())


def _decode_answer(data: bytes) -> None:
    decode_answer(pb.HelloReply.FromString(data))


_DECODERS: tuple[tuple[str, Callable[[bytes], Any]], ...] = (
    ("frame", decode_frames),
    ("membership", Membership.decode),
    ("snapshot's description", decode_meta),
    ("answer to Hello", _decode_answer),
    ("greeting", pb.Greeting.FromString),
)


# ---------------------------------------------------------------------- cases


def run_case(case: int, tried: Counter[str]) -> str:
    """Run one case and return its failure, if any."""
    world = FuzzedWorld(case)
    result = run_seed(case, events=_EVENTS, world=world)
    tried.update(world.tried)
    tried["events"] += result.events
    return result.failure


@contextmanager
def _bounded() -> Iterator[None]:
    """Fail a case that exceeds its CPU time limit."""

    def give_up(*_: object) -> None:
        raise TimeoutError(f"the case has taken {_CASE_SECONDS_MAX} s of CPU and does not end")

    before = signal.signal(signal.SIGVTALRM, give_up)
    signal.setitimer(signal.ITIMER_VIRTUAL, _CASE_SECONDS_MAX)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, before)


def run_cases(first: int, minutes: float) -> tuple[int, list[int], Counter[str]]:
    """Run cases until the time limit; return their count, failures and counters."""
    tried: Counter[str] = Counter()
    failed: list[int] = []
    start = shown = time.monotonic()
    case = first
    while case == first or time.monotonic() < start + 60 * minutes:
        with _bounded():
            failure = run_case(case, tried)
        if failure:
            failed.append(case)
            print(f"case {case}: {failure}\n  replay: {_COMMAND} --case {case}")
        case += 1
        if time.monotonic() > shown + 10:
            shown = time.monotonic()
            seconds = shown - start
            print(
                f"{seconds:.0f} s: {case - first} cases, {tried['events']:,} events,"
                f" {len(failed)} failed",
                file=sys.stderr,
                flush=True,
            )
    return case - first, failed, tried


_COMMAND = "python -m conveyor_raft.testing.fuzzing"


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command and return 1 if a guarantee was violated."""
    parser = argparse.ArgumentParser(prog=_COMMAND)
    parser.add_argument("--minutes", type=float, default=1.0, help="how long to go on")
    parser.add_argument("--seed", type=int, default=0, help="the first case")
    parser.add_argument("--case", type=int, help="run this case alone, and show where it fails")
    arguments = parser.parse_args(argv)
    if arguments.case is not None:
        run_world(FuzzedWorld(arguments.case), _EVENTS)
        print(f"case {arguments.case}: everything was as promised")
        return 0
    cases, failed, tried = run_cases(arguments.seed, arguments.minutes)
    print(f"{cases} cases from {arguments.seed} on, {len(failed)} failed")
    print("  " + ", ".join(f"{name} {count:,}" for name, count in sorted(tried.items())))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
