"""The ledger, which checks writes, dead letters and commits against the invariants.

The ledger is outside the simulated system. It derives each record's expected destinations from its
name, observes every write, dead letter and commit, and raises `Broken` at the first violation.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container
from itertools import accumulate, pairwise

from conveyor_sdk.carrier.frame import Frame
from conveyor_sidecar.core.effects import CallService, StoreDeadLetter
from conveyor_sidecar.core.events import Failure
from conveyor_sidecar.core.table import Order, Slow
from sidecar_harness.records import (
    End,
    Fate,
    event_time_us,
    expected_ends,
    fate,
    is_large,
    is_late,
    key_of,
    source_name,
    source_place,
)
from sidecar_harness.scenario import BROKEN, CALM, HAND_OVER, LOSSY, SEEK, Scenario
from sidecar_harness.transactional_tables import TransactionalTables

_SPOTLESS = frozenset(
    {"cut", "repeat", "letter-failure", "router-outage", "source-failure", HAND_OVER}
)
_CONTESTED = frozenset({"reassign", "zombie", "drain", "scale", SEEK})
"""Faults that briefly give a partition two owners, both of which may write its records."""

_BREAKDOWNS = frozenset({"flaky", "service-crash", "crash"})
"""Faults that can make a service fail a valid record."""


class Broken(Exception):  # noqa: N818 - reads as "a law is broken"
    """An invariant was violated. The message says which and how."""


class Ledger:
    """The externally visible state of a world.

    Invariants:

    * Neither a committed position nor an acknowledgement to an application is ahead of the
    acknowledged records.
    * A source is told only of committed positions, or of acknowledged ones if it hears early.
    * At the end, every record was written, dead-lettered or filtered as expected.
    * A record ID belongs to one record, so an idempotent sink drops nothing. With stable offsets a
    record has one ID, so the sink duplicates nothing.
    * A record that is reread after a seek is written again under a new ID.
    * A transactional sink has one row per record ID, unless the record had another outcome. With
    commit marks it has one row per read, across replays and redrives.
    * A valid record is dead-lettered only if services fail or an edge times it out.
    * A redriven dead letter is removed only after its record has another outcome.
    * A record is declared poison only if it crashes its service, or if the service crashed twice
    spontaneously, possibly on that record.
    * Without faults there are no duplicates, even across partition moves, graceful shutdowns and
    scaling.
    * A record is duplicated only if it was uncommitted during a fault. A sink whose only instance
    stays healthy sees no duplicates from link and source failures.
    * Along ordered edges, a record's first write precedes those of its successors. If a partition
    had two owners, the successor is instead redelivered and written last.
    * One broken instance downstream of ordered edges causes no dead letter or duplicate, and poison
    records never get a healthy instance ejected.
    * An application is told "written" only if every sink on the record's path wrote it, and
    "dead-lettered" only if the record led to a dead letter.
    * No watermark passes an unacknowledged record, unless it is late or its partition was idle.
    """

    def __init__(self, scenario: Scenario) -> None:
        self.scenario = scenario
        self.tables = TransactionalTables()
        self.written: defaultdict[End, int] = defaultdict(int)
        self.dead: defaultdict[End, int] = defaultdict(int)
        self.rewritten: set[End] = set()
        self._removed: defaultdict[End, int] = defaultdict(int)
        self.committed: dict[str, int] = dict.fromkeys(self.partitions, 0)
        self.finished: dict[str, bool] = dict.fromkeys(self.partitions, False)
        self.read: dict[str, int] = dict.fromkeys(self.partitions, 0)
        self.is_poison = 0
        self.accidents = 0
        self.watermark_us = 0
        self.renewed = False
        self._deaths = 0
        self._ever_committed: defaultdict[str, int] = defaultdict(int)
        self._discarded: defaultdict[str, int] = defaultdict(int)
        self._acknowledged: defaultdict[str, set[int]] = defaultdict(set)
        self._lineages: dict[tuple[str, bytes], str] = {}
        self._names: defaultdict[End, set[bytes]] = defaultdict(set)
        self._readings: defaultdict[str, int] = defaultdict(lambda: 1)
        self._owed: set[End] = set()
        self._latest: dict[tuple[object, ...], tuple[tuple[int, ...], str]] = {}
        self._unsaid: set[End] = set()
        self._windows: defaultdict[str, list[tuple[int, int]]] = defaultdict(list)

    @property
    def partitions(self) -> list[str]:
        """Names of the source partitions."""
        return [f"p{number}" for number in range(self.scenario.partitions)]

    def fault(self) -> None:
        """Record a fault, after which uncommitted records may be duplicated."""
        for partition in self.partitions:
            window = (self.committed[partition], self.read[partition])
            windows = self._windows[partition]
            if window[0] < window[1] and (not windows or windows[-1] != window):
                windows.append(window)

    def service_died(self) -> None:
        """Record a service crash, whether spontaneous or caused by a record."""
        self._deaths += 1
        self.fault()

    def sought(self, partition: str, index: int, term: int = 0) -> None:
        """Record that an operator rewound a partition to this record, which began a term."""
        self.fault()
        self._windows[partition].append((index, self.read[partition]))
        self._readings[partition] += 1
        for end in self.written:
            origin, place = source_place(end[1])
            if origin == partition and place >= index:
                self._owed.add(end)
        self.committed[partition] = index
        self._ever_committed[partition] = max(self._ever_committed[partition], index)
        self.finished[partition] = False

    def emitted(self, partition: str, end: int) -> None:
        """A source sent records up to `end`."""
        self.read[partition] = max(self.read[partition], end)

    def delivered(self, frame: Frame) -> None:
        """Check records that have reached a service or the dead-letter store; see `TableLedger`."""

    def row_failures(self, call: CallService, failed: Container[int]) -> list[Failure]:
        """Return the failures of single rows, in the tables that have not `failed` already."""
        return []

    def buried_rows(self, letter: StoreDeadLetter) -> None:
        """The dead letter of a table's rows was stored."""

    def wrote(self, stage: str, name: str, lineage: bytes, redriven: bool = False) -> None:
        """A sink wrote a record."""
        if redriven:
            self.rewritten.add((stage, name))
            return
        self.written[stage, name] += 1
        self._owed.discard((stage, name))
        self._unsaid.discard((stage, name))
        if self.written[stage, name] > 1:
            self._check_repeat(stage, name)
        else:
            self._check_order(stage, name)
        known = self._lineages.setdefault((stage, lineage), name)
        if known != name:
            raise Broken(f"{stage}: lineage {lineage.hex()} is that of {known} and of {name}")
        if not self.scenario.stable_offsets:
            return
        lineages = self._names[stage, name]
        lineages.add(lineage)
        if len(lineages) > self._readings[source_place(name)[0]]:
            raise Broken(f"{stage}: {name} came under {len(lineages)} lineages: too many")

    def redriven(self, stage: str, name: str) -> None:
        """Check a redriven record whose dead letter is being removed."""
        self._removed[stage, name] += 1

    def buried(self, stage: str, name: str, is_poison: bool = False) -> None:
        """A dead letter was stored."""
        self.dead[stage, name] += 1
        minded = is_large(name) or fate(self.scenario.stages[stage], name) is not Fate.FINE
        slow = Slow.DEAD_LETTER in self.scenario.slow.values()
        plan = self.scenario
        broken = stage == plan.broken and (
            plan.flapping_ms or plan.has_outage or plan.faults != {BROKEN}
        )
        if not (minded or slow or broken or self.scenario.faults & _BREAKDOWNS):
            raise Broken(f"{stage} gives {name} up, and nothing is wrong with it")
        self.is_poison += is_poison
        innocent = fate(self.scenario.stages[stage], name) is not Fate.KILLER
        if is_poison and innocent and self.accidents < 2:
            raise Broken(f"{stage}: {name} is innocent, and was convicted of killing the service")

    def commit(self, partition: str, end: int, finished: bool) -> None:
        """Check that all records before a committed position are acknowledged."""
        for index in range(self.committed[partition], end):
            self._check_ended(partition, index, "a position is committed ahead of the sinks")
        self.committed[partition] = max(self.committed[partition], end)
        self._ever_committed[partition] = max(self._ever_committed[partition], end)
        if finished:
            if self.committed[partition] < self.scenario.records:
                raise Broken(f"{partition} is committed as finished at {end}")
            self.finished[partition] = True

    def discarded(self, partition: str, end: int) -> None:
        """Check the position up to which a source is told to discard its records."""
        if not self.scenario.hears_early and end > self._ever_committed[partition]:
            raise Broken(f"the source is told of position {end} of {partition} before its commit")
        for index in range(self._discarded[partition], end):
            self._check_ended(partition, index, "the source was told too early", ever=True)
        self._discarded[partition] = max(self._discarded[partition], end)

    def acknowledged(self, partition: str, indexes: list[int]) -> None:
        """Check records that an application has discarded as acknowledged."""
        for index in indexes:
            self._check_ended(partition, index, "an application was told too early")
        known = self._acknowledged[partition]
        known.update(indexes)
        while self.committed[partition] in known:
            self.committed[partition] += 1
        self.finished[partition] = self.committed[partition] == self.scenario.records

    def told(self, name: str, dead_lettered: bool) -> None:
        """An application was told that a record was written, or dead-lettered."""
        places: set[End] = set()
        ways = expected_ends(self.scenario.stages, "reader", name, places)
        if dead_lettered and not any(map(self.dead.get, places)):
            raise Broken(f"{name} is reported as dead-lettered, and has no dead letter")
        if not dead_lettered and not all(self.written.get(way[-1]) for way in ways):
            raise Broken(f"{name} is reported as written, and is not")

    def ejected(self, stage: str, instance: int) -> None:
        """A producer has ejected an instance."""
        plan = self.scenario
        healthy = (stage, instance) != (plan.broken, 0) and not plan.faults & _BREAKDOWNS
        if healthy and plan.is_ordered(stage) and not plan.has_outage:
            raise Broken(f"instance {instance} of {stage} is healthy, and was ejected")

    def passes(self, stage: str, watermark_us: int) -> None:
        """Check a watermark that a stage reports."""
        plan = self.scenario
        left_out = plan.idle_ms < plan.storm_ms
        if watermark_us <= self.watermark_us or plan.pushed or left_out:
            return
        for partition in self.partitions:
            for index in range(plan.records):
                name = source_name(partition, index)
                if self.watermark_us <= event_time_us(name) < watermark_us and not is_late(name):
                    law = f"the watermark of {stage} is ahead"
                    self._check_ended(partition, index, law, ever=True)
        self.watermark_us = watermark_us

    @property
    def complete(self) -> bool:
        """Every partition is committed to its end."""
        return all(self.finished.values())

    def check_end(self) -> None:
        """Nothing may be lost at the end, and nothing invented."""
        places: set[End] = set()
        for partition in self.partitions:
            for index in range(self.scenario.records):
                self._check_ended(partition, index, "a record is lost")
                self._ways(partition, index, places)
                if self.scenario.commit_marks:
                    self._check_redrives(partition, index)
        for (stage, name), lineages in self.tables.lineages.items():
            self._check_rows(stage, name, len(lineages))
        for stage, name in self._unsaid - self.dead.keys():
            raise Broken(f"{stage}: {name} does not have the last word of its turn")
        for stage, name in [*self.written, *self.rewritten, *self.dead]:
            if (stage, name) not in places:
                raise Broken(f"{stage} has {name}, which it should never have got")

    def _check_rows(self, stage: str, name: str, due: int) -> None:
        """Compare a transactional sink's rows for a record with the expected ones."""
        rows = self.tables.rows[stage, name]
        given_up = {Slow.DROP, Slow.DEAD_LETTER} & set(self.scenario.slow.values())
        if rows > due or (rows < due and not (given_up or self.dead)):
            raise Broken(f"{stage} has {rows} rows of {name} in its tables; {due} are due")

    def _check_redrives(self, partition: str, index: int) -> None:
        """Check that a redriven record has exactly one row or still a dead letter."""
        for way in self._ways(partition, index, set()):
            rows = self.tables.rows[way[-1]]
            if rows > self._readings[partition]:
                raise Broken(f"{way[-1][0]} has {rows} rows of {way[-1][1]} after redrives")
            may_lose = self._may_lose([stage for stage, _ in way])
            if (
                not rows
                and way[-1] in self.rewritten
                and not (may_lose or any(map(self._held, way)))
            ):
                raise Broken(f"{way[-1][0]} ignored the redrive of {way[-1][1]}, and has no row")

    @property
    def duplicates(self) -> int:
        """Writes beyond the first of a record at a sink."""
        return sum([times - 1 for times in self.written.values()])

    def _ways(self, partition: str, index: int, places: set[End]) -> list[list[End]]:
        name = source_name(partition, index)
        return expected_ends(self.scenario.stages, "reader", name, places)

    def _check_ended(self, partition: str, index: int, law: str, ever: bool = False) -> None:
        for way in self._ways(partition, index, set()):
            if self._may_lose([stage for stage, _ in way]):
                continue
            written = self.written.get(way[-1]) and (ever or way[-1] not in self._owed)
            if written or way[-1] in self.rewritten or any(map(self._held, way)):
                continue
            stage, name = way[-1]
            raise Broken(f"{law}: {name} has not ended at {stage}")

    def _may_lose(self, way: list[str]) -> bool:
        """Return whether records may be dropped on this path from the source."""
        slow = self.scenario.slow
        return Slow.DROP in [slow.get(f"{of}>{to}") for of, to in pairwise(["reader", *way])]

    def _held(self, place: End) -> bool:
        """Return whether a dead letter accounts for a record at this stage."""
        return self.dead.get(place, 0) > self._removed.get(place, 0)

    def _check_order(self, stage: str, name: str) -> None:
        """Check the order of a first write against earlier writes on the same path."""
        if self.scenario.faults & {LOSSY, SEEK}:
            return  # Lost or reread records arrive after later ones.
        source, *steps = name.split(">")
        way = ["reader", *[step.partition(".")[0] for step in steps], stage]
        orders = {self.scenario.orders.get(f"{of}>{to}", Order.NONE) for of, to in pairwise(way)}
        names = accumulate([source, *steps], "{}>{}".format)
        if self.scenario.pushed:
            return  # An application pushes to any sidecar that accepts.
        if (
            self._may_lose(way[1:])
            or Order.NONE in orders
            or any(map(self.dead.get, zip(way[1:], names, strict=True)))
        ):
            return  # A later owner may write an abandoned record.
        partition, index = source_place(name)
        rank = (index, *[int(step.partition(".")[2]) for step in steps])
        turn = None if orders == {Order.PARTITION} else key_of(name)
        latest, later = self._latest.get((*way, partition, turn), (rank, name))
        if latest > rank:
            if not self.scenario.faults & _CONTESTED:
                raise Broken(f"{stage} wrote {name} after {later}, which is of the same turn")
            self._unsaid.add((stage, later))
        self._latest[(*way, partition, turn)] = rank, name

    def _check_repeat(self, stage: str, name: str) -> None:
        if self.scenario.faults <= CALM | {BROKEN} and not self._deaths:
            raise Broken(f"{stage} wrote {name} twice, and nothing has failed")
        spotless = self.scenario.faults <= _SPOTLESS and not self._deaths
        if spotless and self.scenario.parallelism[stage] == 1:
            raise Broken(f"{stage} wrote {name} twice; its only instance never failed")
        if self.renewed or self.scenario.faults & _CONTESTED or LOSSY in self.scenario.faults:
            return
        if {Slow.DROP, Slow.DEAD_LETTER} & set(self.scenario.slow.values()):
            return  # A record that an edge abandoned is committed but may still be at its consumer.
        partition, place = source_place(name)
        if not any(low <= place < high for low, high in self._windows[partition]):
            raise Broken(f"{stage} wrote {name} twice; no fault happened while it was open")
