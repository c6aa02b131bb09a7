"""The driver: the single loop that feeds the core and carries out its effects.

The core (`core.raft_core`) makes all decisions, and the driver performs the I/O. One iteration is
called a *turn*, and `_turn` and `_perform` define its order. Messages that need no write are sent
first, committed entries go to the applier, callers and watchers are notified, and the write goes to
the storage writer. Messages that depend on a write are sent once it is durable.

Invariants:

* The driver is the core's only owner. Messages, completed flushes and timers are queued as inputs.
  All queued inputs share one turn, one write and one message per peer.
* Peer messages and completed writes trigger a turn immediately. Proposals arrive in bursts, so they
  wait for the next iteration of the event loop and are batched.
* A proposal costs a future and a list slot, but no task.
* The write is submitted last. The storage thread needs the GIL, so waking it earlier would only
  make it wait for the turn to end.
* Any exception stops the node. None is swallowed.

For the batching, see Ongaro, "Consensus: Bridging Theory and Practice" (2014), §10.2.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections import Counter, deque
from collections.abc import Callable, Coroutine, Sequence
from contextvars import copy_context
from functools import partial
from typing import Any, Generic, TypeVar

from conveyor_raft.config import RaftConfig
from conveyor_raft.core.change import MembershipChange
from conveyor_raft.core.incoming import Pieces
from conveyor_raft.core.loading import LoadedState
from conveyor_raft.core.messages import AppendAck, Message, SnapshotMeta
from conveyor_raft.core.output import Output, SoftState
from conveyor_raft.core.quorum import is_quorum
from conveyor_raft.core.raft_core import RaftCore
from conveyor_raft.core.types import (
    Identity,
    LogIndex,
    Member,
    NodeId,
    Outcome,
    Proposed,
    RaftRole,
)
from conveyor_raft.errors import ShuttingDown
from conveyor_raft.events import EventLog, RaftEvent
from conveyor_raft.forwarding.forwarder import Forwarder
from conveyor_raft.forwarding.receiver import FORWARDED
from conveyor_raft.machines.sessions import SessionLayer
from conveyor_raft.observability.metrics import HeartbeatGaps
from conveyor_raft.observability.observer import Observer
from conveyor_raft.requests.member_changes import MemberChanges
from conveyor_raft.requests.pending_requests import PendingRequests
from conveyor_raft.requests.proposal_queue import ProposalQueue, Proposals
from conveyor_raft.requests.rejections import Rejections
from conveyor_raft.requests.waiters import ResultFuture, Waiters, fail
from conveyor_raft.runtime.applier import Applier, Work
from conveyor_raft.runtime.disk_watch import DiskWatch
from conveyor_raft.runtime.snapshot_manager import SnapshotManager
from conveyor_raft.runtime.watchdog import Watchdog
from conveyor_raft.status import Applied, LeadershipChanged, NodeHealth
from conveyor_raft.storage.base import LogStorage
from conveyor_raft.storage.writer import StorageWriter
from conveyor_raft.support.deadline_timer import DeadlineTimer
from conveyor_raft.transport.base import EntryTrace, RaftTransport
from conveyor_raft.watch import Watchers

C = TypeVar("C")
R = TypeVar("R")
S = TypeVar("S")


class _FastRandom(random.Random):
    """A faster `randint`, because followers draw a timeout on every leader message."""

    def randint(self, a: int, b: int) -> int:
        """Return an integer from `a` to `b`, inclusive."""
        return a + int(self.random() * (b - a + 1))


class Driver(Generic[C, R, S]):
    """Runs the core of a node that belongs to a cluster."""

    _leads = False
    """Whether the node was the leader after the last turn."""
    _roused = True
    """Whether a turn is scheduled. True until `run` has taken the first one."""
    _turning = False
    """Whether a turn is in progress."""
    _contacts: tuple[Member, ...] = ()
    _group: asyncio.TaskGroup | None = None

    def __init__(
        self,
        config: RaftConfig,
        identity: Identity,
        loaded: LoadedState,
        *,
        state_machine: SessionLayer[C, R, S],
        storage: LogStorage,
        transport: RaftTransport,
        watchers: Watchers,
        meet: Callable[[Sequence[Member]], None],
        events: EventLog | None = None,
        applier_type: Callable[..., Applier[C, R, S]] = Applier,
    ) -> None:
        """Create a driver. `meet` is called with the members whenever they change."""
        self.identity = identity
        self._loop = asyncio.get_running_loop()
        self.connected: set[NodeId] = set()
        self.counters: Counter[str] = Counter()
        self.core = RaftCore(identity, config.core_options(), _FastRandom(), loaded, self._now_ms())
        self._config = config
        self._storage = storage
        self._transport = transport
        self._watchers = watchers
        self._meet = meet
        self._refusals = Rejections(self.core, identity.node_id)
        self._changes = MemberChanges(self.core, self._refusals.not_leader)
        self._waiters = Waiters()
        self._forwarder = Forwarder(config, self.core, transport, self.connected, self.counters)
        self.observer = Observer(identity, events or EventLog(identity.node_id))
        self.applier = applier_type(
            state_machine, self._waiters, self.observer.marks, self._applied
        )
        self.pending_requests = PendingRequests(self.core, self._feed, self._refusals.explain)
        self.disk = DiskWatch(self.core, self.pending_requests, self.observer.events)
        stall_seconds = config.disk_stall_timeout_ms / 1000
        self._lane = StorageWriter(storage, self._written, self.disk.see, stall_seconds)
        self._inbox: deque[Callable[[], object]] = deque()
        self._proposals = ProposalQueue(self._loop)
        self.watchdog = Watchdog(
            config, self.core, self.pending_requests, self.observer.events, self._inbox
        )
        self._after_write: deque[tuple[int, Message]] = deque()
        self._tokens = self._durable_write = 0
        self._gaps = HeartbeatGaps()
        self._ended: asyncio.Future[None] = self._loop.create_future()
        self._context = copy_context()
        self._alarm = DeadlineTimer(self._loop, self._rouse)
        self.snapshots = SnapshotManager(
            self.core,
            self.applier,
            storage,
            lane=self._lane,
            transport=transport,
            feed=self._feed,
            spawn=self._spawn,
            counters=self.counters,
            observer=self.observer,
        )

    async def run(self) -> None:
        """Run until canceled or until a fatal error occurs."""
        self._transport.connect(self.identity, self._contacts)
        self.observer.measures.show(self)
        self.observer.generation(self.applier.state_machine.generation)
        async with asyncio.TaskGroup() as group:
            self._group = group
            group.create_task(self._lane.run(), name="raft storage writer")
            group.create_task(self.watchdog.run(), name="raft watchdog")
            group.create_task(self.applier.run(self._storage.snapshots), name="raft applier")
            try:
                self._work()
                await self._ended
            finally:
                self._ended.cancel()
                self._alarm.cancel()

    @property
    def members(self) -> tuple[Member, ...]:
        """The current members."""
        membership = self.core.membership
        return () if membership is None else membership.members

    @property
    def has_majority(self) -> bool:
        """Whether this node and its connected peers form a quorum."""
        membership = self.core.membership
        up = self.connected | {self.identity.node_id}
        return membership is not None and is_quorum(membership.halves, up)

    def member(self, node_id: NodeId | None) -> Member | None:
        """Return the member with the given ID, or None."""
        membership = self.core.membership
        return None if node_id is None or membership is None else membership.get(node_id)

    @property
    def obstacle(self) -> str:
        """The reason why writes are currently blocked, or an empty string."""
        return self.disk.obstacle

    @property
    def health(self) -> NodeHealth:
        """The node's overload indicators."""
        return self.watchdog.health

    def leadership(self) -> LeadershipChanged:
        """Return the current role, term and leader for watchers."""
        return LeadershipChanged(self.core.role, self.core.term, self.core.leader_id)

    # ------------------------------------------------------------------ inputs

    def propose(self, payload: bytes, traceparent: str | None = None) -> ResultFuture:
        """Queue one command for the next turn, or raise if it cannot be accepted."""
        if (
            not self._leads
            or self.disk.obstacle
            or len(self._inbox) >= self._config.inbox_messages_max
        ):
            self._check_office()
        future = self._proposals.add(payload, traceparent, self._config)
        if future is None:
            raise self._refusals.busy()
        if not self._roused:
            self._rouse()
        return future

    def propose_many(self, payloads: Sequence[bytes]) -> list[ResultFuture]:
        """Queue commands in order. The futures of those that do not fit have already failed."""
        self._check_office()
        futures = self._proposals.extend(payloads, self._config)
        self._rouse()
        if missing := len(payloads) - len(futures):
            if not futures:
                raise self._refusals.busy()
            refused: ResultFuture = self._loop.create_future()
            refused.set_exception(self._refusals.busy())
            refused.exception()  # Mark it as retrieved, since the caller may ignore it.
            futures += [refused] * missing
        return futures

    def take_over(
        self,
        payloads: Sequence[bytes],
        futures: Sequence[ResultFuture],
        traceparents: Sequence[str | None],
    ) -> None:
        """Queue commands that already have futures, and fail those that do not fit."""
        self._check_office()
        proposals = Proposals(list(payloads), list(futures), list(traceparents))
        accepted = self._proposals.take_over(proposals, self._config)
        self._rouse()
        if accepted < len(payloads):
            fail(futures[accepted:], self._refusals.busy())

    def _check_office(self) -> None:
        """Raise an exception if this node cannot accept commands."""
        if self.core.role is not RaftRole.LEADER and not self._config.forward_proposals:
            raise self._refusals.not_leader()
        self.check_room()
        if self.disk.obstacle:
            raise self._refusals.hindered(self.disk.obstacle)

    def check_room(self) -> None:
        """Raise `Busy` if the inbox is full."""
        if len(self._inbox) >= self._config.inbox_messages_max:
            raise self._refusals.overrun()

    def change_membership(self, change: MembershipChange) -> asyncio.Future[None]:
        """Queue a membership change. The future completes when the change is committed."""
        if self.core.role is not RaftRole.LEADER:
            raise self._refusals.not_leader()
        self._tokens += 1
        self._feed(partial(self._changes.begin, change, self._tokens))
        return self._changes.ask(self._tokens)

    def reconfigure(self, config: RaftConfig) -> None:
        """Apply new settings, or raise `ValueError` if they cannot change now."""
        self.core.reconfigure(config.core_options())
        self.watchdog.reconfigure(config)
        self._config = self._forwarder.sender.config = config
        self._rouse()

    def introduce(self, members: Sequence[Member]) -> None:
        """Set the initial contacts, which are used until the log has a membership."""
        self._contacts = tuple(members)

    def receive(self, messages: Sequence[Message], traces: Sequence[EntryTrace] = ()) -> None:
        """Queue messages from a peer."""
        if len(self._inbox) + len(messages) > self._config.inbox_messages_max:
            self.counters["messages_overrun"] += len(messages)
            return
        if traces or self.observer.marks.open:
            self.observer.received(messages, traces)
        if messages:
            self._gaps.heard(messages[0].sender, self.core.leader_id)
        step = self.core.step
        if len(messages) == 1 and isinstance(messages[0].body, AppendAck):
            self._feed_aside(partial(step, messages[0]))
            return
        self._inbox.extend([partial(step, message) for message in messages])
        self._turn_now()

    async def receive_snapshot(self, message: Message, pieces: Pieces) -> None:
        """Accept a snapshot from the leader."""
        await self.snapshots.receive(message, pieces)

    def peer_changed(self, peer: NodeId, *, up: bool) -> None:
        """Record that the connection to a peer came up or went down."""
        (self.connected.add if up else self.connected.discard)(peer)
        self.observer.events.tell(
            RaftEvent.PEER_CONNECTED if up else RaftEvent.PEER_LOST, peer=peer
        )
        self._feed(partial(self.core.on_peer, peer, up=up))

    def abandon(self, reason: str) -> None:
        """Fail all pending requests because the node is stopping."""
        self.observer.measures.hide(self)
        self._proposals.fail(ShuttingDown(reason))
        self._forwarder.sender.abandon(reason)
        self._waiters.fail_all(reason)
        self._changes.abandon(reason)
        self.pending_requests.fail_all(ShuttingDown(reason))
        self.snapshots.abandon(ShuttingDown(reason))

    # ------------------------------------------------------------------ the loop

    def _feed(self, function: Callable[[], object]) -> None:
        """Queue an input for the core."""
        self._inbox.append(function)
        self._rouse()

    def _feed_aside(self, function: Callable[[], object]) -> None:
        """Feed an input to the core now, and take a turn only if it produces work."""
        if self._inbox or self._turning:
            self._inbox.append(function)
            self._turn_now()
        elif not self._ended.done():
            try:
                self.core.tick(self._now_ms(), strained=self.watchdog.strained)
                function()
                rests = self.core.awaits_others(write=not self._lane.busy)
            except Exception as error:
                self._end_with(error)
                return
            if not rests or self._forwarder.receiver.awaited:
                self._turn_now()

    def _rouse(self) -> None:
        """Schedule a turn, which also handles all inputs that arrive before it."""
        if not self._roused:
            self._roused = True
            self._loop.call_soon(self._work, context=self._context)

    def _turn_now(self) -> None:
        """Take a turn now to save a loop iteration, unless one is scheduled or running."""
        if self._turning:
            self._rouse()
        elif not self._roused:
            self._roused = True
            self._context.run(self._work)

    def _work(self) -> None:
        """Take a turn and set the timer for the next one."""
        if self._ended.done():
            return
        self._roused, self._turning = False, True
        try:
            self._turn()
        except Exception as error:
            self._end_with(error)
            return
        finally:
            self._turning = False
        if not self._roused:
            deadline = self.core.next_deadline
            if self._forwarder.sender:  # Its retransmissions and timeouts are polled.
                poll = self._now_ms() + self._config.heartbeat_interval_ms
                deadline = poll if deadline is None else min(deadline, poll)
            # Add 0.1 ms, so that the rounded clock has reached the deadline.
            self._alarm.set(None if deadline is None else (deadline + 0.1) / 1000)

    def _end_with(self, error: Exception) -> None:
        """Stop the node, because its state is undefined after an unexpected error."""
        self._ended.set_exception(error)
        self._ended.exception()  # Mark it as retrieved, in case `run` was canceled.

    def _turn(self) -> None:
        """Feed all queued inputs to the core and perform its output."""
        core, inbox, forwarder = self.core, self._inbox, self._forwarder
        core.tick(self._now_ms(), strained=self.watchdog.strained)
        for _ in range(len(inbox)):
            inbox.popleft()()
        if core.forwarding_inbox:
            forwarder.receive(writable=not self.disk.obstacle)
        if forwarder.receiver.awaited:
            forwarder.receiver.announce_commits()
        if self._config.forward_proposals and forwarder.diverts():
            self._forward()
        elif self._proposals:
            for proposals in self._proposals.take(self._config.max_batch_bytes):
                self._submit(proposals)
        out = core.take(write=not self._lane.busy)
        self._leads = core.role is RaftRole.LEADER
        self._perform(out)

    def _forward(self) -> None:
        """Pass the queued commands to the leader, which by now may be this node."""
        forwarder, now_ms = self._forwarder, self._now_ms()
        if self._proposals:
            for proposals in self._proposals.take(self._config.max_batch_bytes):
                if not forwarder.sender.add(proposals, now_ms):
                    fail(proposals.futures, self._refusals.busy())
        if forwarder.sender:
            for proposals in forwarder.send(now_ms):
                self._submit(proposals)

    def _submit(self, proposals: Proposals) -> None:
        """Submit one frame of commands to the core."""
        payloads, futures, traceparents = proposals
        self._tokens += 1
        wall_ms = time.time_ns() // 1_000_000
        answer = self.core.propose(payloads, wall_ms=wall_ms, token=self._tokens)
        if isinstance(answer, Proposed):
            self.counters["proposals"] += len(payloads)
            self._waiters.add(self._tokens, answer, futures)
            self.observer.proposed(answer, traceparents)
            return
        self.counters["proposals_refused"] += len(payloads)
        fail(futures, self._refusals.explain(answer))

    def _perform(self, out: Output) -> None:
        """Perform the core's output in an order that `core.output` allows."""
        self._reconnect()
        for message in out.messages:
            self._send(message)
        for write_id, message in out.messages_after:
            if write_id <= self._durable_write:  # The write completed before the core knew.
                self._send(message)
            else:
                self._after_write.append((write_id, message))
        if out.install is not None:
            self._forwarder.sender.lose_sent("a snapshot replaced the entries")
            self.applier.add(out.install)
        if out.apply is not None:
            self._apply(*out.apply)
        for send in out.send_snapshot:
            self.snapshots.send(send)
        if out.finished:
            self._finish(out.finished)
        if out.recovered:
            self._lane.add_chore(self._storage.trust)
            self.observer.events.tell(RaftEvent.TRUSTED)
        if out.reads:
            self.pending_requests.answer_reads(out.reads)
        if out.transfers:
            self.pending_requests.answer_transfers(out.transfers)
        if out.soft is not None:
            self._tell(out.soft)
        if out.standing is not None:
            self.observer.stands(out.standing)
        if out.compact_through is not None:
            self._lane.add_chore(partial(self._storage.compact, out.compact_through))
        self.snapshots.take_if_due()
        if out.write is not None:
            self.observer.writing(out.write)
            self._lane.submit(out.write)

    # ------------------------------------------------------------------ effects

    def _apply(self, first: LogIndex, last: LogIndex) -> None:
        """Pass committed entries to the applier."""
        self.observer.committed(self.core.commit_index)
        frames = self.core.frames(first, last)
        if self._config.forward_proposals:
            self._waiters.forwarded = self._forwarder.sender.on_committed(frames)
        self.applier.add((first, last, frames))

    def _finish(self, finished: Sequence[tuple[int, Outcome]]) -> None:
        """Complete the futures of finished commands and membership changes."""
        for token, outcome in finished:
            if token != FORWARDED and not self._changes.finish(token, outcome):
                self._waiters.finish(token, outcome)

    def _reconnect(self) -> None:
        """Maintain connections to the members and to departing nodes that are still needed."""
        contacts = self.core.contacts
        if contacts and contacts != self._contacts:
            self._contacts = contacts
            self._transport.connect(self.identity, contacts)
            self._meet(self.members)
            self.observer.members(self.members)

    def _send(self, message: Message) -> None:
        traces = self.observer.sending(message) if self.observer.marks.open else ()
        self._transport.send(message, traces)

    def _written(self, write_id: int) -> None:
        """Send the messages that waited for a durable write, and notify the core."""
        self._durable_write = write_id
        self.observer.written()
        after = self._after_write
        while after and after[0][0] <= write_id:
            self._send(after.popleft()[1])
        self._feed_aside(partial(self._on_written, write_id))

    def _on_written(self, write_id: int) -> None:
        self.core.on_written(write_id)
        self.observer.durable(self.core.durable_index)

    def _applied(self, work: Work) -> None:
        """Handle a piece of work that the applier has completed."""
        if isinstance(work, SnapshotMeta):
            self.snapshots.installed(work)
        else:
            self.observer.applied()
            if self._inbox or not self.core.awaits_entries:
                self._feed(partial(self.core.on_applied, work[1]))
            else:
                self.core.on_applied(work[1])
                self._finish(self.core.take_finished())
        self.observer.generation(self.applier.state_machine.generation)
        self._watchers.notify(Applied(self.applier.index))

    def _tell(self, soft: SoftState) -> None:
        level = LeadershipChanged(soft.role, soft.term, soft.leader_id)
        self.observer.told(soft)
        self.counters["leadership_changes"] += 1
        self._watchers.notify(level)

    def _spawn(self, coroutine: Coroutine[Any, Any, None]) -> None:
        assert self._group is not None
        self._group.create_task(coroutine)

    def statistics(self) -> dict[str, int]:
        """Return the counters of the driver, the core and the transport."""
        own = {"flushes": self._lane.flushes, "inbox": len(self._inbox), **self.counters}
        own["heartbeat_gap_max_ms"] = self._gaps.maximum_ms
        own["flush_ms"] = self._lane.flush_ms
        own |= self.watchdog.statistics()
        own |= self.observer.measures.statistics()
        return {**self.core.statistics(), **self._transport.statistics(), **own}

    def _now_ms(self) -> int:
        return int(self._loop.time() * 1000)
