"""The follower's side of proposal forwarding. It reads no clock and performs no I/O.

The follower sends a batch of commands to the leader of one term, which replies with the index at
which it appended them. The follower takes the results from its own state machine when it applies
those entries, so results need no encoding and a local read sees the write.

Invariants:

* At most one batch awaits its reply. It is retransmitted with the same number and only within its
  term, so the leader can deduplicate it (`receiver`).
* A command returns to the queue only on proof that it will never be applied: the leader refused its
  batch, or an entry of a later term was committed and the command is not in the log before it.
* Only a queued command fails with `RejectedError`. Any other fails with `UnknownOutcome`.
* No command goes to a new leader while an earlier one is undecided, which preserves their order.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from conveyor_raft.config import RaftConfig
from conveyor_raft.core.frames import LENGTH_BYTES, Frame
from conveyor_raft.core.messages import Forward, ForwardReply
from conveyor_raft.core.types import EntryKind, Term
from conveyor_raft.errors import PayloadTooLarge, RaftError, ShuttingDown, UnknownOutcome
from conveyor_raft.requests.proposal_queue import Proposals
from conveyor_raft.requests.waiters import ResultFuture, fail

_QUEUED_SHARE = 0.8
"""The share of `propose_timeout_ms` after which a queued command is rejected.

The rejection must precede the caller's timeout, which reports an unknown outcome.
"""


class _Command(NamedTuple):
    payload: bytes
    future: ResultFuture
    proposed_ms: int


@dataclass(slots=True)
class _Batch:
    number: int
    term: Term
    commands: list[_Command]
    sent_ms: int
    first_index: int = 0
    """The index of the first remaining command, or 0 until the leader replies."""
    maybe_applied: bool = False
    """Whether an entry equal to the first command was committed before the reply arrived."""


class ForwardSender:
    """The commands that wait for a leader or for their entries. Its length is their number.

    `stream` is a random number that distinguishes this run of the node from earlier ones.
    """

    def __init__(self, config: RaftConfig, stream: int) -> None:
        self.config = config
        self._stream = stream
        self._queue: deque[_Command] = deque()
        self._sent: deque[_Batch] = deque()
        self._count = self._bytes = 0
        self._number = 0
        self._retry_ms = 0
        self._committed = 0

    def __len__(self) -> int:
        return self._count

    def add(self, proposals: Proposals, now_ms: int) -> bool:
        """Queue commands, or return False if they do not fit."""
        payloads, futures, _ = proposals
        count, size = self._count + len(payloads), self._bytes + sum(map(len, payloads))
        if count > self.config.max_uncommitted_entries or size > self.config.max_uncommitted_bytes:
            return False
        self._count, self._bytes = count, size
        self._queue.extend(_Command(*pair, now_ms) for pair in zip(payloads, futures, strict=True))
        return True

    def next_request(self, term: Term, now_ms: int) -> Forward | None:
        """Return the request that is due for the leader of `term`, if any."""
        sent = self._sent
        if now_ms < self._retry_ms or (sent and sent[-1].term != term):
            return None
        if not sent or sent[-1].first_index:
            if not (commands := self._take()):
                return None
            self._number += 1
            sent.append(_Batch(self._number, term, commands, now_ms))
        back_off_ms = (now_ms - sent[-1].sent_ms) // 2
        self._retry_ms = now_ms + 2 * self.config.heartbeat_interval_ms + back_off_ms
        return Forward(self._stream, self._number, tuple(one.payload for one in sent[-1].commands))

    def next_local(self) -> Proposals | None:
        """Remove and return the next commands for this node's own log, now that it leads."""
        if self._sent or not (commands := self._take()):
            return None
        payloads = [one.payload for one in commands]
        return Proposals(payloads, self._release(commands), [None] * len(commands))

    def on_reply(self, reply: ForwardReply) -> None:
        """Record where the leader appended the batch, or queue it again if it was refused."""
        if not self._sent or (reply.stream, reply.number) != (self._stream, self._sent[-1].number):
            return
        batch = self._sent[-1]
        if batch.first_index:
            return
        if reply.first_index:
            batch.first_index, self._retry_ms = reply.first_index, 0
            if batch.first_index <= self._committed:
                self._lose(self._sent.pop(), "the leader's reply arrived after the entry")
            return
        for command in reversed(self._sent.pop().commands):
            if (size := len(command.payload)) > reply.max_payload_bytes:
                fail(self._release([command]), PayloadTooLarge(size, reply.max_payload_bytes))
            else:
                self._queue.appendleft(command)

    def on_committed(self, frames: Sequence[Frame]) -> dict[int, list[ResultFuture]]:
        """Return the futures of frames that are about to be applied, by each frame's first index.

        While any command is pending, every committed frame must be passed here.
        """
        found: dict[int, list[ResultFuture]] = {}
        sent = self._sent
        for frame in frames:
            self._committed = frame.last_index
            if sent and frame.term > sent[0].term:
                self._end_term()
            if not sent or frame.term != sent[0].term or frame.kind is not EntryKind.COMMAND:
                continue
            batch = sent[0]
            if not batch.first_index:
                batch.maybe_applied |= batch.commands[0].payload in frame.payloads()
            elif batch.first_index == frame.first_index:  # A frame never spans two proposals.
                found[frame.first_index] = self._release(batch.commands[: frame.count])
                del batch.commands[: frame.count]
                batch.first_index += frame.count
                if not batch.commands:
                    sent.popleft()
        return found

    def expire(self, now_ms: int, rejection: Callable[[], RaftError], *, has_leader: bool) -> None:
        """Fail the commands that have waited too long."""
        timeout_ms, queue, sent = self.config.propose_timeout_ms, self._queue, self._sent
        while queue and now_ms - queue[0].proposed_ms >= timeout_ms * _QUEUED_SHARE:
            fail(self._release([queue.popleft()]), rejection())
        while sent and now_ms - sent[0].sent_ms >= timeout_ms:
            if has_leader and sent[0].first_index:
                break  # The log will decide it.
            self._lose(sent.popleft(), "the leader stopped responding")

    def lose_sent(self, reason: str) -> None:
        """Fail the commands that were sent, because this node will not see their entries."""
        while self._sent:
            self._lose(self._sent.popleft(), reason)

    def reject_queued(self, error: RaftError) -> None:
        """Fail the commands that no leader has."""
        fail(self._release(self._queue), error)
        self._queue.clear()

    def abandon(self, reason: str) -> None:
        """Fail all commands because the node is stopping."""
        self.lose_sent(reason)
        self.reject_queued(ShuttingDown(reason))

    def _end_term(self) -> None:
        """Decide the sent batches, now that no more entries of their term can be committed."""
        self._retry_ms = 0
        while self._sent:
            batch = self._sent.pop()
            if batch.maybe_applied and not batch.first_index:
                self._lose(batch, "the leader changed before it replied")
            else:
                self._queue.extendleft(reversed(batch.commands))

    def _take(self) -> list[_Command]:
        """Dequeue one batch, dropping the commands whose callers have stopped waiting."""
        commands: list[_Command] = []
        queue, room = self._queue, self.config.max_batch_bytes
        while queue and (not commands or len(queue[0].payload) <= room):
            command = queue.popleft()
            if command.future.done():
                self._release([command])
            else:
                commands.append(command)
                room -= len(command.payload) + LENGTH_BYTES
        return commands

    def _lose(self, batch: _Batch, reason: str) -> None:
        error = UnknownOutcome(
            f"the command was forwarded, but {reason}", batch.first_index or None, batch.term
        )
        fail(self._release(batch.commands), error)

    def _release(self, commands: Sequence[_Command]) -> list[ResultFuture]:
        """Stop counting commands, and return their futures."""
        self._count -= len(commands)
        self._bytes -= sum(len(one.payload) for one in commands)
        return [one.future for one in commands]
