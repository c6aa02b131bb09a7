"""Moves rows through a stage of any kind, and judges the outcome with the author's client."""

from __future__ import annotations

import json
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Collection, Hashable, Iterable, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

from conveyor_connectors.testing.caller import Delivery
from conveyor_connectors.testing.cases import PushCase, Row, SinkCase, SourceCase
from conveyor_connectors.testing.place import Place
from conveyor_connectors.testing.reader import Reader
from conveyor_connectors.testing.results import DeadLetter, Positions, Result, Waiting
from conveyor_connectors.testing.running_stage import RunningStage
from conveyor_connectors.testing.scenarios.trial import Trial
from conveyor_sdk import Record

_START = datetime(2025, 1, 1, tzinfo=UTC)
_SHOWN_MAX = 5


def identity(row: Any) -> Hashable:
    """Return what is compared of a row. A format such as CSV may have turned its ID into text."""
    try:
        return int(row["id"]), row["name"]
    except (KeyError, TypeError, ValueError):
        return json.dumps(row, sort_keys=True, default=repr)


def compare(found: Iterable[Any], expected: Iterable[Any], *, once: bool, what: str) -> None:
    """Fail unless the rows are the expected ones, in any order. `once` forbids duplicates."""
    counts, wanted = Counter(map(identity, found)), dict.fromkeys(map(identity, expected))
    faults = {
        "missing": [one for one in wanted if one not in counts],
        "unexpected": [one for one in counts if one not in wanted],
        "duplicated": [one for one, count in counts.items() if once and count > 1],
    }
    told = [f"{len(rows)} {word}: {rows[:_SHOWN_MAX]}" for word, rows in faults.items() if rows]
    assert not told, f"{what}: {'; '.join(told)}"


def records_of(rows: Iterable[Row]) -> list[Record[Row]]:
    """Return rows as records with a key and an event time."""
    return [
        Record(row, key=str(row["id"]), event_time=_START + timedelta(seconds=row["id"]))
        for row in rows
    ]


class Flow(ABC):
    """The rows of one place, across restarts of its stage.

    Attributes:
        expected: The rows that were offered.
        dead_letters: The dead letters so far.
    """

    def __init__(self, trial: Trial, place: Place) -> None:
        self.trial, self.place = trial, place
        self.expected: list[Any] = []
        self.dead_letters: list[DeadLetter] = []

    def offer(self, count: int) -> None:
        """Make more rows available to the stage."""
        self.expected += self.trial.rows(count)

    @abstractmethod
    def attempt(self, stage: RunningStage) -> None:
        """Move all offered rows that have not arrived yet.

        Raises:
            Waiting: The stage cannot do that now.
        """

    @abstractmethod
    def arrived(self) -> Sequence[Any]:
        """Return the rows that have arrived."""

    def move(self, stage: RunningStage) -> None:
        """Repeat `attempt` until it succeeds."""
        self.trial.patiently(lambda: self.attempt(stage))

    def verify(self, stage: RunningStage, what: str) -> None:
        """Move the remaining rows, and fail unless exactly the offered rows have arrived."""
        self.move(stage)
        assert not self.dead_letters, f"{what}: good rows are dead letters: {self.dead_letters[0]}"
        self._judge(stage, what)

    def _judge(self, stage: RunningStage, what: str) -> None:
        once = any(map(self.trial.promises, ("stable_offsets", "transactional", "idempotent")))
        compare(self.arrived(), self.expected, once=once, what=what)


class SourceFlow(Flow):
    """Reads seeded rows. For a source that generates its rows, a first reading is the reference.

    Attributes:
        start: Where the expected rows begin.
        committed: Where a new stage resumes.
        is_seeded: Whether the source has an input.
    """

    def __init__(self, trial: Trial, place: Place) -> None:
        super().__init__(trial, place)
        self.start: Positions = {}
        self.committed: Positions = {}
        self.is_seeded = trial.promises("paths") or trial.promises("addresses")
        self._readers: dict[RunningStage, Reader] = {}

    def offer(self, count: int) -> None:
        """Seed rows."""
        if self.is_seeded:
            rows = self.trial.rows(count)
            self.trial.case.seed(self.place, rows)
            self.expected += rows
        elif not self.expected:
            stage = self.trial.start(self.place)
            reader = stage.open()
            rows, first = reader.read(count + 1).rows, reader.steps[0]
            self.expected, self.start = rows[first.rows :], first.positions
            self.committed = first.positions
            stage.stop()

    def reader(self, stage: RunningStage) -> Reader:
        """Return the stage's reader, which starts at the committed positions."""
        if stage not in self._readers:
            self._readers[stage] = stage.open(self.committed)
        return self._readers[stage]

    def read(self, reader: Reader, rows: Collection[Any]) -> Result:
        """Read until these rows have arrived or the source finishes. One attempt."""
        wanted = set(map(identity, rows))
        return reader.read_until(
            lambda result: bool(result.dead_letters) or wanted <= set(map(identity, result.rows)),
            f"the source to emit all {len(wanted)} rows; it may have skipped one",
        )

    def known(self, rows: Iterable[Any]) -> list[Any]:
        """Leave out what a generating source emits after the reference."""
        wanted = set(map(identity, self.expected))
        return [row for row in rows if self.is_seeded or identity(row) in wanted]

    def attempt(self, stage: RunningStage) -> None:
        """Read and commit."""
        reader, seen = self.reader(stage), set(map(identity, self.arrived()))
        result = self.read(reader, [row for row in self.expected if identity(row) not in seen])
        self.dead_letters += result.dead_letters
        reader.commit()
        self.committed = dict(result.positions)

    def arrived(self) -> Sequence[Any]:
        """Return the rows of all readers."""
        return self.known(row for one in self._readers.values() for row in one.result.rows)


class PushFlow(Flow):
    """Sends rows to a push source until it confirms them."""

    _confirmed = 0

    def attempt(self, stage: RunningStage) -> None:
        """Send the unconfirmed rows."""
        assert stage.description.push
        if self.expected[self._confirmed :] and not self.send(self.expected[self._confirmed :]):
            raise Waiting("the source did not confirm the rows")
        self._confirmed = len(self.expected)

    def send(self, rows: Sequence[Row]) -> bool:
        """Send rows once the source listens, and return whether it confirmed them."""

        def once() -> bool:
            try:
                return bool(self.trial.case.send(self.place, rows))
            except OSError as error:
                raise Waiting(f"the source is not listening: {error}") from None

        return self.trial.patiently(once)

    def arrived(self) -> Sequence[Any]:
        """Return the rows that the sidecar has acknowledged for the stage."""
        return self.trial.sidecar.ingress.results[self.place.stage].rows


class CalledFlow(Flow):
    """Delivers rows to a sink or a transform. A new stage gets the unacknowledged ones again."""

    def __init__(self, trial: Trial, place: Place) -> None:
        super().__init__(trial, place)
        self._acknowledged = 0
        self._outputs: list[Any] = []
        self._in_flight: tuple[RunningStage, Delivery, int] | None = None

    def attempt(self, stage: RunningStage) -> None:
        """Deliver the unacknowledged rows."""
        while rows := self.expected[self._acknowledged :]:
            if self._in_flight is None or self._in_flight[0] is not stage:
                delivery = stage.delivery(records_of(rows), first=self._acknowledged)
                self._in_flight = stage, delivery, len(self.expected)
            _, delivery, end = self._in_flight
            result = delivery.run()
            self._outputs += result.rows
            self.dead_letters += result.dead_letters
            self._acknowledged, self._in_flight = end, None

    def arrived(self) -> Sequence[Any]:
        """Return the rows of a sink's destination, or the outputs of a transform."""
        is_sink = isinstance(self.trial.case, SinkCase)
        return self.trial.case.read(self.place) if is_sink else self._outputs

    def _judge(self, stage: RunningStage, what: str) -> None:
        self._outputs += self.trial.patiently(stage.end).rows
        if isinstance(self.trial.case, SinkCase):
            super()._judge(stage, what)
        else:
            expected = list(self.trial.case.expected(self.expected))
            assert self._outputs == expected, f"{what}: emitted {self._outputs}, not {expected}"


def flow_of(trial: Trial, place: Place | None = None) -> Flow:
    """Return the flow for the kind of connector."""
    if isinstance(trial.case, SourceCase):
        return SourceFlow(trial, place or trial.place)
    kind = PushFlow if isinstance(trial.case, PushCase) else CalledFlow
    return kind(trial, place or trial.place)
