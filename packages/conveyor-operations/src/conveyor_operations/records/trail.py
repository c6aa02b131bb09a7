"""Join the steps that sidecars report for one reading of a source record, and find the gaps.

Every record derived from it has its own path. A path that was sent to a stage must have an outcome
there; if no sidecar reports one, the trail has a gap. Nothing is inferred from a missing step.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from itertools import zip_longest
from typing import NamedTuple

from conveyor_grpc.wire import accounts_pb2 as wire
from conveyor_operations.records.outcome import RecordStep
from conveyor_sdk.carrier.table_paths import cut_path, row_path

_WORDS = {
    "read": "read by {stage}",
    "not-selected": "filtered by the edge {edge}",
    "on-edge": "waiting on the edge {edge}",
    "spilled": "spilled to disk on the edge {edge}",
    "unacknowledged": "sent on the edge {edge} and not acknowledged yet",
    "dropped": "dropped on the edge {edge}, whose consumer was too slow",
    "queued": "queued for {stage}",
    "in-call": "being processed by {stage}",
    "retrying": "waiting for a retry at {stage}",
    "storing": "waiting for a dead letter of {stage} to be stored",
    "dead-lettered": "dead-lettered at {stage}",
    "processed": "processed by {stage}",
    "reshaped": "processed by {stage}, which changed the number of rows",
    "filtered": "filtered by {stage}",
    "consumed": "consumed by {stage}, which keeps state and emitted nothing for it",
    "written": "written by {stage}",
    "dead-letter": "dead letter {letter} at {stage}: {reason}",
    "removed": "dead-lettered at {stage}, but since redriven, deleted or expired",
    "unknown": "its outcome at {stage} is not known",
}
"""The description of each kind of step that is shown, in their order within a stage."""
IN_FLIGHT = frozenset(
    {"on-edge", "spilled", "unacknowledged", "queued", "in-call", "retrying", "storing"}
)
GAPS = frozenset({"removed", "unknown"})
_NEED_OUTCOME = frozenset({"sent", "unsendable", "dead-lettered"})
_HANDLED = frozenset({"processed", "reshaped", "filtered", "consumed", "written"})


class Fact(NamedTuple):
    """One record of a step. `rows` is 0 unless the record is a table."""

    kind: str
    stage: str
    offset: int
    path: int
    rows: int
    sidecar: str
    step: wire.TraceStep

    @property
    def place(self) -> tuple[str, int, int]:
        """The stage and the record."""
        return self.stage, self.offset, self.path


def facts_of(responses: Mapping[str, wire.TraceRecordResponse], term: int) -> list[Fact]:
    """Return the facts of one reading, given the responses by sidecar."""
    return [
        Fact(step.kind, step.stage, step.offset, path, rows, sidecar, step)
        for sidecar, response in sorted(responses.items())
        for step in response.steps
        if step.term == term
        for path, rows in zip_longest(step.paths, step.rows, fillvalue=0)
    ]


def with_gaps(facts: list[Fact]) -> list[Fact]:
    """Add a fact for each record without an outcome, and omit facts that others supersede."""
    # A producer retains a frame until all its records are acknowledged, including finished ones.
    arrived = {
        (one.place, one.step.redrive)
        for one in facts
        if not one.step.producer and one.kind != "read"
    }
    facts = [
        one
        for one in facts
        if one.kind != "unacknowledged" or (one.place, one.step.redrive) not in arrived
    ]
    no_outcome = _NEED_OUTCOME | {"read", "not-selected"}
    settled = {one.place for one in facts if one.kind not in no_outcome}
    stored = {one.place for one in facts if one.kind == "dead-letter"}
    gaps: dict[tuple[str, int, int], Fact] = {}
    for one in facts:
        if one.kind == "dead-lettered" and one.place not in settled:
            gaps[one.place] = one._replace(kind="removed")
        elif one.kind in _NEED_OUTCOME and one.place not in settled:
            gap = one._replace(kind="unknown", sidecar="", step=wire.TraceStep())
            gaps.setdefault(one.place, gap)
    shown = stored | gaps.keys()
    kept = [one for one in facts if one.kind != "dead-lettered" or one.place not in shown]
    return [*kept, *gaps.values()]


def for_row(facts: list[Fact], table: wire.TracedTable, offset: int) -> tuple[list[Fact], bool]:
    """Narrow the facts of a table to one row, and return whether they certainly apply to it.

    A dead-lettered row can be identified only in the source's own table, and only if that has
    consecutive offsets and no key buckets. Otherwise all rows must have had the same outcome.
    """
    others: defaultdict[str, set[int]] = defaultdict(set)
    rows = [one for one in facts if one.step.is_row]
    if rows and list(table.offsets) == [table.first_offset + table.rows - 1]:
        paths = [row_path(cut_path(by_key=False), index) for index in range(table.rows)]
        own = paths.pop(offset - table.first_offset)
        foreign = set(paths)
        for one in rows:
            if one.path in foreign:
                others[one.stage].add(one.path)
        left_at = {one.stage for one in rows if one.path == own}
        rows, is_known = _of_row(rows, own, foreign)
        facts = _upstream([one for one in facts if not one.step.is_row], left_at)
        return [*facts, *rows], is_known and _is_uniform(facts, others)
    return facts, not rows and _is_uniform(facts, others)


def _of_row(rows: list[Fact], own: int, foreign: set[int]) -> tuple[list[Fact], bool]:
    """Omit the facts of other separated rows, and return whether the rest are all of `own`."""
    mine = {one.step.redrive for one in rows if one.path == own} - {0}
    theirs = {one.step.redrive for one in rows if one.path in foreign} - {0}
    own_paths = {own} | {one.path for one in rows if one.step.redrive in mine}
    foreign = foreign | {one.path for one in rows if one.step.redrive in theirs}
    kept = [one for one in rows if one.path not in foreign]
    return kept, all(one.path in own_paths for one in kept)


def _upstream(facts: list[Fact], left_at: set[str]) -> list[Fact]:
    """Omit what happened to a table at and after the stages where the row was separated from it."""
    edges = {(one.step.producer, one.stage) for one in facts if one.step.producer}
    cut_off = set(left_at)
    while more := {stage for producer, stage in edges if producer in cut_off} - cut_off:
        cut_off |= more
    # What another branch has sent to such a stage remains, and becomes a gap.
    whole = cut_path(by_key=False)
    return [
        one
        for one in facts
        if one.stage not in cut_off
        or (
            one.kind == "sent"
            and one.step.producer not in cut_off
            and not (one.path == whole and one.stage in left_at)
        )
    ]


def _is_uniform(facts: list[Fact], other_rows: Mapping[str, set[int]]) -> bool:
    """Return whether all rows of a table took the same way, except `other_rows` at each stage."""
    facts = with_gaps(facts)
    sent = {one.place: one.rows for one in facts if one.kind == "sent"}
    kinds: defaultdict[tuple[str, str], defaultdict[tuple[int, int], set[str]]]
    kinds = defaultdict(lambda: defaultdict(set))
    for one in facts:
        missing = sent.get(one.place, 0) - one.rows - len(other_rows.get(one.stage, ()))
        is_outcome = one.kind in _HANDLED or one.kind == "dead-letter"
        if one.kind == "reshaped" or (is_outcome and missing > (0 if one.rows else 1)):
            return False
        if one.kind == "unsendable" or (
            one.kind != "read" and one.place not in sent and is_outcome
        ):
            return False
        edge = one.step.producer if one.kind in ("sent", "not-selected") else ""
        kind = "in-flight" if one.kind in IN_FLIGHT else one.kind
        if kind != "dead-lettered":
            kinds[edge, one.stage][one.offset, one.path].add(kind)
    return all(len(set(map(frozenset, records.values()))) == 1 for records in kinds.values())


def described(facts: Iterable[Fact], stages: Mapping[str, str]) -> list[RecordStep]:
    """Merge similar facts into steps.

    Args:
        facts: The result of `with_gaps`.
        stages: The current stage IDs in topological order, by their names in record IDs.
    """
    groups: defaultdict[tuple[object, ...], list[Fact]] = defaultdict(list)
    ranks, kinds = {name: rank for rank, name in enumerate(stages)}, list(_WORDS)
    for one in facts:
        if one.kind in _WORDS:
            step, rank = one.step, ranks.get(one.stage, len(ranks))
            order = bool(step.redrive), rank, one.stage, kinds.index(one.kind)
            groups[*order, step.producer, one.sidecar, step.letter].append(one)
    return [_step(groups[key], stages) for key in sorted(groups)]


def _step(facts: list[Fact], stages: Mapping[str, str]) -> RecordStep:
    first = facts[0]
    stage, producer = (stages.get(name, name) for name in (first.stage, first.step.producer))
    letter = f"{first.step.letter}@{first.sidecar}" if first.kind == "dead-letter" else ""
    words = _WORDS[first.kind].format(
        stage=stage, edge=f"{producer}>{stage}", letter=letter, reason=first.step.reason
    )
    ages = [one.step.age_ms / 1000 for one in facts if one.step.HasField("age_ms")]
    return RecordStep(
        kind=first.kind,
        stage=stage,
        producer=producer,
        description=f"{words} (redriven)" if first.step.redrive else words,
        records=sum({one.place: one.rows or 1 for one in facts}.values()),
        sidecar=first.sidecar,
        seconds_ago=min(ages, default=None),
        redriven=bool(first.step.redrive),
        letter=letter,
    )
