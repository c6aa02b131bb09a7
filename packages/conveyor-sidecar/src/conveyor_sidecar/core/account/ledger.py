"""The ledger: verifies for each lane that the records received are the records sent.

Retention until acknowledgement (`ack_tracking`) loses nothing as long as every component follows
the protocol. The ledger does not assume that they do. Both ends of a lane keep an account of its
frames, and the accounts must agree. If they differ, the edge has lost, invented, duplicated or
swapped a record, and it is reported.

**Accounts cover sequences, not time windows.** Two ends never mean the same records by "the last
minute", because frames are in flight, resent after a broken link, or reframed for another consumer.
Within one incarnation of a lane, however, a sequence number always denotes the same frame. An
`Account` gives the record count and digest of frames 1 to n, and two accounts are compared only at
the same n.

**The producer compares before it accepts a DONE.** The consumer sends its account with every DONE,
and within a second in any case, however slow its service is. The producer keeps its own account for
every sequence that the consumer may still report. If they agree, everything up to n is `confirmed`.
If not, the producer still retains the records: it closes the lane, logs the mismatch, and resends
them on a new lane. A lossy path is thus repaired as well as reported, provided that some frames get
through, and sinks recognize records that they had already received. No router is involved.
Heartbeats carry each edge's totals to the leader, which keeps their history (`conveyor audit`).

If the last frames of a lane are lost, both accounts still agree, at different sequences. Consumers
report every second, so a producer that has waited two seconds for a confirmation asks for the
lane's state. Messages on a link are ordered, so any frame that the consumer still expects at that
point was lost.

Records that cannot be compared are reported as such, never as balanced:

- A lane that ends, because its consumer died, moved or lost its state, leaves unconfirmed records.
  Those still retained are `returned` and resent under a new account. Those that the edge's
  slow-consumer policy had already removed are `given_up`, and the stage counts their outcome.
- A DONE without an account, from a peer that keeps none or over a path that dropped it, leaves
  records `unproven`.
- A producer's accounts are lost when it dies. Its successor rereads everything uncommitted, and the
  leader sees a new boot ID and marks the interval as unverified.

A consumer can start in the middle of a lane, because it was recreated or because the producer has
sent the missing frames elsewhere. It then takes the account of the earlier frames from the
producer's HELLO. Lanes within one sidecar pass the frame objects directly and confirm themselves.

The digest is a running CRC-32 over the columns that hold the records' IDs and lengths. Both ends
see the same bytes, so there is no per-record work. It is order-sensitive, because a lane is
ordered. It detects bugs, not attacks, and does not cover record contents; TLS does both. It takes 9
µs at each end for a frame of 500 records, and 1 µs for a frame of one.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple
from zlib import crc32

from conveyor_sdk.carrier.frame import Frame


class Account(NamedTuple):
    """The totals of a lane's frames up to a sequence.

    Attributes:
        sequence: The last frame counted, or 0 for none.
        records: The number of records in those frames, where a table counts as its rows.
        digest: The digest of their record IDs, in order.
    """

    sequence: int = 0
    records: int = 0
    digest: int = 0

    def after(self, frame: Frame) -> Account:
        """Return the account that also includes the next frame."""
        digest = crc32(frame.lengths_column, self.digest)
        digest = crc32(frame.offsets_column, digest)
        digest = crc32(frame.paths_column, digest)
        digest = crc32(frame.origin_indexes_column, digest)
        for origin in frame.origins:
            digest = crc32(origin.encode(), digest)
        return Account(self.sequence + 1, self.records + frame.rows, digest)


NOTHING = Account()
"""The initial account of every lane."""


@dataclass(slots=True)
class EdgeAccount:
    """The totals of an edge's outgoing lanes, in records since this process started.

    `sent = confirmed + returned + given_up + unproven + in flight`.

    Attributes:
        sent: Records sent on lanes, including resends.
        confirmed: Records on which the producer's and consumer's accounts agree.
        returned: Records whose lane ended before confirmation; they are retained and resent.
        given_up: Records whose lane ended before confirmation, and that the slow-consumer policy
            had removed; they are not resent.
        unproven: Records that were acknowledged but never covered by a consumer's account.
        missing: Records sent but not received, according to mismatched accounts; they are resent.
        surplus: Records received but never sent, according to mismatched accounts.
        disagreements: The number of mismatches.
        problem: A description of the latest mismatch.
        since_ms: When the oldest record in flight was sent, or None if there is none.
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
        """Add another account to this one."""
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
        local: Whether the consumer is in this process and gets the frame objects directly.

    Attributes:
        edge: The lane's contribution to its edge's account, excluding records in flight.
        last: The account of all frames sent.
        asked: The account at the time the consumer was asked for the lane's state, or None.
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
        """When the oldest unconfirmed frame was sent, or None if all are confirmed."""
        if self._agreed is self.last:
            return None
        return self._entries[max(self._agreed.sequence + 1, next(iter(self._entries)))][1]

    @property
    def total(self) -> EdgeAccount:
        """The lane's current contribution to its edge's account."""
        total = EdgeAccount(unproven=self._unproven, since_ms=self.since_ms)
        total.add(self.edge)
        return total

    def enter(self, frame: Frame, now_ms: int) -> None:
        """Record a frame under the next sequence."""
        self.edge.sent += frame.rows
        if self._local:
            self.edge.confirmed += frame.rows
            return
        self.last = self.last.after(frame)
        self._entries[self.last.sequence] = (self.last, now_ms)

    def before(self, first_open: int) -> Account:
        """Return the account of the frames before `first_open`, dropping older entries."""
        entries = self._entries
        while (oldest := next(iter(entries))) < first_open - 1 and len(entries) > 1:
            del entries[oldest]
        return entries[oldest][0]

    def compare(self, said: Account) -> str:
        """Check the consumer's account. Return the mismatch, or an empty string."""
        own, _ = self._entries.get(said.sequence, (None, 0))
        if own is None and said.sequence <= self.last.sequence:
            return ""  # The consumer has already acknowledged later frames.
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
            return f"{self.last.sequence} frames were sent, but the consumer counts {said.sequence}"
        self.edge.missing += max(0, own.records - said.records)
        self.edge.surplus += max(0, said.records - own.records)
        agreed = self._agreed
        sent, received = own.records - agreed.records, said.records - agreed.records
        between = f"in frames {agreed.sequence + 1} to {said.sequence}"
        if sent == received:
            return (
                f"{between} {sent} records were sent, and as many were received, but with "
                "different IDs"
            )
        return f"{between} {sent} records were sent and {received} received"

    def answered(self, next_wanted: int) -> str:
        """Check the next sequence that the consumer expects, if it was asked for it.

        Returns:
            A description of the loss, or an empty string.
        """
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
        """Note that the consumer has acknowledged a frame."""
        if frame.sequence > self._agreed.sequence and not self._local:
            self._unproven += frame.rows

    def give_up(self, frame: Frame) -> None:
        """Note that the producer has completed a frame, which may never be confirmed."""
        if frame.sequence > self._agreed.sequence and not self._local:
            self._given_up[frame.sequence] = frame.rows

    def settle(self) -> None:
        """Close the account for the unconfirmed frames, which this lane will never confirm."""
        given_up = sum(self._given_up.values())
        self._given_up.clear()
        self.edge.given_up += given_up
        self.edge.returned += self.last.records - self._agreed.records - self._unproven - given_up
        self.edge.unproven += self._unproven
        self._unproven = 0
        self._agreed = self.last
