"""Detects the duplicates in a call, and records the IDs of the newly written records.

After a failure, a record may be redelivered although its row is written. Each transaction therefore
also stores the IDs of its records, and the handler never sees a record whose ID is stored. The IDs
are read before the handler runs and again under a lock before the commit, so this also holds when
two processes both believe that they own the stage.

A transform must also resend its outputs when a record is redelivered. They are stored until the
record is acknowledged and committed (`stored_outputs.py`).
"""

from __future__ import annotations

import logging
import struct
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from itertools import chain, compress

from conveyor_sdk.carrier.lineage import LINEAGE_BYTES, Origin, first_id, terms_id
from conveyor_sdk.carrier.progress import NO_PROGRESS, CallProgress, CommitMark, MarkedCuts
from conveyor_sdk.destinations.database import AnswerTransaction, Transaction
from conveyor_sdk.destinations.deduplication.cut_history import CutHistory, forget_cuts
from conveyor_sdk.destinations.deduplication.partition_history import PartitionHistory
from conveyor_sdk.destinations.deduplication.run_editor import RunEditor
from conveyor_sdk.destinations.deduplication.stored_outputs import merged_answer
from conveyor_sdk.destinations.deduplication.written_runs import (
    REACH,
    Run,
    below,
    clipped,
    overlapping,
    runs_of,
    shifted,
    spans,
    union,
    unwritten,
    without,
)
from conveyor_sdk.errors import Busy

ADOPTED_BYTES_MAX = 1024 * 1024
"""The limit on abandoned outputs that one replayed record adopts. It always adopts at least one
record's outputs.
"""
RETAINED_RECORDS_MAX = 250_000
"""A commit mark retains the outputs of at most this many records of one path."""
_LOOKED_UP_AT_ONCE = 1_000

_log = logging.getLogger("conveyor_sdk.databases.deduplication")


class WrittenRecords:
    """The deduplication of one call to a sink.

    Args:
        transaction: The call's transaction.
        stage: The stage's name, qualified by its pipeline.
        lineage: The 16-byte ID of each record of the call.
        ended: 16 bytes for each `ended` mark, from a sidecar that sends no commit marks; see
            `written_runs.py`.
        progress: The commit marks and the origins of the records.

    Raises:
        Busy: A source replays its rows in other tables than before; see `cut_history.py`.
    """

    def __init__(
        self,
        transaction: Transaction,
        stage: str,
        lineage: bytes,
        ended: bytes,
        progress: CallProgress = NO_PROGRESS,
    ) -> None:
        self._transaction = transaction
        self._stage = stage
        self._ids = _numbers(lineage)
        self._ended = _numbers(ended)
        self._marks = {mark.origin: mark for mark in progress.marks}
        self._replaying_terms = {
            mark.origin._replace(term=0): mark.origin.term
            for mark in progress.marks
            if mark.replays_from is not None
        }
        self._origins = list({**progress.paths, **self._marks})
        self._paths = {
            first_id(origin, path): (origin, path)
            for origin, paths in progress.paths.items()
            for path in paths
        }
        self._firsts = sorted(self._paths)
        self._redriven = progress.redriven and progress.redriven & set(self._ids)
        self._returning: Set[int]
        """The records that only the history can tell from duplicates."""
        self._read()

    def unwritten(self) -> Sequence[int]:
        """Return the indexes of the records that have not taken effect yet."""
        return unwritten(self._done, self._ids)

    def repeated(self) -> dict[int, int]:
        """Return the indexes of records that occur earlier in the call, each with the first index.

        A replaced sender and its successor, or a replay and a redrive, may both have sent it.
        """
        if isinstance(self._ids, range):
            return {}
        firsts: dict[int, int] = {}
        found = [firsts.setdefault(one, place) for place, one in enumerate(self._ids)]
        return {place: first for place, first in enumerate(found) if first != place}

    def note(self, places: Sequence[int]) -> None:
        """Record that the records at `places` are written. This is a transaction's last step.

        Raises:
            Busy: Another process has written some of them in the meantime. The caller must roll
                back.
        """
        self._record(self._lock(places), {})

    def retain(self, area: Run, runs: Sequence[Run]) -> int | None:
        """Do nothing, because a sink stores no outputs; see `partition_history.Outputs`."""
        return 0

    def _read(self) -> None:
        """Load the relevant runs, and determine which of the call's records are duplicates."""
        runs = self._runs = RunEditor(self._transaction, self._stage)
        self._histories = {origin: PartitionHistory(origin, runs) for origin in self._origins}
        areas = spans(self._ids)
        loaded = [*areas, *below(self._ended)]
        for history in self._histories.values():
            loaded += history.head
        runs.load(loaded)
        committed: list[Run] = []
        doubtful: list[Run] = []
        for first, (origin, _) in self._paths.items():
            history, end = self._histories[origin], self._committed(origin)
            if overlapping(areas, run := Run(first, first + end)):
                committed.append(run)
                if end != REACH:
                    doubtful += [shifted(part, first) for part in history.incomplete(end)]
        self._acknowledged = union([*runs.loaded, *committed]) if committed else runs.loaded
        self._done, self._returning = self._acknowledged, self._redriven
        if doubtful := without(union(doubtful), runs.loaded):
            # Replayed although committed: by a replaced sidecar, or after the routers' restore. To
            # skip such a record without an effect would make the source report it as complete.
            stale = {one for one in self._ids if overlapping(doubtful, Run(one, one + 1))}
            self._returning = stale.union(self._redriven)
        if returning := {one: self._locate(one) for one in self._returning}:
            runs.load([area for of, *at in returning.values() for area in of.evidence_areas(*at)])
            done = [one for one, (of, *at) in returning.items() if of.had_effect(*at)]
            self._done = union([*without(self._done, runs_of([*returning])), *runs_of(done)])
        self._cuts: list[CutHistory] = []
        for mark in self._marks.values():
            if mark.cuts is not None:
                self._check_cuts(mark, mark.cuts)

    def _check_cuts(self, mark: CommitMark, cuts: MarkedCuts) -> None:
        """Compare a partition's cuts with the stored ones, if the call has records of it."""
        origin = mark.origin
        ids = runs_of([one for one in self._ids if one not in self._redriven])
        own = {
            first: clipped(ids, Run(first, first + REACH))
            for first, (of, _) in self._paths.items()
            if of == origin
        }
        offsets = union([shifted(run, -first) for first, runs in own.items() for run in runs])
        if not offsets:
            return
        known = MarkedCuts(max(cuts.start, mark.committed), cuts.ranges)
        history = CutHistory(self._histories[origin], self._runs, known, offsets)
        if (offset := history.conflict()) is None:
            self._cuts.append(history)
        elif any(one._replace(term=origin.term) == origin and one > origin for one in self._marks):
            # A seek has replaced these records, so they must neither take effect nor wait.
            self._done = union([*self._done, *chain.from_iterable(own.values())])
        else:
            raise history.error(offset)

    def _committed(self, origin: Origin) -> int:
        """Return the offset below which the records of an origin are acknowledged."""
        if origin.term < self._replaying_terms.get(origin._replace(term=0), 0):
            return REACH  # The newer term replays them, and may do so in this very call.
        mark = self._marks.get(origin)
        return max(self._histories[origin].committed, mark.committed if mark else 0)

    def _locate(self, record_id: int) -> tuple[PartitionHistory, int, int]:
        """Return the partition, path and offset of one of the call's records."""
        first = self._firsts[bisect_right(self._firsts, record_id) - 1]
        origin, path = self._paths[first]
        return self._histories[origin], path, record_id - first

    def _lock(self, places: Sequence[int]) -> Sequence[int]:
        """Lock out other processes until the commit. Return the IDs at the ascending `places`."""
        written = self._ids if len(places) == len(self._ids) else [self._ids[p] for p in places]
        partitions = map(terms_id, self._origins)
        self._transaction.settle_with_marks(self._stage, written, [*self._ended, *partitions])
        if not self._transaction.is_alone:
            self._read()
        if len(unwritten(self._done, written)) < len(written):
            raise Busy("another process has written some of these records", after=0)
        return written

    def _late(self, written: Sequence[int]) -> set[int]:
        """Return the records of which an earlier delivery is acknowledged here."""
        returning = self._returning and self._returning & set(written)
        return {one for one in returning if overlapping(self._acknowledged, Run(one, one + 1))}

    def _record(self, written: Sequence[int], late_answers: Mapping[int, bytes]) -> None:
        written_paths: dict[Origin, list[int]] = {}
        if late := self._late(written):
            written = [one for one in written if one not in late]
            written_paths = {self._locate(one)[0].origin: [] for one in late}
            retained = [self._retain_redriven(one, late_answers.get(one, b"")) for one in late]
            self._transaction.settle_with_marks(self._stage, [*written, *retained], ())
        self._runs.add([*runs_of(written), *below(self._ended)])
        for span in spans(written) if self._paths else ():
            history, path, _ = self._locate(span.first)
            history.track(path)
            written_paths.setdefault(history.origin, []).append(path)
        for cuts in self._cuts:
            cuts.store()
        self._apply_marks(written_paths)
        for history in self._histories.values():
            history.limit(self, self._transaction.history_max)
        self._transaction.record(self._stage, self._runs.changes())

    def _retain_redriven(self, record_id: int, answer: bytes) -> int:
        history, path, offset = self._locate(record_id)
        if offset < history.forgotten_below:
            _log.warning(
                "stage %s applies the redriven record %d of partition %r without deduplication:"
                " too many dead letters have followed it. If a replay has processed the record"
                " as well, it is now duplicated",
                self._stage,
                offset,
                history.origin.partition,
            )
        return history.retain_redriven(path, offset, len(answer))

    def _apply_marks(self, written_paths: Mapping[Origin, Sequence[int]]) -> None:
        due: list[tuple[PartitionHistory, CommitMark]] = []
        for origin, mark in self._marks.items():
            history = self._histories[origin]
            for earlier in self._earlier_terms(mark):
                if self._may_retire(earlier):
                    earlier.retire(self)
            # A partition that has never reached this stage needs no cursor.
            is_known = history.committed or history.paths or origin in written_paths
            if is_known and mark.committed > history.committed:
                due.append((history, mark))
        self._runs.load([area for history, _ in due for area in history.in_flight(history.paths)])
        for history, mark in due:
            forget_cuts(history, self._runs, mark.committed)
            history.advance(mark, self, written_paths.get(mark.origin, ()))

    def _earlier_terms(self, mark: CommitMark) -> list[PartitionHistory]:
        """Load the terms whose uncommitted records the source replays under new IDs."""
        if mark.replays_from is None:
            return []
        terms = self._histories[mark.origin].earlier_terms
        found = [PartitionHistory(mark.origin._replace(term=term), self._runs) for term in terms]
        self._runs.load([area for one in found for area in one.head])
        self._runs.load([area for one in found for area in one.in_flight(one.paths)])
        return found

    def _may_retire(self, earlier: PartitionHistory) -> bool:
        return True


class HandledRecords(WrittenRecords):
    """The deduplication of one call to a transform, whose outputs are kept.

    A source without stable offsets replays records under new IDs, so the handler sees them again.
    Its state already reflects the first delivery, and a filter would now drop a record whose
    outputs never reached the sink. To keep at-least-once delivery, the replay *adopts* the outputs
    of abandoned deliveries: they are emitted as outputs of a replayed record.
    """

    _transaction: AnswerTransaction

    def __init__(
        self,
        transaction: AnswerTransaction,
        stage: str,
        lineage: bytes,
        ended: bytes,
        progress: CallProgress = NO_PROGRESS,
    ) -> None:
        super().__init__(transaction, stage, lineage, ended, progress)
        self._unadopted: set[Origin] = set()
        self._forgotten: list[Run] = []
        self._retained: dict[int, bytes] = {}

    def answers(self) -> dict[int, bytes]:
        """Return the responses to the records that were handled before, by index.

        An empty one means that nothing is left to emit, or that the record is `repeated` and has no
        response yet.
        """
        unwritten_ones = self.unwritten()
        if len(unwritten_ones) == len(self._ids):
            return {}
        fresh = set(unwritten_ones)
        handled = [place for place in range(len(self._ids)) if place not in fresh]
        known = self._transaction.answers(self._stage, [self._ids[place] for place in handled])
        return {place: known.get(self._ids[place], b"") for place in handled}

    def note_answers(self, answers: Mapping[int, bytes]) -> dict[int, bytes]:
        """Record the responses to the records at these indexes; as `note`.

        Returns:
            The responses that have adopted outputs, to be sent instead of the given ones.
        """
        places = sorted(answers)
        return self._note_answers(places, [answers[place] for place in places])

    def note_all_answers(self, answers: Sequence[bytes]) -> dict[int, bytes]:
        """Do the same with a response for each record."""
        return self._note_answers(range(len(answers)), answers)

    def retain(self, area: Run, runs: Sequence[Run]) -> int | None:
        """See `partition_history.Outputs`."""
        fits = sum([run.next - run.first for run in runs]) <= RETAINED_RECORDS_MAX
        ids = [one for run in runs for one in range(*run)] if fits else []
        kept = self._transaction.answers(self._stage, ids, area.first) if ids else {}
        self._forgotten.append(area)
        self._retained |= kept
        return sum(map(len, kept.values())) if fits else None

    def _note_answers(self, places: Sequence[int], answers: Sequence[bytes]) -> dict[int, bytes]:
        written = self._lock(places)
        kept = dict(compress(zip(written, answers, strict=True), answers))
        amended: dict[int, bytes] = {}
        for mark in self._marks.values():
            for at, adopted in self._adopt(mark, written).items():
                answer = kept[written[at]] = merged_answer([*adopted, answers[at]])
                amended[places[at]] = answer
        # Marks delete whole packs that begin above the cursor, so none may reach across it.
        late = {one: kept.pop(one) for one in self._late(written) if one in kept}
        self._record(written, late)
        self._forget()
        for some in filter(None, (kept, self._retained | late)):
            self._transaction.keep(self._stage, some)
        self._forgotten += below(self._ended)
        self._forget()
        return amended

    def _forget(self) -> None:
        """Delete the outputs that `retain` has released, in as few statements as possible."""
        if self._forgotten:
            self._transaction.forget(self._stage, *union(self._forgotten))
            self._forgotten = []

    def _may_retire(self, earlier: PartitionHistory) -> bool:
        return earlier.origin not in self._unadopted

    def _adopt(self, mark: CommitMark, written: Sequence[int]) -> dict[int, list[bytes]]:
        """Take abandoned outputs; return them by the index in `written` of their new parent."""
        parents = (
            at
            for at, one in enumerate(written)
            if one not in self._returning and self._locate(one)[0].origin == mark.origin
        )
        adopted: dict[int, list[bytes]] = {}
        taken: list[bytes] = []
        room = 0
        for history, offsets in self._abandoned(mark):
            end = offsets.first
            for offset, answer in self._outputs_of(history, offsets):
                if room <= 0 and offset >= end:
                    if (parent := next(parents, None)) is None:
                        self._unadopted.add(history.origin)
                        break
                    taken, room = adopted.setdefault(parent, []), ADOPTED_BYTES_MAX
                taken.append(answer)
                room, end = room - len(answer), offset + 1
            for first, _ in history.in_flight(history.paths if end > offsets.first else ()):
                self.retain(Run(first + history.committed, first + end), ())
                self._runs.remove(shifted(Run(offsets.first, end), first))
        self._forget()
        return adopted

    def _abandoned(self, mark: CommitMark) -> Iterator[tuple[PartitionHistory, Run]]:
        """Yield the offset ranges that were handled here and are being replayed under new IDs."""
        if mark.replays_from is None:
            return
        for earlier in self._earlier_terms(mark):
            yield earlier, Run(max(mark.replays_from, earlier.committed), REACH)
        history = self._histories[mark.origin]
        skipped = Run(max(mark.replays_from, history.committed), mark.first_offset)
        if skipped.first < skipped.next:
            self._runs.load(history.in_flight(history.paths))
            yield history, skipped

    def _outputs_of(self, history: PartitionHistory, offsets: Run) -> Iterable[tuple[int, bytes]]:
        """Yield the offset and response of each record in a range that has outputs, in order."""
        records = sorted(
            (one - first, one)
            for first, _ in history.in_flight(history.paths)
            for run in self._runs.inside(shifted(offsets, first))
            for one in range(*run)
        )
        for start in range(0, len(records), _LOOKED_UP_AT_ONCE):
            some = records[start : start + _LOOKED_UP_AT_ONCE]
            found = self._transaction.answers(self._stage, [one for _, one in some])
            yield from ((offset, found[one]) for offset, one in some if one in found)


def has_handled(transaction: Transaction, stage: str, lineages: Iterable[bytes]) -> bool:
    """Return whether a stage has handled any record at or after one of these IDs.

    Args:
        transaction: The transaction to read in.
        stage: The stage's name, qualified by its pipeline.
        lineages: The ID of each source partition's next record, for each path to the stage.
    """
    for lineage in lineages:
        number = int.from_bytes(lineage, "big")
        if any(
            run.next > number for run in transaction.touching(stage, [Run(number, number + REACH)])
        ):
            return True
    return False


def _numbers(lineages: bytes) -> Sequence[int]:
    """Return IDs as numbers; as a `range` if they are consecutive, as in most calls."""
    count = len(lineages) // LINEAGE_BYTES
    if count:
        halves = struct.unpack_from(f">{2 * count}Q", lineages)
        high, low = halves[:2]
        if halves[1::2] == tuple(range(low, low + count)) and halves[::2].count(high) == count:
            return range(high << 64 | low, (high << 64 | low) + count)
    return [
        int.from_bytes(lineages[start : start + LINEAGE_BYTES], "big")
        for start in range(0, len(lineages), LINEAGE_BYTES)
    ]
