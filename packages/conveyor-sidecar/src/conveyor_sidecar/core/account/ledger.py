"""The ledger: proof, lane by lane, that what was sent is what was received.

What for. Custody (`custody`) loses nothing as long as everybody keeps the rules. The ledger does
not believe that they do. Both ends of a lane keep an account of the frames that passed, and the
accounts must agree; where they do not, an edge has lost, invented, doubled or exchanged a record,
and it is named.

Why accounts of lanes and not of times. To compare two accounts both ends must mean the same
records. "Those of the last minute" they never do: frames are under way, are sent again after a
broken link, are framed anew for another consumer. But on one incarnation of a lane sequence 7 is
the same frame for ever. So an `Account` says: the frames 1 to n of this lane had so many records
in all, with this digest; and two accounts are compared at the same n only.

Who compares, and when. The consumer says its account whenever it says DONE, and within a second in
any case, however slow its service is. The producer, which keeps its own at every sequence that its
consumer may still speak of, compares *before* it believes a DONE. If they agree, all up to n is
`confirmed`. If they do not, the records are still in the producer's custody: it gives the lane up,
tells an operator, and sends what it kept on a new one. A lossy path is therefore not only named but
overcome, as far as anything passes; a record that was received is recognised by the sinks when it
comes again. None of this needs a router. Heartbeats carry the sums of each edge to the leader, who
keeps their history (`conveyor audit`).

A frame that vanishes behind all others leaves both accounts in agreement, at different sequences.
So a producer that has waited for a confirmation for two seconds, though consumers speak each
second, asks where the lane stands; words on a link keep their order, and what the consumer still
wants then was lost.

What cannot be compared is called so, never balanced:

* a lane that ends (its consumer died, was moved, forgot) leaves records that nobody confirmed. What
  is still kept is `returned` and travels again, under a new account; what a slow edge had given up
  by then is `given_up`, and its end is counted by the stage;
* DONE without an account, from a peer that keeps none or through something that swallowed it,
  leaves records `unproven`;
* a producer that dies takes its accounts with it. Its successor reads again all that was not
  committed; the leader sees another boot and calls the interval unverified.

A consumer that begins in the middle of a lane, because it was made anew or because the producer
sent the missing frames elsewhere meanwhile, takes the producer's word for what lies before, from
its HELLO. Lanes inside one sidecar hand over the very objects and confirm themselves.

The digest is a CRC-32 over the columns that make up the records' identity and length, carried on
from frame to frame: both ends see the same bytes, so nothing is worked out per record. The order
counts: a lane has one, and records that changed places did not arrive as they were sent. It finds
mistakes, not malice, and does not look into the records; TLS does both. Measured for frames of
500 records: 9 µs at each end, and 1 µs for a frame of one.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple
from zlib import crc32

from conveyor_sdk.carrier.frame import Frame


class Account(NamedTuple):
    """What passed on a lane up to a sequence.

    Attributes:
        sequence: The last frame that is counted; 0: none.
        records: In all frames up to it.
        digest: Of their identities, in their order.
    """

    sequence: int = 0
    records: int = 0
    digest: int = 0

    def after(self, frame: Frame) -> Account:
        """The account with the next frame in it."""
        digest = crc32(frame.lengths_column, self.digest)
        digest = crc32(frame.offsets_column, digest)
        digest = crc32(frame.paths_column, digest)
        digest = crc32(frame.origin_indexes_column, digest)
        for origin in frame.origins:
            digest = crc32(origin.encode(), digest)
        return Account(self.sequence + 1, self.records + frame.count, digest)


NOTHING = Account()
"""Where every lane begins."""


@dataclass(slots=True)
class EdgeAccount:
    """What an edge's lanes out of this process come to, in records since it began.

    ``sent = confirmed + returned + given_up + unproven + what is under way``.

    Attributes:
        sent: Put on lanes; what travels again counts again.
        confirmed: Accounts of producer and consumer agree on them.
        returned: On lanes that ended before that; kept, and sent again.
        given_up: On such lanes, too, but ended by a slow edge: they do not travel again.
        unproven: Done, though their consumer never gave an account that covers them.
        missing: Sent and not received, as accounts that disagree say; sent again.
        surplus: Received and never sent, likewise.
        disagreements: How often accounts did not agree.
        problem: The latest disagreement, in words.
        since_ms: When the first record that is under way was sent; None: there is none.
    """

    sent: int = 0
    confirmed: int = 0
    returned: int = 0
    unproven: int = 0
    missing: int = 0
    surplus: int = 0
    disagreements: int = 0
    problem: str = ""
    since_ms: int | None = None
    given_up: int = 0

    def add(self, other: EdgeAccount) -> None:
        """Count another account in."""
        self.sent += other.sent
        self.confirmed += other.confirmed
        self.returned += other.returned
        self.given_up += other.given_up
        self.unproven += other.unproven
        self.missing += other.missing
        self.surplus += other.surplus
        self.disagreements += other.disagreements
        self.problem = other.problem or self.problem
        moments = [one for one in (self.since_ms, other.since_ms) if one is not None]
        self.since_ms = min(moments, default=None)


class ProducerAccount:
    """The producer's account of one lane.

    Args:
        local: The consumer is in this process and gets the frames themselves.

    Attributes:
        edge: What the lane adds to its edge's account, what is under way apart.
        last: The account of all that was sent.
        asked: What was sent when the consumer was asked where the lane stands; None: it was not.
    """

    __slots__ = ("_agreed", "_entries", "_given_up", "_local", "_unproven", "asked", "edge", "last")

    def __init__(self, local: bool = False) -> None:
        self.edge = EdgeAccount()
        self.last = NOTHING
        self._agreed = self.last
        self._entries = {0: (self.last, 0)}
        self._unproven = 0
        self._given_up: dict[int, int] = {}
        self._local = local
        self.asked: Account | None = None

    @property
    def since_ms(self) -> int | None:
        """When the first frame was sent that is not confirmed; None: all are."""
        if self._agreed is self.last:
            return None
        return self._entries[max(self._agreed.sequence + 1, next(iter(self._entries)))][1]

    @property
    def total(self) -> EdgeAccount:
        """What the lane adds to its edge's account at this moment."""
        total = EdgeAccount(unproven=self._unproven, since_ms=self.since_ms)
        total.add(self.edge)
        return total

    def enter(self, frame: Frame, now_ms: int) -> None:
        """A frame takes the next sequence."""
        self.edge.sent += frame.count
        if self._local:
            self.edge.confirmed += frame.count
            return
        self.last = self.last.after(frame)
        self._entries[self.last.sequence] = (self.last, now_ms)

    def before(self, first_open: int) -> Account:
        """The account of all that a consumer need not have seen; older ones are forgotten."""
        entries = self._entries
        while (oldest := next(iter(entries))) < first_open - 1 and len(entries) > 1:
            del entries[oldest]
        return entries[oldest][0]

    def compare(self, said: Account) -> str:
        """Take the consumer's account; return what is wrong with it, if anything."""
        own, _ = self._entries.get(said.sequence, (None, 0))
        if own is None and said.sequence <= self.last.sequence:
            return ""  # it has said that more than this is done
        if own == said:
            if own.sequence > self._agreed.sequence:
                self.edge.confirmed += own.records - self._agreed.records
                self._agreed = own
                self._given_up = {
                    sequence: records
                    for sequence, records in self._given_up.items()
                    if sequence > own.sequence
                }
            self._unproven = 0
            return ""
        self.edge.disagreements += 1
        self.edge.problem = self._difference(own, said)
        return self.edge.problem

    def _difference(self, own: Account | None, said: Account) -> str:
        if own is None:
            return f"{self.last.sequence} frames were sent, and the consumer has {said.sequence}"
        self.edge.missing += max(0, own.records - said.records)
        self.edge.surplus += max(0, said.records - own.records)
        agreed = self._agreed
        sent, received = own.records - agreed.records, said.records - agreed.records
        between = f"in frames {agreed.sequence + 1} to {said.sequence}"
        if sent == received:
            return f"{between} {sent} records were sent, and as many others received"
        return f"{between} {sent} records were sent and {received} received"

    def answered(self, next_wanted: int) -> str:
        """The consumer says which frame it wants next; return what is wrong, if it was asked."""
        asked, self.asked = self.asked, None
        if asked is None:
            return ""
        stands, _ = self._entries.get(next_wanted - 1, (asked, 0))
        missing = asked.records - stands.records
        if missing <= 0:
            return ""
        self.edge.disagreements += 1
        self.edge.missing += missing
        self.edge.problem = f"the last {missing} records that were sent never arrived"
        return self.edge.problem

    def done(self, frame: Frame) -> None:
        """The consumer says that a frame has ended."""
        if frame.sequence > self._agreed.sequence and not self._local:
            self._unproven += frame.count

    def give_up(self, frame: Frame) -> None:
        """A frame has ended here, whether or not its consumer will ever confirm it."""
        if frame.sequence > self._agreed.sequence and not self._local:
            self._given_up[frame.sequence] = frame.count

    def settle(self) -> None:
        """What is not done goes elsewhere: nobody will confirm it on this lane."""
        given_up = sum(self._given_up.values())
        self._given_up.clear()
        self.edge.given_up += given_up
        self.edge.returned += self.last.records - self._agreed.records - self._unproven - given_up
        self.edge.unproven += self._unproven
        self._unproven = 0
        self._agreed = self.last
