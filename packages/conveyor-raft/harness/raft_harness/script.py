"""A cluster that executes script commands. `scripts` documents the commands."""

from __future__ import annotations

import re
from collections.abc import Callable

from conveyor_raft.core.loading import LoadedState, first_state
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.messages import Message
from conveyor_raft.core.output import Output
from conveyor_raft.core.types import Member, NodeId, Proposed, RaftRole, Refused
from conveyor_raft.errors import InvalidChange, InvariantViolation
from conveyor_raft.testing.agreed import States
from conveyor_raft.testing.simulated_node import SimulatedNode
from conveyor_raft.testing.wording import describe_message, describe_output, describe_wire
from raft_harness.script_members import describe_membership, parse_change
from raft_harness.script_network import Offer, Offers, pick, send_rest
from raft_harness.script_nodes import apply_next, found_node
from raft_harness.script_words import (
    describe_node,
    describe_refusal,
    forge_message,
    paper_options,
    unmet_expectations,
)

_NEWS = re.compile(r"  (node \d+ is|(token|read|transfer) \d+) ")


class ScriptError(ValueError):
    """A script command is invalid."""


class Script:
    """One cluster under the commands of one script."""

    def __init__(self) -> None:
        """Begin without a cluster."""
        self._nodes: dict[int, SimulatedNode] = {}
        self._clocks: dict[int, int] = {}
        self._states = States()
        self._wire: list[Message] = []
        self._offers = Offers()
        self._token = 0
        self._lines: list[str] = []
        self._commands: dict[str, Callable[[list[str], dict[str, str]], None]] = {
            "cluster": self._cluster,
            "pass": self._pass,
            "freeze": self._freeze,
            "campaign": self._campaign,
            "wake": self._wake,
            "propose": self._propose,
            "read": self._read,
            "transfer": self._transfer,
            "deliver": self._deliver,
            "copy": self._copy,
            "drop": self._drop,
            "forge": self._forge,
            "write": self._write,
            "report": self._report,
            "fail": self._fail,
            "apply": self._apply,
            "settle": self._settle,
            "peer": self._peer,
            "crash": self._crash,
            "restart": self._restart,
            "forget": self._forget,
            "snapshot": self._snapshot,
            "stream": self._stream,
            "piece": self._piece,
            "break": self._break,
            "spawn": self._spawn,
            "wipe": self._wipe,
            "change": self._change,
            "members": self._members,
            "show": self._show,
            "expect": self._expect,
        }

    def run(self, command: str) -> list[str]:
        """Perform one command and return its transcript.

        Raises:
            ScriptError: there is no such command, or it cannot be performed now.
        """
        name, *words = command.removeprefix("quietly ").split()
        named = dict(word.split("=", 1) for word in words if "=" in word)
        plain = [word for word in words if "=" not in word]
        if name not in self._commands:
            raise ScriptError(
                f"{command!r}: no such command; there are {', '.join(self._commands)}"
            )
        self._lines = []
        try:
            self._commands[name](plain, named)
        except ScriptError as error:
            raise ScriptError(f"{command!r}: {error}") from None
        except (KeyError, IndexError, TypeError, ValueError) as error:
            raise ScriptError(f"{command!r}: {error!r}") from error
        if command.startswith("quietly "):
            self._lines = [line for line in self._lines if _NEWS.match(line)]
        return self._lines or ["nothing happens"]

    # ------------------------------------------------------------------ commands

    def _cluster(self, words: list[str], named: dict[str, str]) -> None:
        ids = range(1, int(words[0]) + 1)
        members = tuple(Member(NodeId(node), f"node-{node}:1") for node in ids)
        ahead = bool(int(named.pop("pipelined", "0")))
        options = paper_options(named)
        for node in ids:
            loaded = first_state(Membership(members))
            self._nodes[node] = found_node(node, options, loaded, self._clocks, pipelined=ahead)
        self._show([], {})

    def _pass(self, words: list[str], _: dict[str, str]) -> None:
        for node_id in [int(word) for word in words[1:]] or list(self._nodes):
            self._clocks[node_id] += int(words[0])
            node = self._nodes[node_id]
            if not node.down:
                node.core.tick(self._clocks[node_id])
                self._take(node)

    def _freeze(self, words: list[str], _: dict[str, str]) -> None:
        for node_id in map(int, words[1:]):
            self._clocks[node_id] += int(words[0])

    def _campaign(self, words: list[str], _: dict[str, str]) -> None:
        node = self._running(words[0])
        if node.core.role in {RaftRole.PRE_CANDIDATE, RaftRole.CANDIDATE}:
            self._clocks[node.node_id] += node.options.election_timeout_min_ms
        self._wake(words, {})

    def _wake(self, words: list[str], _: dict[str, str]) -> None:
        node = self._running(words[0])
        deadline = node.core.next_deadline
        if deadline is not None:
            self._clocks[node.node_id] = max(self._clocks[node.node_id], deadline)
        node.core.tick(self._clocks[node.node_id])
        self._take(node)

    def _propose(self, words: list[str], _: dict[str, str]) -> None:
        node = self._running(words[0])
        self._token += 1
        payloads = [word.encode() for word in words[1:]]
        answer = node.core.propose(payloads, wall_ms=0, token=self._token)
        if isinstance(answer, Proposed):
            self._say(f"token {self._token} is entries {answer.first_index}..{answer.last_index}")
        else:
            self._say(f"token {self._token} is refused: {describe_refusal(answer)}")
        self._take(node)

    def _read(self, words: list[str], _: dict[str, str]) -> None:
        node = self._running(words[0])
        self._token += 1
        node.core.tick(self._clocks[node.node_id])
        refused = node.core.read(token=self._token, lease="lease" in words)
        if refused is not None:
            self._say(f"read {self._token} is refused: {describe_refusal(refused)}")
        self._take(node)

    def _transfer(self, words: list[str], _: dict[str, str]) -> None:
        node = self._running(words[0])
        self._token += 1
        to = NodeId(int(words[1])) if words[1:] else None
        answer = node.core.transfer(to, token=self._token)
        if isinstance(answer, Refused):
            self._say(f"transfer {self._token} is refused: {describe_refusal(answer)}")
        else:
            self._say(f"transfer {self._token} is to node {answer}")
        self._take(node)

    def _deliver(self, words: list[str], named: dict[str, str]) -> None:
        for message in pick(self._wire, words, named):
            self._wire.remove(message)
            self._arrive(message)

    def _copy(self, words: list[str], named: dict[str, str]) -> None:
        for message in pick(self._wire, words, named):
            self._arrive(message)

    def _drop(self, words: list[str], named: dict[str, str]) -> None:
        for message in pick(self._wire, words, named):
            self._wire.remove(message)
            self._say(f"lost {describe_message(message)}")

    def _forge(self, words: list[str], named: dict[str, str]) -> None:
        fields = [f"{name}={value}" for name, value in named.items()]
        self._arrive(forge_message(self._nodes, [*words, *fields]))

    def _fail(self, words: list[str], _: dict[str, str]) -> None:
        node = self._running(words[0])
        self._say(f"write {node.disk.pending[0][0].write_id} of node {node.node_id} fails")
        node.fail_write()
        self._take(node)

    def _write(self, words: list[str], named: dict[str, str]) -> None:
        node = self._running(words[0])
        left = int(named.get("n", "1000"))
        while "at_once" in words and 1 < left <= len(node.disk.pending):
            node.disk.complete()
            left -= 1
        while node.disk.pending and left:
            self._finish_write(node)
            left -= 1

    def _report(self, words: list[str], _: dict[str, str]) -> None:
        node = self._running(words[0])
        self._say(f"node {node.node_id} is told that write {words[1]} is durable")
        node.core.on_written(int(words[1]))
        self._take(node)

    def _apply(self, words: list[str], _: dict[str, str]) -> None:
        self._finish_apply(self._running(words[0]))

    def _settle(self, words: list[str], _: dict[str, str]) -> None:
        chosen = [self._running(word) for word in words] or [
            node for node in self._nodes.values() if not node.down
        ]
        ids = {node.node_id for node in chosen}
        busy = True
        while busy:
            busy = False
            for node in chosen:
                while node.disk.pending:
                    self._finish_write(node)
                    busy = True
                while node.installing is not None or node.applying:
                    self._finish_apply(node)
                    busy = True
            for message in list(self._wire):
                if message.sender in ids and message.to in ids:
                    self._wire.remove(message)
                    self._arrive(message)
                    busy = True

    def _peer(self, words: list[str], _: dict[str, str]) -> None:
        node = self._running(words[0])
        node.core.on_peer(NodeId(int(words[1])), up={"up": True, "down": False}[words[2]])
        self._take(node)

    def _crash(self, words: list[str], named: dict[str, str]) -> None:
        node = self._running(words[0])
        kept = int(named.get("kept", "0"))
        lost = max(0, len(node.disk.pending) - kept)
        node.crash(kept)
        self._wire = [message for message in self._wire if message.to != node.node_id]
        self._say(f"node {node.node_id} crashes; {lost} of its writes are lost")

    def _restart(self, words: list[str], _: dict[str, str]) -> None:
        node = self._nodes[int(words[0])]
        node.start(self._clocks[node.node_id])
        self._show(words, {})
        self._take(node)

    def _forget(self, words: list[str], _: dict[str, str]) -> None:
        node = self._nodes[int(words[0])]
        if not node.down:
            raise ValueError(f"node {words[0]} runs; only a disk at rest can be found damaged")
        node.disk.lose_tail(int(words[1]), vote=True)
        self._say(f"the disk of node {node.node_id} ends at {node.disk.last_index} now")

    def _snapshot(self, words: list[str], _: dict[str, str]) -> None:
        node = self._running(words[0])
        captured = node.capture_snapshot()
        node.store_snapshot(captured)
        self._say(f"node {node.node_id} has a snapshot at {captured.meta.index}")
        self._take(node)

    def _stream(self, words: list[str], _: dict[str, str]) -> None:
        for offer in self._offers.end(words):
            message, peer = offer.send.message, self._nodes[offer.send.peer]
            self._say(f"{send_rest(peer, offer)}: {describe_message(message)}")
            peer.receive_snapshot(message, offer.state)
            self._take(peer)
            self._end_stream(offer, delivered=True)

    def _piece(self, words: list[str], _: dict[str, str]) -> None:
        first, length = map(int, words[1:])
        self._say(self._offers.send_piece(self._nodes, words[:1], first, length))

    def _break(self, words: list[str], _: dict[str, str]) -> None:
        for offer in self._offers.end(words):
            send = offer.send
            self._say(f"the stream of snapshot {send.meta.index} to node {send.peer} breaks")
            self._end_stream(offer, delivered=False)

    def _spawn(self, words: list[str], named: dict[str, str]) -> None:
        options = paper_options(named)
        node_id = int(words[0])
        if node_id in self._nodes:
            raise ValueError(f"there is a node {node_id} already")
        self._nodes[node_id] = found_node(node_id, options, LoadedState(), self._clocks)

    def _wipe(self, words: list[str], _: dict[str, str]) -> None:
        node_id = int(words[0])
        before = self._nodes[node_id]
        life = before.identity.incarnation + b"'"
        self._nodes[node_id] = found_node(
            node_id, before.options, LoadedState(), self._clocks, incarnation=life
        )
        self._wire = [message for message in self._wire if message.to != node_id]
        self._say(f"node {node_id} begins again with an empty disk")

    def _change(self, words: list[str], named: dict[str, str]) -> None:
        node = self._running(words[0])
        self._token += 1
        try:
            change = parse_change(self._nodes, named)
            answer = node.core.change_membership(change, token=self._token)
        except InvalidChange as error:
            self._say(f"token {self._token} is refused: {error}")
            return
        end = f"refused: {describe_refusal(answer)}" if isinstance(answer, Refused) else "begun"
        self._say(f"token {self._token} is {end}")
        self._take(node)

    def _members(self, words: list[str], _: dict[str, str]) -> None:
        for node in [self._nodes[int(word)] for word in words] or self._nodes.values():
            members = describe_membership(node.core.membership)
            self._say(f"node {node.node_id}: {members}")

    def _show(self, words: list[str], _: dict[str, str]) -> None:
        for node in [self._nodes[int(word)] for word in words] or self._nodes.values():
            self._say(f"node {node.node_id}: {describe_node(node)}")

    def _expect(self, words: list[str], named: dict[str, str]) -> None:
        unmet = unmet_expectations(self._nodes[int(words[0])], named)
        if unmet:
            raise ScriptError(f"node {words[0]}: {'; '.join(unmet)}")
        self._say("so it is")

    # ------------------------------------------------------------------ what happens

    def _say(self, line: str) -> None:
        self._lines.append(line)

    def _running(self, word: str) -> SimulatedNode:
        node = self._nodes[int(word)]
        if node.down:
            raise ValueError(f"node {word} is down")
        return node

    def _take(self, node: SimulatedNode) -> None:
        out: Output = node.take()
        for line in describe_output(node.node_id, out):
            self._say(f"  {line}")
        self._wire.extend(out.messages)
        stored = node.disk.snapshot
        for send in out.send_snapshot:
            assert stored is not None
            self._offers.add(node.node_id, send, stored.state)

    def _arrive(self, message: Message) -> None:
        self._say(describe_message(message))
        node = self._nodes[message.to]
        if node.down:
            self._say(f"  node {message.to} is down")
            return
        try:
            node.core.step(message)
        except InvariantViolation as violation:
            node.crash(0)
            self._say(f"  node {node.node_id} stops: {violation}")
            return
        self._take(node)

    def _finish_write(self, node: SimulatedNode) -> None:
        released = node.complete_write()
        self._say(f"write {node.disk.completed} of node {node.node_id} is durable")
        for message in released:
            self._say(f"  sends {describe_wire(message)}")
        self._wire.extend(released)
        self._take(node)

    def _finish_apply(self, node: SimulatedNode) -> None:
        self._lines += apply_next(node, self._states)
        if not node.down:
            self._take(node)

    def _end_stream(self, offer: Offer, *, delivered: bool) -> None:
        node, send = self._nodes[offer.sender], offer.send
        node.core.on_snapshot_sent(send.peer, send.session, delivered=delivered)
        self._take(node)
