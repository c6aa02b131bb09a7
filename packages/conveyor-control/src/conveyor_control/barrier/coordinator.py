"""Run checkpoint barriers across a cluster, as the leader or as a participant.

The leader announces a round, waits until all participants have captured their state, and announces
the decision. The protocol rules are in `core.barrier_rounds`; this module implements the two
transports. Once connected, nodes use direct RPCs, and the slots of a `ClusterKv` are a fallback for
nodes that missed a call. Without a server, the slots are the only transport.

Invariants:

- Every RPC has a timeout and never waits for a slot write. Calls to several nodes run concurrently.
- A round ends as soon as it cannot succeed, that is, when a participant rejects it or leaves.
- A message from an invalid sender is rejected and counted in `refusals`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from importlib.util import find_spec
from typing import NamedTuple

import grpc.aio

from conveyor_control.barrier.grpc_calls import BarrierLink, GrpcBarrierLink, serve_barriers
from conveyor_control.barrier.messages import (
    ACK_KEY,
    ANNOUNCEMENT_KEY,
    SLOT_MESSAGES_MAX,
    BarrierAck,
    BarrierAnnouncement,
    Failed,
    Phase,
    QuorumOutcome,
    RoundId,
    decode_slot,
    encode_slot,
)
from conveyor_control.cluster_server import ClusterServer
from conveyor_control.core.barrier_rounds import Heard, HeardRounds, Quorum, Refusal
from conveyor_control.errors import BarrierRefused, Fenced, StoreError, UnreadableObject
from conveyor_control.kv.base import ClusterKv
from conveyor_control.kv.slot_writer import SlotWriter
from conveyor_control.leadership.leader import leader_of
from conveyor_control.members import UNASSIGNED, NodeId, NodeInfo, NodeState
from conveyor_control.peer_channels import ADDRESS_KEY, PeerChannels
from conveyor_control.refusals import Refusals
from conveyor_control.scan.query_handler import QueryHandlerSlot
from conveyor_control.tls import ClusterTls
from conveyor_control.watch import Watch
from conveyor_sdk.process.backoff import Backoff

_ALSO_REFUSED_SECONDS = 0.05
"""How long to wait for further rejections after the first, which is rarely the root cause."""
_PAUSE_SECONDS = 0.05
_PAUSE_SECONDS_MAX = 1.0
_GONE = {NodeState.LEFT, NodeState.SUSPECTED}

_logger = logging.getLogger(__name__)


class BarrierLimits(NamedTuple):
    """Timeouts and polling intervals of barriers, in seconds."""

    call: float = 3.0
    """The timeout of one announcement to one node."""
    capture: float = 30.0
    """How long one Prepare call waits for a response before it is retried."""
    poll: float = 0.05
    """The polling interval for slots when they are the only transport."""
    poll_beside_calls: float = 0.5
    """The polling interval for slots when nodes also use direct RPCs."""


class BarrierCoordinator:
    """One node's endpoint for checkpoint barriers, as the leader or as a participant.

    The leader calls `announce` and `wait_for_quorum`. Participants receive announcements through
    `observe` or `announcement_watch`, and respond with `ack`.
    """

    def __init__(
        self,
        kv: ClusterKv,
        *,
        limits: BarrierLimits | None = None,
        tls: ClusterTls | None = None,
    ) -> None:
        """Create a coordinator on `kv`. `tls` defaults to the process-wide setting."""
        self._kv = kv
        self._tls = tls
        self._limits = limits or BarrierLimits()
        self._me = UNASSIGNED
        self._members: Watch[list[NodeInfo]] | None = None
        self._holder: Callable[[int], Awaitable[NodeId | None]] | None = None
        self._link: BarrierLink | None = None
        self._server: ClusterServer | None = None
        self.channels = PeerChannels(tls)
        """The gRPC channels to other nodes."""
        self._slots = SlotWriter(kv)
        self._heard = HeardRounds()
        self._newest: Watch[BarrierAnnouncement | None] = Watch(None)
        self._rounds: Watch[tuple[BarrierAnnouncement, ...]] = Watch(())
        self._answers: Watch[tuple[BarrierAck, ...]] = Watch(())
        self._looked_at: dict[NodeId, str | None] = {}  # Slot contents already processed.
        self._said: dict[RoundId, BarrierAnnouncement] = {}
        self._prepares: dict[tuple[RoundId, NodeId], asyncio.Task[BarrierAck | None]] = {}
        self.refusals = Refusals(_logger)

    def set_leader_election(
        self,
        instance_id: NodeId,
        members: Watch[list[NodeInfo]],
        holder: Callable[[int], Awaitable[NodeId | None]] | None = None,
    ) -> None:
        """Set this node's ID and the members whose announcements it accepts.

        `holder` returns the leader of a term, or None if the term has none. It is called once for
        each new term, and for every message in term 0, which needs no lease. Without `holder`, the
        term that a member claims is trusted, and the leader in term 0 is the active member with the
        lowest ID.
        """
        self._me = instance_id
        self._members = members
        self._holder = holder

    def connect(self, link: BarrierLink) -> None:
        """Use `link` for direct calls from now on, and write slots in the background."""
        if self._me == UNASSIGNED:
            raise ValueError("call set_leader_election before connect, to set this node's ID")
        self._link = link
        self._slots.start()

    async def start_server(
        self,
        bind: str,
        advertise_host: str | None = None,
        query_handler: QueryHandlerSlot | None = None,
    ) -> str:
        """Listen on `bind` (`host:port`), publish the address, and switch to direct RPCs.

        If `query_handler` is given and the `scan` extra is installed, the same port also serves
        scans.

        Returns:
            The published address.

        Raises:
            ValueError: `bind` is not `host:port`, `set_leader_election` was not called, or the
                server is already running.
            RuntimeError: The address cannot be bound. Nothing was published.
        """
        if self._me == UNASSIGNED:
            raise ValueError("call set_leader_election before start_server, to set this node's ID")
        if self._server is not None:
            raise ValueError("the cluster server of this node is already running")
        services: list[Callable[[grpc.aio.Server], None]] = [
            partial(serve_barriers, listener=self, tls=self._tls)
        ]
        if query_handler is not None and find_spec("pyarrow") is not None:
            from conveyor_control.scan.service import RemoteScanService  # noqa: PLC0415

            services.append(RemoteScanService(query_handler, self._tls).add_to)
        server = ClusterServer(*services, tls=self._tls)
        address = await server.start(bind, advertise_host)
        self._server = server
        self.connect(GrpcBarrierLink(self._me, self._kv, self.channels))
        self._slots.write(ADDRESS_KEY, address)
        return address

    async def close(self) -> None:
        """Cancel calls in flight, close all connections and stop the server."""
        for task in self._prepares.values():
            task.cancel()
        await asyncio.gather(*self._prepares.values(), return_exceptions=True)
        self._prepares.clear()
        await self._slots.close()
        await self.channels.close()
        if self._server is not None:
            await self._server.stop()

    # Leader

    async def announce(self, said: BarrierAnnouncement) -> tuple[NodeId, ...]:
        """Send an announcement, and return the participants that did not confirm it in time.

        Those participants learn of it later, from a slot or from the stored decision. This method
        does not wait for responses to Prepare; use `wait_for_quorum` for that.

        Raises:
            Fenced: A newer leader exists. Stop acting as the leader.
            BarrierRefused: The opposite outcome was already announced.
            StoreError: Slots are the only transport, and the slot could not be written.
        """
        self._take(self._me, said)
        self._said[said.round] = said
        while len(self._said) > SLOT_MESSAGES_MAX:
            del self._said[min(self._said)]
        newest_first = sorted(self._said.values(), key=lambda each: each.order, reverse=True)
        await self._write_slot(ANNOUNCEMENT_KEY, encode_slot(newest_first))
        if self._link is None:
            return ()
        others = self._others()
        if said.phase is Phase.Prepare:
            for node in others:
                self._prepare(node, said)
            return ()
        if said.phase.ends_round:
            self._forget_prepares(said.round)
        return await self._tell(self._link, others, said)

    async def wait_for_quorum(
        self, epoch: int, expected: Collection[NodeId], deadline: float
    ) -> QuorumOutcome:
        """Wait for the `expected` nodes to respond to an epoch's Prepare.

        Returns as soon as the outcome is known, and after at most `deadline` seconds. Failures are
        returned as `TimedOut` or `Failed`, never raised.
        """
        rounds = [said for said in self._said.values() if said.epoch == epoch]
        newest = max(rounds, key=lambda said: said.order, default=None)
        quorum = Quorum(newest.round if newest else RoundId(epoch), expected)
        changed = asyncio.Event()
        work = [self._count_slots(quorum, changed), self._count_members(quorum, changed)]
        if newest is not None and self._link is not None:
            prepare = replace(newest, phase=Phase.Prepare, min_watermark_ms=None)
            work += [self._count_answer(quorum, node, prepare, changed) for node in expected]
        tasks = [asyncio.ensure_future(each) for each in work]
        try:
            async with asyncio.timeout(deadline):
                while (outcome := quorum.outcome()) is None:
                    await changed.wait()
                    changed.clear()
                if isinstance(outcome, Failed) and quorum.silent():
                    await asyncio.sleep(_ALSO_REFUSED_SECONDS)
        except TimeoutError:
            pass
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        outcome = quorum.outcome(at_deadline=True)
        assert outcome is not None
        return outcome

    async def max_announced(self) -> tuple[int, int] | None:
        """Return the highest `(epoch, checkpoint_id)` in any visible slot, or None.

        Raises:
            StoreError: The slots cannot be read.
        """
        highest: tuple[int, int] | None = None
        for node, text in await self._kv.scan(ANNOUNCEMENT_KEY):
            with suppress(UnreadableObject):
                for said in _announcements(node, text):
                    highest = max(highest or (0, 0), (said.epoch, said.checkpoint_id))
        return highest

    # Participant

    def announcement_watch(self) -> Watch[BarrierAnnouncement | None] | None:
        """Return a watch of the newest announcement, or None without direct RPCs."""
        return None if self._link is None else self._newest

    def rounds_watch(self) -> Watch[tuple[BarrierAnnouncement, ...]]:
        """Return a watch of the last announcement of each recent round, newest first."""
        return self._rounds

    async def observe(self, leader: NodeId) -> BarrierAnnouncement | None:
        """Read a leader's slot, and return the newest announcement from any transport.

        Raises:
            UnreadableObject: The slot is damaged, and no other announcement has arrived.
            StoreError: The slots cannot be read.
        """
        text = await self._kv.read_from(leader, ANNOUNCEMENT_KEY)
        if text == self._looked_at.get(leader):
            return self._newest.value
        try:
            for said in reversed(_announcements(leader, text)):
                with suppress(Fenced, BarrierRefused):
                    self._take(leader, said)
            self._looked_at = {leader: text}
        except UnreadableObject as error:
            self.refusals.add(Refusal.UNREADABLE, str(error))
            if self._newest.value is None:
                raise
        return self._newest.value

    async def ack(self, ack: BarrierAck) -> None:
        """Respond to a Prepare.

        The first response is final, except that an acceptance can still be changed to a rejection.

        Raises:
            StoreError: Slots are the only transport, and the slot could not be written.
        """
        self._heard.answer(ack)
        answers = self._heard.answers()
        self._answers.publish(answers)
        await self._write_slot(ACK_KEY, encode_slot(answers))

    async def answer_prepare(self, sender: NodeId, said: BarrierAnnouncement) -> BarrierAck:
        """Handle a leader's Prepare call. See `BarrierListener`."""
        await self.hear(sender, said)
        ended = f"epoch {said.epoch} is over"
        async with asyncio.timeout(self._limits.capture):
            while True:
                answer = self._heard.answer_to(said.round)
                if answer is not None:
                    return answer
                if self._heard.is_over(said.round):
                    return BarrierAck.to(said, ended)
                await self._answers.changed(_PAUSE_SECONDS_MAX)

    async def hear(self, sender: NodeId, said: BarrierAnnouncement) -> None:
        """Handle any other announcement from a leader. See `BarrierListener`."""
        await self._check_sender(sender, said)
        self._take(sender, said)

    # Internals

    def _take(self, sender: NodeId, said: BarrierAnnouncement) -> None:
        heard = self._heard.hear(sender, said)
        if heard.refusal is not None:
            self._refuse(sender, heard)
        if heard.news:
            rounds = self._heard.newest_first()
            self._newest.publish(rounds[0])
            self._rounds.publish(rounds)

    def _refuse(self, sender: NodeId, heard: Heard) -> None:
        self.refusals.add(str(heard.refusal), f"announcement from node {sender}: {heard.reason}")
        if heard.refusal in {Refusal.OLD_TERM, Refusal.OTHER_LEADER}:
            raise Fenced(heard.reason)
        raise BarrierRefused(heard.reason)

    async def _check_sender(self, sender: NodeId, said: BarrierAnnouncement) -> None:
        """Reject a sender that is not a member or not the leader of its term."""
        if self._members is None:
            return
        known = {member.node_id: member.state for member in self._members.value}
        if known.get(sender, NodeState.LEFT) is NodeState.LEFT and sender != self._me:
            reason = f"node {sender} is not a member known to node {self._me}"
            self._refuse(sender, Heard(refusal=Refusal.STRANGER, reason=reason))
        if said.term > self._heard.term or not said.term:
            holder = await self._holder_of(said.term, sender)
            if holder != sender:
                reason = (
                    f"the leader of term {said.term} is {holder or 'unknown'}, not node {sender}"
                )
                self._refuse(sender, Heard(refusal=Refusal.OTHER_LEADER, reason=reason))

    async def _holder_of(self, term: int, sender: NodeId) -> NodeId | None:
        if self._holder is not None:
            return await self._holder(term)
        members = self._members.value if self._members else []
        active = {member.node_id for member in members if member.state is NodeState.ACTIVE}
        return sender if term else leader_of(active | {self._me})

    def _others(self) -> list[NodeId]:
        """Return the other members that have not left and are not suspected to have failed."""
        members = self._members.value if self._members else []
        return [m.node_id for m in members if m.node_id != self._me and m.state not in _GONE]

    async def _tell(
        self, link: BarrierLink, others: Iterable[NodeId], said: BarrierAnnouncement
    ) -> tuple[NodeId, ...]:
        nodes = list(others)
        calls = (link.announce(node, said, self._limits.call) for node in nodes)
        outcomes = await asyncio.gather(*calls, return_exceptions=True)
        unconfirmed = []
        for node, outcome in zip(nodes, outcomes, strict=True):
            if isinstance(outcome, Fenced):
                raise outcome
            if isinstance(outcome, ConnectionError | BarrierRefused):
                _logger.warning("%s of epoch %d: %s", said.phase, said.epoch, outcome)
                unconfirmed.append(node)
            elif outcome is not None:
                raise outcome
        return tuple(unconfirmed)

    def _prepare(self, node: NodeId, said: BarrierAnnouncement) -> asyncio.Task[BarrierAck | None]:
        """Return the task that sends Prepare to a node, starting it if necessary."""
        key = (said.round, node)
        task = self._prepares.get(key)
        if task is None or task.cancelled() or (task.done() and task.result() is None):
            task = self._prepares[key] = asyncio.ensure_future(self._ask(node, said))
            for old in {round_id for round_id, _ in self._prepares} - self._said.keys():
                self._forget_prepares(old)
        return task

    def _forget_prepares(self, round_id: RoundId) -> None:
        for key in [key for key in self._prepares if key[0] == round_id]:
            self._prepares.pop(key).cancel()

    async def _ask(self, node: NodeId, said: BarrierAnnouncement) -> BarrierAck | None:
        """Retry Prepare until the node responds. Return None after the capture timeout."""
        link, backoff = self._link, Backoff(_PAUSE_SECONDS, _PAUSE_SECONDS_MAX)
        assert link is not None
        with suppress(TimeoutError):
            async with asyncio.timeout(self._limits.capture):
                while True:
                    try:
                        return await link.prepare(node, said, self._limits.capture)
                    except (Fenced, BarrierRefused) as error:
                        return BarrierAck.to(said, str(error))
                    except ConnectionError as error:
                        _logger.debug("Prepare of epoch %d: %s", said.epoch, error)
                    await asyncio.sleep(backoff.delay())
        return None

    async def _count_answer(
        self, quorum: Quorum, node: NodeId, said: BarrierAnnouncement, changed: asyncio.Event
    ) -> None:
        while (answer := await self._prepare(node, said)) is None:
            pass
        refusal = quorum.record(node, answer)
        if refusal is not None:
            self.refusals.add(refusal, f"node {node} responded for round {tuple(answer.round)}")
        changed.set()

    async def _count_slots(self, quorum: Quorum, changed: asyncio.Event) -> None:
        """Poll the slots for responses until cancelled."""
        seen: dict[NodeId, str] = {}
        pause = self._limits.poll_beside_calls if self._link else self._limits.poll
        while True:
            with suppress(StoreError):
                for node, text in await self._kv.scan(ACK_KEY):
                    if seen.get(node) != text:
                        seen[node] = text
                        self._count_slot(quorum, node, text)
                        changed.set()
            await asyncio.sleep(pause)

    def _count_slot(self, quorum: Quorum, node: NodeId, text: str) -> None:
        try:
            answers = [BarrierAck.read(each) for each in decode_slot(text, f"{ACK_KEY} of {node}")]
        except UnreadableObject as error:
            self.refusals.add(Refusal.UNREADABLE, str(error))
            return
        for answer in answers:
            if answer.round != quorum.round or node == self._me:
                continue
            if quorum.record(node, answer) is not None:
                self.refusals.add(Refusal.STRANGER, f"unexpected response from node {node}")

    async def _count_members(self, quorum: Quorum, changed: asyncio.Event) -> None:
        """Stop waiting for participants that leave or are suspected to have failed."""
        if self._members is None:
            return
        async for members in self._members.values():
            here = {m.node_id for m in members if m.state not in _GONE} | {self._me}
            for node in quorum.expected - here:
                quorum.leave(node)
            changed.set()

    async def _write_slot(self, key: str, text: str) -> None:
        if self._link is None:
            await self._kv.write(key, text)
        else:
            self._slots.write(key, text)


def _announcements(node: NodeId, text: str | None) -> list[BarrierAnnouncement]:
    if text is None:
        return []
    slot = decode_slot(text, f"the slot {ANNOUNCEMENT_KEY} of node {node}")
    return [BarrierAnnouncement.read(message) for message in slot]
