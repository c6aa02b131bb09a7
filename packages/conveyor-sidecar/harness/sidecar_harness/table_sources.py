"""Simulated sources of tables, and the ledger that checks their rows.

Such a source cuts its rows at random, so a replay cuts them elsewhere unless a cut plan forbids it.
A table is named after its rows, and a stage's outputs depend on that name. Every transform thus
aggregates: no output of one table equals an output of another.
"""

from __future__ import annotations

from collections.abc import Container

from conveyor_sdk.carrier.frame import Frame, write_u32, write_u64
from conveyor_sidecar.core.effects import CallService, OpenPartition, OpenSource, StoreDeadLetter
from conveyor_sidecar.core.events import Failure, SourceBatchRead
from conveyor_sidecar.core.redrive_ids import unwrapped
from conveyor_sidecar.core.table import CutPlan, TableOutput
from sidecar_harness.bad_rows import BadRows
from sidecar_harness.ledger import Broken, Ledger
from sidecar_harness.records import (
    End,
    checksum,
    encode_tables,
    event_time_us,
    expected_ends,
    is_large,
    key_of,
    names_of,
    source_name,
    source_place,
)
from sidecar_harness.scenario import Scenario
from sidecar_harness.services import Report, SourceStream, position_of
from sidecar_harness.world import World

_BUCKETS = 3


def rows_of(name: str) -> list[int]:
    """Return the indexes of the source rows that a record was made of.

    The table `p0/8~5~9~1` has the offset of row 8, and those of rows 5 to 9 that are in bucket 1.
    Without the last number it has all of them.
    """
    partition, index = source_place(name)
    numbers = [int(part) for part in name.split(">", maxsplit=1)[0].split("~")[1:]]
    if not numbers:
        return [index]
    first, last, *bucket = numbers
    return [row for row in range(first, last + 1) if bucket in ([], [_bucket(partition, row)])]


def _bucket(partition: str, row: int) -> int:
    return checksum(f"{partition}/{row}", "bucket") % _BUCKETS


class TableStream(SourceStream):
    """One stream of a source that sends tables."""

    def __init__(
        self, world: World, ledger: Ledger, opened: OpenSource, report: Report, faulty: bool
    ) -> None:
        super().__init__(world, ledger, opened, report, faulty)
        self._by_key = opened.table_output is TableOutput.BY_KEY
        self._plans: dict[str, CutPlan] = {}

    def open_partition(self, effect: OpenPartition) -> None:
        """Read a partition from a position, with the cuts of its plan."""
        self._plans[effect.partition] = effect.cut_plan
        super().open_partition(effect)

    def _batch_end(self, partition: str, first: int) -> int:
        plan = self._plans[partition]
        if 3 * first < plan.horizon:
            return dict(plan.ranges).get(3 * first, 3 * first + 1) // 3 + 1
        end = super()._batch_end(partition, first)
        # A row above the limit travels between tables, as a tombstone.
        large = (row for row in range(first, end) if is_large(source_name(partition, row)))
        return max(first + 1, next(large, end))

    def _emit(self, partition: str, first: int, end: int) -> None:
        last = source_name(partition, end - 1)
        if is_large(last):
            super()._emit(partition, first, end)
            return
        names = self._names(partition, first, end)
        rows = [len(rows_of(name)) for name in names]
        body, lengths = encode_tables(names, rows)
        self._sent_records += len(names)
        self._sent_bytes += len(body)
        self._ledger.emitted(partition, end)
        self._say(
            SourceBatchRead(
                self.source,
                self.stream,
                partition,
                body,
                lengths,
                position_of(end, stable_offsets=True),
                offsets=write_u64([3 * row for row in range(end - len(names), end)]),
                key_hashes=write_u64([key_of(name) for name in names]),
                event_time_us=event_time_us(last),
                rows=write_u32(rows),
                first_offset=3 * first,
            )
        )

    def _names(self, partition: str, first: int, end: int) -> list[str]:
        if end - first == 1:
            return [source_name(partition, first)]
        if not self._by_key:
            return [f"{partition}/{end - 1}~{first}~{end - 1}"]
        buckets = sorted({_bucket(partition, row) for row in range(first, end)})
        return [
            f"{partition}/{row}~{first}~{end - 1}~{bucket}"
            for row, bucket in enumerate(buckets, start=end - len(buckets))
        ]


class TableLedger(Ledger):
    """The ledger of a world whose source sends tables.

    It adds one invariant: between two seeks, each row is delivered in exactly one table. The other
    invariants then apply to that table, so it has one record ID, is written once and is not lost.
    """

    def __init__(self, scenario: Scenario) -> None:
        super().__init__(scenario)
        self.bad_rows = BadRows()
        self._tables: dict[tuple[str, int, int], str] = {}  # By partition, term and row.
        self._seeks = {partition: [(0, 0)] for partition in self.partitions}  # Term and index.

    def sought(self, partition: str, index: int, term: int = 0) -> None:
        """Record a seek, after which the rows may be cut elsewhere."""
        super().sought(partition, index, term)
        self._seeks[partition].append((term, index))

    def delivered(self, frame: Frame) -> None:
        """Check records that have reached a service or the dead-letter store."""
        for place, name in enumerate(names_of(frame)):
            table, (partition, _) = name.split(">", maxsplit=1)[0], source_place(name)
            term = unwrapped(frame.origins[frame.origin_indexes[place]]).term
            for row in rows_of(table):
                known = self._tables.setdefault((partition, term, row), table)
                if known != table:
                    raise Broken(f"row {partition}/{row} is in two tables: {known} and {table}")

    def row_failures(self, call: CallService, failed: Container[int]) -> list[Failure]:
        """See `BadRows.failures`."""
        return self.bad_rows.failures(call, failed)

    def buried_rows(self, letter: StoreDeadLetter) -> None:
        """See `BadRows.buried`."""
        self.bad_rows.buried(letter)

    def _ways(self, partition: str, index: int, places: set[End]) -> list[list[End]]:
        """Return the ways of the table in which a row was last read; add the places of all."""
        ways: list[list[End]] = []
        for term, first in self._seeks[partition]:
            if first <= index:
                ways = self._ways_in(partition, term, index, places)
        return ways

    def _ways_in(self, partition: str, term: int, index: int, places: set[End]) -> list[list[End]]:
        name: str | None = source_name(partition, index)
        if name and not is_large(name):
            name = self._tables.get((partition, term, index))
        if name is None:  # No way ends here.
            return [[("reader", f"row {partition}/{index}")]]
        return expected_ends(self.scenario.stages, "reader", name, places)

    def _check_ended(self, partition: str, index: int, law: str, ever: bool = False) -> None:
        seeks = self._seeks[partition]
        if ever and len(seeks) > 1:
            return  # The row may have ended in an earlier table, which `_ways` does not follow.
        # A row below the last seek is not read again, although the rest of its table is.
        super()._check_ended(partition, index, law, ever or index < seeks[-1][1])
