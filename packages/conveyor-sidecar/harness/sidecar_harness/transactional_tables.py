"""The tables of simulated services that deduplicate with the SDK's rules."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

from conveyor_sdk.carrier.progress import NO_PROGRESS, CallProgress
from conveyor_sdk.destinations.database import AnswerTransaction
from conveyor_sdk.destinations.deduplication.written_records import HandledRecords, WrittenRecords
from conveyor_sdk.destinations.deduplication.written_runs import Changes, Run
from conveyor_sidecar.core.acked_marks import ended_marks
from conveyor_sidecar.core.effects import CallService
from conveyor_sidecar.core.redrive_ids import call_progress, service_frame


class TransactionalTables:
    """The data of all transactional services of a world, which survives crashes.

    Attributes:
        rows: The rows by stage and record name.
        lineages: The record IDs seen, each of which must have a row.
    """

    def __init__(self) -> None:
        self.rows: Counter[tuple[str, str]] = Counter()
        self.lineages: defaultdict[tuple[str, str], set[bytes]] = defaultdict(set)
        self._transaction = _MemoryTransaction()

    def write(self, call: CallService, names: Sequence[str], places: Sequence[int]) -> None:
        """Write the records at the indexes `places` of a call, unless already written."""
        stage, lineage, marks, progress = _request(call)
        for place in places:
            of_record = lineage[16 * place : 16 * place + 16]
            self.lineages[stage, names[place]].add(of_record)
        records = WrittenRecords(self._transaction, stage, lineage, marks, progress)
        wanted = set(records.unwritten()).intersection(places)
        self.rows.update((stage, names[place]) for place in wanted)
        records.note(sorted(wanted))

    def handle(self, call: CallService, places: Sequence[int]) -> set[int]:
        """Process the records at the indexes `places` of a transform's call.

        Returns:
            The indexes of records that are already acknowledged and must produce no output.
        """
        records = HandledRecords(self._transaction, *_request(call))
        answers = records.answers()
        records.note_answers({place: b"outputs" for place in places if place not in answers})
        return {place for place, answer in answers.items() if not answer}


def _request(call: CallService) -> tuple[str, bytes, bytes, CallProgress]:
    """Return the stage, record IDs, marks and progress that a service gets with a call."""
    marks, progress = ended_marks(call.frame, call.stable), call_progress(call)
    return call.instance.stage, service_frame(call).lineage(), marks, progress or NO_PROGRESS


class _MemoryTransaction(AnswerTransaction):
    """A transaction that needs no locking, because it takes no simulated time."""

    connection = None

    def __init__(self) -> None:
        self._runs: defaultdict[str, dict[int, int]] = defaultdict(dict)
        self._answers: defaultdict[str, dict[int, bytes]] = defaultdict(dict)

    @contextmanager
    def part(self) -> Iterator[None]:
        yield

    def settle(self, stage: str, lineages: Sequence[int]) -> None:
        pass

    def recorded(self, stage: str, within: Run) -> Sequence[Run]:
        runs = self._runs[stage]
        return [Run(one, runs[one]) for one in sorted(runs) if within.first <= one < within.next]

    def record(self, stage: str, changes: Changes) -> None:
        runs = self._runs[stage]
        for first in changes.gone:
            del runs[first]
        runs.update(changes.longer)
        runs.update(changes.new)

    def answers(self, stage: str, lineages: Sequence[int], start: int = 0) -> Mapping[int, bytes]:
        known = self._answers[stage]
        return {one: known[one] for one in lineages if one in known}

    def keep(self, stage: str, answers: Mapping[int, bytes]) -> None:
        self._answers[stage].update(answers)

    def forget(self, stage: str, *areas: Run) -> None:
        known = self._answers[stage]
        for one in [one for one in known if any(first <= one < end for first, end in areas)]:
            del known[one]
