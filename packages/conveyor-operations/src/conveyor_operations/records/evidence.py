"""Decide what became of a record from the responses of the sidecars. This module performs no I/O.

A partition is read again under a new term after a seek and, without stable offsets, by each new
owner. The outcome is that of the latest reading of which anything is known.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from conveyor_grpc.wire import accounts_pb2 as wire
from conveyor_grpc.wire.checkpoint_pb2 import Position
from conveyor_operations.records import trail
from conveyor_operations.records.outcome import Outcome, RecordOutcome, RecordStep

_FORGOTTEN = "Sidecars keep the outcomes of recent batches in memory, until they restart."
_PHRASES_MAX = 6


@dataclass(slots=True)
class Evidence:
    """What the cluster reports about a source record.

    Attributes:
        source: The source's stage ID.
        partition: The partition.
        offset: The offset.
        stages: The stage IDs in topological order, by their names in record IDs.
        committed: The partition's committed position, if it has one.
        may_be_row: Whether the source is allowed to emit tables.
        responses: The responses, by sidecar.
        silent: Why each other sidecar has not responded.
    """

    source: str
    partition: str
    offset: int
    stages: Mapping[str, str]
    committed: Position | None = None
    may_be_row: bool = False
    responses: dict[str, wire.TraceRecordResponse] = field(default_factory=dict)
    silent: dict[str, str] = field(default_factory=dict)

    @property
    def reader(self) -> wire.TracedReader | None:
        """The position of the partition's owner, unless that is known to have been replaced."""
        least = 0 if self.committed is None else self.committed.term
        readers = [one.reader for one in self.responses.values() if one.HasField("reader")]
        current = [one for one in readers if one.assignment_term >= least]
        return max(current, key=lambda one: one.assignment_term, default=None)

    @property
    def table(self) -> wire.TracedTable | None:
        """The table in which the record was last read, if it is known to be a row."""
        term = self._term
        tables = [one.table for one in self._batches if one.table.rows and one.term == term]
        return tables[-1] if tables else None

    @property
    def _batches(self) -> list[wire.TracedBatch]:
        return [batch for one in self.responses.values() for batch in one.batches]

    @property
    def _term(self) -> int | None:
        steps = [step for one in self.responses.values() for step in one.steps]
        terms = [step.term for step in steps if step.offset == self.offset]
        return max([*terms, *(one.term for one in self._batches if one.table.rows)], default=None)

    @property
    def _next_offset(self) -> int:
        if self.reader is not None:
            return self.reader.next_offset
        return 0 if self.committed is None else self.committed.ordinal

    def outcome(self) -> RecordOutcome:
        """Return the conclusion. For a row, the responses must cover the offsets of `table`."""
        term = self._term
        found = self._without_steps() if term is None else self._from_steps(term)
        notes = (*found.notes, *self._general_notes())
        return replace(found, notes=notes, unreachable=tuple(sorted(self.silent)))

    def _result(self, outcome: Outcome, words: str, *notes: str) -> RecordOutcome:
        sentence = f"Offset {self.offset} of {self.source}/{self.partition}: {words}."
        place = self.source, self.partition, self.offset
        return RecordOutcome(*place, outcome, sentence, outcome != "unknown", notes=notes)

    def _without_steps(self) -> RecordOutcome:
        reader, end = self.reader, self._next_offset
        if self.offset >= end:
            if self.committed is not None and self.committed.finished:
                return self._result("no-record", f"no such record; the partition ended at {end}")
            if reader is None and self.silent:
                return self._result("unknown", "not committed; whether it was read is not known")
            return self._result("not-read", f"not read yet; the source's next offset is {end}")
        if batches := self._batches:
            last = max(batches, key=lambda one: one.term)
            near = [
                str(getattr(last, name)) for name in ("previous", "next") if last.HasField(name)
            ]
            notes = [f"Nearby records have the offsets: {', '.join(near)}."] if near else []
            return self._result("no-record", "the source sent no record with this offset", *notes)
        if reader is not None and self.offset >= reader.low_offset:
            return self._result("unknown", "not committed yet; where it is, is not known")
        notes = [
            "The source has passed this offset, so it was acknowledged or skipped.",
            _FORGOTTEN,
        ]
        if not (self.silent or any(one.truncated for one in self.responses.values())):
            rows = ", but that of a row has its table's last offset" if self.may_be_row else ""
            notes.append(f"No stored dead letter has this offset{rows}.")
        words = "not known" if self.silent else "no longer known"
        return self._result("unknown", f"its outcome is {words}", *notes)

    def _from_steps(self, term: int) -> RecordOutcome:
        table, notes = self.table, list(self._other_readings(term))
        offsets = {self.offset} if table is None else set(table.offsets)
        facts = [one for one in trail.facts_of(self.responses, term) if one.offset in offsets]
        is_whole = any(one.kind == "read" for one in facts)
        is_whole &= not any(one.truncated for one in self.responses.values())
        doubt = ""
        if table is not None:
            facts, applies = trail.for_row(facts, table, self.offset)
            doubt = "" if applies and is_whole else "the row's own outcome is not known. Its table"
            notes.append(_table_note(table))
        elif self.may_be_row and all(one.path for one in facts):  # A source's record has path 0.
            doubt = "whether it was a row of a table is no longer known. The record or its table"
        steps = trail.described(trail.with_gaps(facts), self.stages)
        kinds, words = {step.kind for step in steps}, _summary(steps)
        complete = is_whole and kinds.isdisjoint(trail.GAPS)
        if table is not None and not doubt and not _has_row(table, self.offset):
            words += " (if a row has this offset; its table's offsets have gaps)"
        if not complete:
            notes.append(f"Some steps are missing. {_FORGOTTEN}")
        if "dropped" in kinds:
            notes.append(
                "A consumer that had already received a dropped record may still write it."
            )
        if doubt:
            return replace(self._result("unknown", f"{doubt}: {words}", *notes), steps=tuple(steps))
        return replace(
            self._result(_outcome(kinds, complete=complete), words, *notes),
            complete=complete,
            written_by=tuple(dict.fromkeys(one.stage for one in steps if one.kind == "written")),
            dead_letters=tuple(one.letter for one in steps if one.letter),
            steps=tuple(steps),
        )

    def _other_readings(self, term: int) -> Iterator[str]:
        reader, end = self.reader, self._next_offset
        if self.offset >= end and (reader is not None or (self.committed and not self.silent)):
            yield f"The source resumes at offset {end}, so it will read this offset again."
        elif not (reader or self.committed or self.silent):
            yield "The partition has no committed position, so this offset may be read again."
        elif reader is not None and reader.term > term:
            yield "This happened before the partition's latest seek or reassignment."
        letters = [
            f"{step.letter}@{sidecar}"
            for sidecar, response in sorted(self.responses.items())
            for step in response.steps
            if step.kind == "dead-letter" and step.term < term and step.offset == self.offset
        ]
        if letters:
            yield f"An earlier reading of this offset left dead letters: {_listed(letters, ', ')}."

    def _general_notes(self) -> Iterator[str]:
        reader, committed = self.reader, self.committed
        is_stable = reader is None or reader.stable_offsets
        if reader is None and committed is not None and committed.position:
            is_stable = committed.position.startswith(committed.ordinal.to_bytes(8, "big"))
        if not is_stable:
            yield (
                "The source has no stable offsets, so this is the sidecar's number for a record, "
                "which a restart or a seek can give to another record."
            )
        for sidecar, response in sorted(self.responses.items()):
            if response.truncated:
                yield f"Sidecar {sidecar} has too many steps to list, or unreadable dead letters."
        for sidecar, why in sorted(self.silent.items()):
            yield f"Sidecar {sidecar} {why}."


def _outcome(kinds: set[str], *, complete: bool) -> Outcome:
    if kinds & trail.IN_FLIGHT:
        return "in-flight"
    if "dead-letter" in kinds:
        return "dead-letter"
    if "written" in kinds:
        return "written"
    if not complete:  # The remaining outcomes imply that no branch has written the record.
        return "unknown"
    if "dropped" in kinds:
        return "dropped"
    return "consumed" if "consumed" in kinds else "filtered"


def _summary(steps: Sequence[RecordStep]) -> str:
    passing = ("read", "processed", "reshaped", "dead-lettered")
    ends = sorted(
        (one for one in steps if one.kind not in passing),
        key=lambda one: one.kind in {"not-selected", "filtered", *trail.GAPS},
    )
    phrases = [
        f"in flight, {one.description}" if one.kind in trail.IN_FLIGHT else one.description
        for one in ends
    ]
    return _listed(list(dict.fromkeys(phrases)), "; ") or "its outcome is not known"


def _listed(phrases: list[str], separator: str) -> str:
    more = len(phrases) - _PHRASES_MAX
    return separator.join([*phrases[:_PHRASES_MAX], *([f"and {more} more"] if more > 0 else [])])


def _has_row(table: wire.TracedTable, offset: int) -> bool:
    is_consecutive = table.offsets[-1] - table.first_offset + 1 == table.rows
    return is_consecutive or offset in (table.first_offset, *table.offsets)


def _table_note(table: wire.TracedTable) -> str:
    first, last = table.first_offset, table.offsets[-1]
    return f"Offsets {first} to {last} were read and tracked as one table of {table.rows} rows."
