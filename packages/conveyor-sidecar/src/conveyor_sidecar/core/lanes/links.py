"""Outgoing links: one stream to each sidecar that consumes this sidecar's records.

The side that opens a link is the producer of all its lanes. A link to a peer exists while there are
lanes to that peer. A broken link is reopened after a backoff, and a HELLO resumes all its lanes.
Messages from a link that has since been replaced are ignored.

Lanes within this sidecar use the same messages over `LOCAL`, which is always up.
"""

from __future__ import annotations

from conveyor_sidecar.core.account.ledger import EdgeAccount
from conveyor_sidecar.core.account.statistics import LaneStatistics
from conveyor_sidecar.core.context import LOCAL, EngineContext
from conveyor_sidecar.core.edges.edge_sender import EdgeSender
from conveyor_sidecar.core.effects import CloseLink, OpenLink
from conveyor_sidecar.core.lanes.lane import LaneProducer
from conveyor_sidecar.core.messages import (
    End,
    Hello,
    HelloAck,
    LaneAccept,
    LaneMessage,
    LaneOpen,
    LaneStatus,
    NackTaken,
)
from conveyor_sidecar.core.stage.retry import backoff_ms
from conveyor_sidecar.core.table import RetryPolicy
from conveyor_sidecar.core.timers import Timer

IDLE_CLOSE_MS = 10_000
"""A link without lanes is closed after this time."""
_TIMEOUT_FACTOR = 3
"""How long a consumer may be silent, as a multiple of `silence_ms`.

After that, a consumer with frames to confirm counts as unavailable, and one that only owes DONE or
credit is asked for the lane's state.
"""


class _PeerLink:
    """The state of the link to one peer."""

    __slots__ = (
        "endpoint",
        "failures",
        "idle_timer",
        "lanes",
        "link",
        "peer",
        "resume_timer",
        "retry_timer",
        "up",
    )

    def __init__(self, peer: str, endpoint: str) -> None:
        self.peer = peer
        self.endpoint = endpoint
        self.link: str | None = None
        self.up = False
        self.failures = 0
        self.lanes: dict[int, tuple[LaneProducer, EdgeSender]] = {}
        self.retry_timer: Timer | None = None
        self.resume_timer: Timer | None = None
        self.idle_timer: Timer | None = None


class Links:
    """All links of one engine on which it is the producer."""

    def __init__(self, context: EngineContext) -> None:
        self._context = context
        self._peers: dict[str, _PeerLink] = {}
        self._by_link: dict[str, _PeerLink] = {}
        self._doubt: Timer | None = None
        options = context.options
        self._policy = RetryPolicy(
            backoff_ms=options.reconnect_min_ms, backoff_max_ms=options.reconnect_max_ms
        )

    def attach(self, lane: LaneProducer, sender: EdgeSender, later: bool = False) -> None:
        """Open a lane once its link is up; with `later`, only after `refused_lane_ms`."""
        peer = self._peer(lane.target.sidecar_id, lane.target.endpoint)
        peer.lanes[lane.number] = (lane, sender)
        if peer.idle_timer is not None:
            peer.idle_timer.cancel()
            peer.idle_timer = None
        if self._doubt is None and peer.link != LOCAL:
            due = self._context.now_ms + self._context.options.silence_ms
            self._doubt = self._context.timers.at(due, self._ask_silent)
        if peer.up and later:
            self._ask_later(peer, 0)
        elif peer.up:
            self._hello(peer, [lane.opening()])
        elif peer.link is None:  # The table names the peer again, so skip the backoff.
            if peer.retry_timer is not None:
                peer.retry_timer.cancel()
                peer.retry_timer = None
            self._connect(peer)

    def detach(self, lane: LaneProducer, reason: str) -> None:
        """Close a lane, and notify its consumer if it is connected."""
        peer = self._peers.get(lane.target.sidecar_id)
        if peer is None or peer.lanes.pop(lane.number, None) is None:
            return
        if peer.up and peer.link is not None:
            bundle = self._context.bundle(peer.link)
            bundle.ends.append(End(lane.number, lane.next_sequence - 1, reason))
        if not peer.lanes and peer.link != LOCAL and peer.idle_timer is None:
            due = self._context.now_ms + IDLE_CLOSE_MS
            peer.idle_timer = self._context.timers.at(due, lambda: self._close_idle(peer))

    def link_of(self, lane: LaneProducer) -> str:
        """Return the link that carries an accepted lane."""
        link = self._peers[lane.target.sidecar_id].link
        assert link is not None
        return link

    def connected(self) -> list[tuple[str, LaneProducer]]:
        """Return the lanes whose links are up, each with its link."""
        return [
            (link, lane)
            for link, peer in self._by_link.items()
            if peer.up
            for lane, _ in peer.lanes.values()
        ]

    def statistics(self) -> list[LaneStatistics]:
        """Return the state of every outgoing lane."""
        lanes = [entry for peer in self._peers.values() for entry in peer.lanes.values()]
        return [
            LaneStatistics(
                lane.name.pipeline,
                lane.name.edge,
                lane.name.producer.number,
                lane.name.consumer.number,
                lane.target.sidecar_id,
                lane.ready and not self._unanswered(lane),
                lane.ready and not lane.may_send,
                len(lane.retained),
                lane.outstanding_bytes,
                sender.set_aside.get(lane.target.index, ""),
            )
            for lane, sender in lanes
        ]

    def _unanswered(self, lane: LaneProducer) -> bool:
        """Return whether a consumer has ignored a request for the lane's state too long.

        Its link may break only much later, because lost packets produce no error.
        """
        since_ms = lane.book.since_ms
        if since_ms is None or lane.book.asked is None:
            return False
        return since_ms + _TIMEOUT_FACTOR * self._context.options.silence_ms <= self._context.now_ms

    def accounts(self) -> dict[tuple[str, str], EdgeAccount]:
        """Return each edge's account, summed over its closed and open lanes."""
        found: dict[tuple[str, str], EdgeAccount] = {}
        for edge, account in self._context.edges.items():
            found.setdefault(edge, EdgeAccount()).add(account)
        for peer in self._peers.values():
            for lane, _ in peer.lanes.values():
                edge = (lane.name.pipeline, lane.name.edge)
                found.setdefault(edge, EdgeAccount()).add(lane.book.total)
        return found

    def rehello(self) -> None:
        """Retry the lanes that were not accepted, because the table has changed."""
        for peer in self._peers.values():
            if peer.up:
                self._hello(
                    peer, [lane.opening() for lane, _ in peer.lanes.values() if not lane.ready]
                )

    def on_up(self, link: str) -> None:
        """Open or resume all lanes on a link that has connected."""
        peer = self._by_link.get(link)
        if peer is None:
            return
        peer.up = True
        self._hello(peer, [lane.opening() for lane, _ in peer.lanes.values()])

    def on_down(self, link: str, gone: bool) -> None:
        """Handle a link that broke or could not be opened."""
        peer = self._by_link.get(link)
        if peer is None:
            return
        self._unlink(peer, link)
        peer.failures += 1
        if gone:
            self._expire(peer)
        if not peer.lanes:
            self._forget(peer)
            return
        if peer.retry_timer is not None:
            peer.retry_timer.cancel()
        wait = backoff_ms(self._policy, peer.failures, 0, self._context.chance)
        peer.retry_timer = self._context.timers.at(
            self._context.now_ms + wait, lambda: self._reconnect(peer)
        )

    def on_ack(self, link: str, ack: HelloAck) -> None:
        """Handle a peer's response to a hello."""
        peer = self._by_link.get(link)
        if peer is None:
            return
        peer.failures = 0
        if peer.resume_timer is not None:
            peer.resume_timer.cancel()
            peer.resume_timer = None
        again = False
        for accept in ack.lanes:
            entry = peer.lanes.get(accept.lane)
            if entry is None:
                continue
            again = not self._answered(entry[0], entry[1], accept, ack.boot_id) or again
        if again:
            self._ask_later(peer, max([accept.retry_after_ms for accept in ack.lanes]))

    def on_answers(self, link: str, message: LaneMessage) -> None:
        """Handle a peer's credit, accounts, acknowledgements, nacks and barriers."""
        for credit in message.credits:
            if (entry := self._entry(link, credit.lane)) is not None:
                entry[0].grant(credit)
                entry[1].granted()
        for said in message.accounts:
            if (entry := self._entry(link, said.lane)) is not None:
                self._agrees(*entry, entry[0].book.compare(said.account))
        for done in message.done:
            if (entry := self._entry(link, done.lane)) is not None:
                entry[0].heard_ms = self._context.now_ms
                entry[1].done(entry[0], done)
        for nack in message.nacks:
            if (entry := self._entry(link, nack.lane)) is not None:
                entry[1].given_back(entry[0], nack)
                paused_at = entry[0].next_sequence if entry[0].takes_ordered_nacks else 0
                taken = NackTaken(nack.lane, nack.number, paused_at)
                self._context.bundle(link).taken.append(taken)
        for passed in message.barriers_passed:
            if (entry := self._entry(link, passed.lane)) is not None:
                entry[0].barriers.passed(passed.number)

    def on_fenced(self, link: str, number: int, newer_term: int) -> None:
        """Fence a producer instance because a peer knows of a newer owner."""
        entry = self._entry(link, number)
        if entry is not None:
            self._context.fenced.append((entry[0].name.producer, newer_term))

    def _entry(self, link: str, number: int) -> tuple[LaneProducer, EdgeSender] | None:
        peer = self._by_link.get(link)
        return None if peer is None else peer.lanes.get(number)

    def _answered(
        self, lane: LaneProducer, sender: EdgeSender, accept: LaneAccept, boot_id: str
    ) -> bool:
        """Handle one lane's response. Return False if the lane must be requested again."""
        if accept.status is LaneStatus.FENCED:
            self._context.fenced.append((lane.name.producer, accept.newer_term))
            return True
        if accept.status is not LaneStatus.OPEN:
            lane.ready, lane.book.asked = False, None
            return False
        if lane.consumer_boot not in ("", boot_id):
            sender.replace(lane, "the consumer has restarted")
            return True
        lane.consumer_boot, lane.heard_ms = boot_id, self._context.now_ms
        problem = "" if accept.account is None else lane.book.compare(accept.account)
        problem = problem or lane.book.answered(accept.next_sequence)
        if not self._agrees(lane, sender, problem):
            return True
        if accept.credit is not None:
            lane.grant(accept.credit)
        if accept.done is not None:
            sender.done(lane, accept.done)
        if not lane.ready:
            sender.accepted(lane, accept.next_sequence)
        return True

    def _agrees(self, lane: LaneProducer, sender: EdgeSender, problem: str) -> bool:
        """Return whether the accounts agree. If not, replace the lane to resend its frames."""
        if problem:
            self._context.note(
                "the accounts of a lane disagree; resending its records",
                pipeline=lane.name.pipeline,
                edge=lane.name.edge,
                consumer=lane.target.sidecar_id,
                reason=problem,
            )
            sender.replace(lane, "the accounts of the lane disagree", later=True)
        return not problem

    def _peer(self, sidecar_id: str, endpoint: str) -> _PeerLink:
        peer = self._peers.get(sidecar_id)
        if peer is None:
            peer = self._peers[sidecar_id] = _PeerLink(sidecar_id, endpoint)
            if sidecar_id == self._context.options.sidecar_id:
                peer.link = LOCAL
                peer.up = True
                self._by_link[LOCAL] = peer
        elif peer.endpoint != endpoint:
            peer.endpoint = endpoint
            if peer.link != LOCAL:
                self._move(peer)
        return peer

    def _move(self, peer: _PeerLink) -> None:
        """Reconnect to a peer whose address has changed."""
        if peer.link is not None:
            self._context.emit(CloseLink(peer.link, "the peer's address has changed"))
            self._unlink(peer, peer.link)
        peer.failures = 0
        if peer.retry_timer is not None:
            peer.retry_timer.cancel()
            peer.retry_timer = None
        if peer.lanes:
            self._connect(peer)

    def _unlink(self, peer: _PeerLink, link: str) -> None:
        """Mark a peer as disconnected; its lanes wait for the next link."""
        self._context.drop_bundle(link)
        self._by_link.pop(link, None)
        peer.link = None
        peer.up = False
        for lane, _ in peer.lanes.values():
            lane.ready, lane.book.asked = False, None
        if peer.resume_timer is None:
            due = self._context.now_ms + self._context.options.resume_ms
            peer.resume_timer = self._context.timers.at(due, lambda: self._expire(peer))

    def _connect(self, peer: _PeerLink) -> None:
        peer.link = f"to:{peer.peer}:{next(self._context.numbers)}"
        self._by_link[peer.link] = peer
        self._context.emit(OpenLink(peer.link, peer.peer, peer.endpoint))

    def _reconnect(self, peer: _PeerLink) -> None:
        peer.retry_timer = None
        if peer.link is None and peer.lanes:
            self._connect(peer)
        elif peer.link is None:
            self._forget(peer)

    def _ask_silent(self) -> None:
        """Ask for the state of lanes whose consumer has long been silent; they keep sending.

        The next check is due when the first of the other lanes could have been unconfirmed as long.
        Lanes that wait only for DONE or credit do not schedule a check, because a stuck sink has
        many of them.
        """
        self._doubt = None
        now_ms = self._context.now_ms
        remote = [peer for peer in self._peers.values() if peer.link != LOCAL and peer.lanes]
        next_ms = now_ms + self._context.options.silence_ms
        for peer in remote:
            silent: list[LaneOpen] = []
            for lane, _ in peer.lanes.values():
                due_ms = self._question_due_ms(lane)
                if due_ms is None:
                    continue
                if due_ms > now_ms:
                    next_ms = next_ms if lane.book.since_ms is None else min(next_ms, due_ms)
                elif lane.retained or lane.book.since_ms is None:
                    lane.book.asked = lane.book.last
                    silent.append(lane.opening())
                else:
                    lane.book.settle()  # Removed by the edge's policy and never received.
            self._hello(peer, silent)
        if remote:
            self._doubt = self._context.timers.at(next_ms, self._ask_silent)

    def _question_due_ms(self, lane: LaneProducer) -> int | None:
        """Return when to ask a consumer for its lane's state, or None if nothing is awaited.

        Confirmed frames may take long to end, and there may be no credit until then. But the
        consumer sends each DONE and grant only once, and cannot tell that its last message was
        lost.
        """
        if not lane.ready or lane.book.asked is not None:
            return None
        silence_ms, since_ms = self._context.options.silence_ms, lane.book.since_ms
        if since_ms is not None:
            return since_ms + silence_ms
        if lane.retained or not lane.may_send:
            return max(lane.sent_ms, lane.heard_ms) + _TIMEOUT_FACTOR * silence_ms
        return None

    def _ask_later(self, peer: _PeerLink, wait_ms: int) -> None:
        if peer.retry_timer is None:
            wait_ms = max(wait_ms, self._context.options.refused_lane_ms)
            peer.retry_timer = self._context.timers.at(
                self._context.now_ms + wait_ms, lambda: self._ask_again(peer)
            )

    def _ask_again(self, peer: _PeerLink) -> None:
        peer.retry_timer = None
        if peer.up:
            self._hello(peer, [lane.opening() for lane, _ in peer.lanes.values() if not lane.ready])

    def _expire(self, peer: _PeerLink) -> None:
        if peer.resume_timer is not None:
            peer.resume_timer.cancel()
            peer.resume_timer = None
        if not peer.up:
            for lane, sender in list(peer.lanes.values()):
                sender.expired(lane)

    def _close_idle(self, peer: _PeerLink) -> None:
        peer.idle_timer = None
        if peer.lanes:
            return
        if peer.link is not None:
            self._context.drop_bundle(peer.link)
            self._context.emit(CloseLink(peer.link, "no lane needs it"))
            self._by_link.pop(peer.link, None)
        self._forget(peer)

    def _forget(self, peer: _PeerLink) -> None:
        for timer in (peer.retry_timer, peer.resume_timer, peer.idle_timer):
            if timer is not None:
                timer.cancel()
        if self._peers.get(peer.peer) is peer:
            del self._peers[peer.peer]

    def _hello(self, peer: _PeerLink, lanes: list[LaneOpen]) -> None:
        if not lanes or peer.link is None:
            return
        options = self._context.options
        bundle = self._context.bundle(peer.link)
        if bundle.hello is None:
            bundle.hello = Hello(options.sidecar_id, options.boot_id, [], options.cluster_id)
        bundle.hello.lanes += lanes
