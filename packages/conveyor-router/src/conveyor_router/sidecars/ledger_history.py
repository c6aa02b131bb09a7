"""The audit history of each edge, kept in the leader's memory.

Each sidecar continuously compares the accounts of its lanes with those of the consumers, and
reports the sums per edge in its heartbeats. This module turns the sums into time spans that are
*balanced* (both ends agree that everything sent was received), *unbalanced* (they disagree) or
*unverified*. A span gets its verdict only when none of its records is still in flight, so verdicts
never change. Adjacent spans with the same verdict are merged.

Stages have accounts too, under their own names: every record that entered a stage has either left
in a counted way or is still there.

A span is unverified if it covers the last records before a sidecar died, a sidecar that is not
reporting, or records that have been in flight for a long time. A new leader starts with an empty
history. Because the sums are cumulative since a sidecar's boot, its first heartbeat sets the
baseline and shows any earlier imbalance again.

The history is limited to `SPANS_MAX` spans for each of `EDGES_MAX` edges, and the oldest go first.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Collection, Iterable, Iterator, MutableSequence
from dataclasses import dataclass, field, replace
from enum import IntEnum
from itertools import islice

from conveyor_grpc.wire.sidecar_pb2 import EdgeAccount, SidecarHeartbeatRequest

SPAN_MAX_MS = 300_000
"""Spans are split at this length, so that queries for a recent period stay accurate."""
SPANS_MAX = 300
EDGES_MAX = 2_000
_NEIGHBOURS = 16

_Edge = tuple[str, str]


class SpanVerdict(IntEnum):
    """The verdict on a span. The values match `AuditVerdict`."""

    BALANCED = 1
    UNVERIFIED = 2
    UNBALANCED = 3


@dataclass(slots=True)
class Span:
    """A period in which an edge had one verdict. Times are Unix milliseconds.

    Counts are records; see `EdgeAccount` in `sidecar.proto`.
    """

    verdict: SpanVerdict
    from_ms: int
    to_ms: int
    sent: int = 0
    confirmed: int = 0
    returned: int = 0
    missing: int = 0
    surplus: int = 0
    reason: str = ""
    given_up: int = 0

    def take(self, later: Span) -> None:
        """Merge a later span with the same verdict into this one."""
        self.from_ms = min(self.from_ms, later.from_ms)
        self.to_ms = max(self.to_ms, later.to_ms)
        for name in ("sent", "confirmed", "returned", "missing", "surplus", "given_up"):
            setattr(self, name, getattr(self, name) + getattr(later, name))


@dataclass(slots=True)
class _Report:
    """A sidecar's last heartbeat, and for each edge the time and account of its last verdict."""

    boot_id: str
    at_ms: int
    edges: dict[_Edge, EdgeAccount] = field(default_factory=dict)
    judged: dict[_Edge, tuple[int, EdgeAccount]] = field(default_factory=dict)


class AuditBook:
    """The history of all edges since this router became the leader."""

    def __init__(self) -> None:
        self._reports: dict[str, _Report] = {}
        self._spans: dict[_Edge, deque[Span]] = {}
        self._unbalanced: dict[_Edge, int] = {}
        """The end of the last imbalance, for each edge that has had one."""
        self._of_edge: defaultdict[_Edge, set[str]] = defaultdict(set)
        self.since_ms = 0

    def restart(self, now_ms: int) -> None:
        """Discard everything, because this router has just become the leader."""
        self._reports.clear()
        self._spans.clear()
        self._unbalanced.clear()
        self._of_edge.clear()
        self.since_ms = now_ms

    def take(self, heartbeat: SidecarHeartbeatRequest, now_ms: int, booted_ms: int) -> list[str]:
        """Store a heartbeat, and return descriptions of any new imbalances.

        Args:
            heartbeat: The heartbeat.
            now_ms: The current Unix time.
            booted_ms: When this boot of the sidecar registered. Counts from before this leadership
                are excluded from the history.
        """
        old = self._reports.get(heartbeat.sidecar_id)
        if old is not None and old.boot_id != heartbeat.boot_id:
            self._end(heartbeat.sidecar_id, now_ms, "restarted")
            old = None
        edges = {(one.pipeline, one.edge): one for one in heartbeat.edges}
        report = _Report(heartbeat.boot_id, now_ms, edges)
        self._reports[heartbeat.sidecar_id] = report
        before_edges = set() if old is None else old.edges.keys()
        self._no_more(heartbeat.sidecar_id, before_edges - edges.keys())
        for edge in edges.keys() - before_edges:
            self._of_edge[edge].add(heartbeat.sidecar_id)
        found: list[str] = []
        for edge, account in edges.items():
            if old is None:
                begin_ms = min(now_ms, max(booted_ms, self.since_ms))
                judged = begin_ms, self._beginning(account, booted_ms)
            else:
                judged = old.judged.get(edge, (old.at_ms, EdgeAccount()))
            begin_ms, before = judged
            span = _span(before, account, begin_ms, max(begin_ms, now_ms - account.unconfirmed_ms))
            if span.to_ms > begin_ms or span.verdict is not SpanVerdict.BALANCED:
                self._add(edge, span)
                judged = span.to_ms, account
            report.judged[edge] = judged
            if span.verdict is SpanVerdict.UNBALANCED:
                found.append(f"{account.pipeline}: edge {account.edge}: {span.reason}")
        return found

    def _beginning(self, account: EdgeAccount, booted_ms: int) -> EdgeAccount:
        """Return a sidecar's baseline account, without errors so that they are reported again."""
        before = EdgeAccount()
        if booted_ms < self.since_ms:
            before.CopyFrom(account)
            before.disagreements = before.missing = before.surplus = before.unproven = 0
        return before

    def leave(self, sidecar_id: str, now_ms: int) -> None:
        """Close the accounts of a sidecar that shut down gracefully.

        Its last heartbeat is complete for each edge that had no records in flight.
        """
        report = self._reports.get(sidecar_id)
        if report is None:
            return
        for edge, account in list(report.edges.items()):
            settled = account.confirmed + account.returned + account.given_up + account.unproven
            if account.sent == settled:
                self._no_more(sidecar_id, [edge])
                del report.edges[edge]
        self._end(sidecar_id, now_ms, "left with records in flight")

    def keep_only(
        self, sidecar_ids: Collection[str], pipelines: Collection[str], now_ms: int
    ) -> None:
        """Close the accounts of removed sidecars, and drop the history of deleted pipelines."""
        for sidecar_id in [one for one in self._reports if one not in sidecar_ids]:
            self._end(sidecar_id, now_ms, "vanished")
        for edge in [edge for edge in self._spans if edge[0] not in pipelines]:
            self._forget(edge)

    def total(self, pipeline: str, edge: str) -> EdgeAccount:
        """Return an edge's account, summed over the current boots of all sidecars."""
        total = EdgeAccount(pipeline=pipeline, edge=edge)
        accounts = [
            one.edges[pipeline, edge] for one in self._reports_on((pipeline, edge)).values()
        ]
        if accounts and all(account.HasField("outstanding") for account in accounts):
            total.outstanding = sum(account.outstanding for account in accounts)
        for account in accounts:
            for name in ("unconfirmed_ms", "oldest_outstanding_ms"):
                setattr(total, name, max(getattr(total, name), getattr(account, name)))
            for name in _COUNTS:
                setattr(total, name, getattr(total, name) + getattr(account, name))
            total.problem = account.problem or total.problem
            total.spill_refused = account.spill_refused or total.spill_refused
            known = set(total.set_aside)  # Several producers may report the same consumer.
            total.set_aside.extend([one for one in account.set_aside if one not in known])
        return total

    def unbalanced(self, since_ms: int) -> dict[str, list[str]]:
        """Return the edges that were unbalanced after `since_ms`, by pipeline."""
        found: dict[str, list[str]] = {}
        for (pipeline, edge), until_ms in sorted(self._unbalanced.items()):
            if until_ms > since_ms:
                found.setdefault(pipeline, []).append(edge)
        return found

    def spans(
        self, pipeline: str, edge: str, since_ms: int, now_ms: int, silence_ms: int
    ) -> list[Span]:
        """Return the history of an edge, with adjacent spans of the same verdict merged.

        Args:
            pipeline: The pipeline's ID.
            edge: The edge's name.
            since_ms: Spans that ended before this time are omitted.
            now_ms: The current Unix time.
            silence_ms: A period without a verdict for this long is reported as unverified for now.
        """
        told = [one for one in self._spans.get((pipeline, edge), ()) if one.to_ms > since_ms]
        merged: list[Span] = []
        for span in [*told, *self._unjudged((pipeline, edge), now_ms, silence_ms)]:
            _append(merged, replace(span), now_ms)
        return merged

    def _unjudged(self, edge: _Edge, now_ms: int, silence_ms: int) -> Iterator[Span]:
        for sidecar_id, report in self._reports_on(edge).items():
            judged_ms = report.judged[edge][0]
            if now_ms - judged_ms <= silence_ms:
                continue
            reason = f"records from sidecar {sidecar_id} are in flight and not confirmed yet"
            if now_ms - report.at_ms > silence_ms:
                reason = f"sidecar {sidecar_id}, which sends on this edge, is not reporting"
            yield Span(SpanVerdict.UNVERIFIED, judged_ms, now_ms, reason=reason)

    def _reports_on(self, edge: _Edge) -> dict[str, _Report]:
        """Return the reports that have an account of an edge, by sidecar."""
        return {one: self._reports[one] for one in sorted(self._of_edge.get(edge, ()))}

    def _no_more(self, sidecar_id: str, edges: Iterable[_Edge]) -> None:
        """Remove a sidecar from the index of these edges."""
        for edge in edges:
            self._of_edge[edge].discard(sidecar_id)
            if not self._of_edge[edge]:
                del self._of_edge[edge]

    def _end(self, sidecar_id: str, now_ms: int, how: str) -> None:
        """Close the accounts of a sidecar's boot."""
        report = self._reports.pop(sidecar_id)
        self._no_more(sidecar_id, report.edges)
        for edge, account in report.edges.items():
            if not account.lanes:
                continue  # It reported that it had stopped sending on this edge.
            reason = (
                f"sidecar {sidecar_id} {how}: the outcome of the last records that it sent is "
                "unknown"
            )
            begin_ms = report.judged[edge][0]
            self._add(edge, Span(SpanVerdict.UNVERIFIED, begin_ms, now_ms, reason=reason))

    def _add(self, edge: _Edge, span: Span) -> None:
        spans = self._spans.get(edge)
        if spans is None:
            if len(self._spans) >= EDGES_MAX:
                self._forget(next(iter(self._spans)))
            spans = self._spans[edge] = deque(maxlen=SPANS_MAX)
        _append(spans, span, SPAN_MAX_MS)
        if span.verdict is SpanVerdict.UNBALANCED:
            self._unbalanced[edge] = max(span.to_ms, self._unbalanced.get(edge, 0))

    def _forget(self, edge: _Edge) -> None:
        del self._spans[edge]
        self._unbalanced.pop(edge, None)


def _append(spans: MutableSequence[Span], span: Span, length_max_ms: int) -> None:
    """Merge a span into a touching one with the same verdict and reason, or append it."""
    for known in islice(reversed(spans), _NEIGHBOURS):  # The sidecars' reports interleave.
        same = (known.verdict, known.reason) == (span.verdict, span.reason)
        if same and span.from_ms <= known.to_ms and span.to_ms - known.from_ms <= length_max_ms:
            known.take(span)
            return
    spans.append(span)


_COUNTS = (
    "sent",
    "confirmed",
    "returned",
    "given_up",
    "unproven",
    "missing",
    "surplus",
    "disagreements",
    "lanes",
    "lanes_open",
    "lanes_starved",
)


def _span(before: EdgeAccount, now: EdgeAccount, from_ms: int, to_ms: int) -> Span:
    """Return the span between two reports of one boot."""
    sent, confirmed, returned, missing, surplus, given_up = [
        max(0, getattr(now, name) - getattr(before, name))
        for name in ("sent", "confirmed", "returned", "missing", "surplus", "given_up")
    ]
    verdict, reason = SpanVerdict.BALANCED, ""
    if now.disagreements > before.disagreements:
        verdict, reason = SpanVerdict.UNBALANCED, now.problem
    elif now.unproven > before.unproven:
        verdict = SpanVerdict.UNVERIFIED
        reason = f"the consumers did not account for {now.unproven - before.unproven} records"
    return Span(
        verdict, from_ms, to_ms, sent, confirmed, returned, missing, surplus, reason, given_up
    )
