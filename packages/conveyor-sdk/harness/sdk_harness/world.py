"""One world: a source with two partitions, a stateful transform, a sink, and faults.

The world acts as worst-case sidecars. Records are redelivered from the committed position to either
instance, regrouped, reordered or duplicated within a call. Responses are lost, calls arrive long
after their sender has gone, and one instance runs while the other is suspended. Records are
dead-lettered at either stage and redriven before, during or after a replay. After the fault phase,
every record must be acknowledged. One world in four uses the sidecars of release 0.2.0, which send
no commit marks.
"""

from __future__ import annotations

import json
import random
import sqlite3
from collections import Counter
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from conveyor_sdk.carrier.progress import CommitMark
from conveyor_sdk.databases import SqliteDatabase, TwoPhaseDatabase
from conveyor_sdk.destinations.database import ANSWERS, TABLE, SqlTransaction
from conveyor_sdk.handlers.calls.called_service import CalledService
from conveyor_sdk.handlers.calls.record_requests import SinkRequest, TransformRequest
from conveyor_sdk.state import State
from conveyor_sdk.wire import record_pb2, sink_pb2, transform_pb2
from sdk_harness.dead_letters import DeadLetters, Letter
from sdk_harness.laws import Laws, Source, Violated
from sdk_harness.processes import FailingSqlite, Process
from sdk_harness.services import (
    BAD_RANK,
    BAD_WORD,
    CREATE,
    Handlers,
    reckoned,
)
from sdk_harness.stages import (
    PIPELINE,
    Delivery,
    Instance,
    Parcel,
    origin_of,
    request_of,
)
from sdk_harness.target import ForgetfulTarget, Target, Warehouse

SINKS = ("table", "two phases", "forgetful target")
FAULTS = {
    "a process dies at a step": 0.004,
    "it stalls at a step": 0.01,
    "a statement fails": 0.006,
    "with its transaction": 0.5,
    "a commit is denied": 0.05,
    "the target times out": 0.03,
    "the target lies": 0.2,
    "it has given the rows up": 0.5,
    "a handler fails": 0.04,
    "a handler saves": 0.05,
    "records are reordered": 0.4,
    "records of two senders are merged": 0.3,
    "the other instance is called": 0.2,
    "an answer is lost": 0.1,
    "a call arrives late": 0.1,
    "records are read again": 0.05,
    "and their former sender lives": 0.5,
    "a record is dead-lettered": 0.15,
    "although it is delivered": 0.3,
    "a dead letter is redriven": 0.1,
    "a process is calm": 0.05,
    "a process dies between calls": 0.03,
}
"""The faults and their probability per opportunity. A world enables about three in four."""
STORM_TURNS = 120
_CALM_TURNS_MAX = 2_000
_PARTITIONS = ("a", "b")
_WORDS = ("tea", "tea", "tea", "milk", "milk", "rum", "salt", "flour", BAD_WORD)
_STAGES = ("count", "out")
_ROWS_FOR_A_LETTER = 6
"""At most: a complete range, the size of the history, and a run and an index row for two paths."""
_MIDNIGHT_S = 1_700_006_400


class World:
    """One simulation run.

    Args:
        seed: Determines all random choices.
        folder: An empty directory.
        death: The 1-based step of a single crash, after which records are reread. 0 means no fault,
            and None means random faults.

    Attributes:
        steps: The number of steps of all processes so far.
        faults: The number of occurrences of each fault.
    """

    def __init__(self, seed: int, folder: Path, death: int | None = None) -> None:
        self._chance = chance = random.Random(seed)
        self._death, self._is_stormy = death, death is None
        self._rates = {name: rate for name, rate in FAULTS.items() if chance.random() < 0.75}
        self.steps = 0
        self.faults: Counter[str] = Counter()
        self._length = chance.randint(8, 30) if death is None else 5
        self._words = {one: chance.choices(_WORDS, k=self._length) for one in _PARTITIONS}
        self._next = dict.fromkeys(_PARTITIONS, 0)
        self._committed, self._marked = dict(self._next), dict(self._next)
        self._ended: set[Source] = set()
        self._has_commit_marks = seed % 4 != 3
        self._letters = DeadLetters()
        self._waiting: dict[str, list[Parcel]] = {stage: [] for stage in _STAGES}
        self._sent: list[tuple[str, Sequence[Parcel], bytes]] = []
        self._violated: Violated | None = None
        self._sink, self._warehouse = SINKS[seed % len(SINKS)], Warehouse()
        self._handlers = Handlers(batched=chance.random() < 0.5)
        self._paths = {"count": folder / "a", "out": folder / chance.choice("ab")}
        self._reader = sqlite3.connect(self._paths["out"], timeout=0, isolation_level=None)
        self._reader.execute("PRAGMA synchronous = OFF")
        self._reader.execute(CREATE)
        self._laws = Laws(self._rows)
        self._instances = {
            stage: [Instance(self._paths[stage], self._begin, declare, kind) for _ in range(2)]
            for stage, declare, kind in (
                ("count", self._handlers.counting, TransformRequest),
                ("out", self._writing, SinkRequest),
            )
        }

    def run(self) -> None:
        """Run the world to completion.

        Raises:
            Violated: An invariant was violated.
        """
        try:
            for _ in range(STORM_TURNS if self._is_stormy else 0):
                self._turn()
            self._is_stormy = False
            for _ in range(_CALM_TURNS_MAX):
                if len(self._ended) == len(_PARTITIONS) * self._length and not self._letters.stored:
                    break
                if self._letters.stored and not any(self._waiting.values()):
                    self._redrive(self._letters.stored[0])
                self._turn()
            else:
                raise Violated("everything ends: some records do not")
            self._death = 0
            self._judge()
        finally:
            self._reader.close()
            for instances in self._instances.values():
                for instance in instances:
                    instance.kill()

    def _begin(self) -> Process:
        return Process(self._fate, self._happens)

    def _writing(self, database: FailingSqlite, process: Process) -> CalledService:
        if self._sink == "table":
            return self._handlers.writing(database, process)
        target = (Target if self._sink == "two phases" else ForgetfulTarget)(
            self._warehouse, process
        )
        return self._handlers.writing(TwoPhaseDatabase("rows", target, database), process)

    def _rows(self) -> list[str]:
        shown = [row for rows in self._warehouse.shown.values() for row in rows]
        return shown + [row for (row,) in self._reader.execute("SELECT row FROM written")]

    def _happens(self, fault: str) -> bool:
        assert fault in FAULTS
        happens = self._is_stormy and self._chance.random() < self._rates.get(fault, 0.0)
        self.faults[fault] += happens
        return happens

    def _fate(self) -> bool:
        self.steps += 1
        if self._happens("it stalls at a step"):
            try:
                for _ in range(self._chance.randint(1, 4)):
                    self._turn()
            except Violated as violated:  # The service would treat it as its own failure.
                self._violated = violated
        if self.steps == self._death:
            self._read_again()
            return True
        return self._happens("a process dies at a step")

    def _turn(self) -> None:
        chance = self._chance
        partition, stage = chance.choice(_PARTITIONS), chance.choice(_STAGES)
        if self._happens("records are read again"):
            self._read_again()
        if chance.random() < 0.3:
            self._read(partition, chance.randint(1, 6))
        if chance.random() < 0.1:
            self._committed[partition] = self._low_mark(partition)
            self._warehouse.catch_up()
        if self._sent and self._happens("a call arrives late"):
            self._call(*chance.choice(self._sent), is_heard=False)
        if (instance := self._instance(stage)) is not None:
            if self._happens("a process is calm"):
                instance.flush()
            if self._happens("a process dies between calls"):
                instance.kill()
        if self._letters.stored and self._happens("a dead letter is redriven"):
            self._redrive(chance.choice(self._letters.stored))
        if self._waiting[stage] and self._has_commit_marks:
            self._dead_letter(stage, chance.choice(self._waiting[stage]))
        if self._waiting[stage]:
            self._send(stage)
        if self._violated is not None:
            raise self._violated

    def _dead_letter(self, stage: str, parcel: Parcel) -> None:
        """Perhaps dead-letter a record, as when a stateless stage fails or all calls time out."""
        if not self._happens("a record is dead-lettered"):
            return
        self._letters.add(stage, parcel)
        self._finish(stage, parcel, ())
        if self._happens("although it is delivered"):
            self._call(stage, [parcel], request_of(stage, [parcel], [], 0))

    def _redrive(self, letter: Letter) -> None:
        self._waiting[letter.stage].append(self._letters.redrive(letter))

    def _marks(self, offsets: dict[str, int]) -> dict[str, int] | list[CommitMark]:
        self._marked = {one: max(self._marked[one], offsets[one]) for one in _PARTITIONS}
        if not self._has_commit_marks:
            return offsets
        return [
            CommitMark(origin_of(one), offset, self._letters.complete(one, offset))
            for one, offset in offsets.items()
            if offset
        ]

    def _parcel(self, partition: str, offset: int) -> Parcel:
        value = {"partition": partition, "offset": offset, "word": self._words[partition][offset]}
        return Parcel(Delivery((partition, offset)), 0, json.dumps(value).encode())

    def _read(self, partition: str, most: int) -> None:
        offsets = range(self._next[partition], self._length)[:most]
        self._next[partition] += len(offsets)
        self._waiting["count"] += [self._parcel(partition, offset) for offset in offsets]

    def _read_again(self) -> None:
        """Restart reading at the committed position."""
        self._next = dict(self._committed)
        if not self._happens("and their former sender lives"):
            for parcels in self._waiting.values():
                parcels.clear()

    def _low_mark(self, partition: str) -> int:
        offsets = range(self._length)
        return next((one for one in offsets if (partition, one) not in self._ended), self._length)

    def _instance(self, stage: str) -> Instance | None:
        free = [one for one in self._instances[stage] if not one.is_busy]
        return free[-self._happens("the other instance is called")] if free else None

    def _send(self, stage: str) -> None:
        chance, waiting = self._chance, self._waiting[stage]
        if self._happens("records are reordered"):
            chance.shuffle(waiting)
        if self._happens("records of two senders are merged"):
            waiting.sort(key=lambda one: one.delivery.source)
        parcels = waiting[: chance.randint(1, 8)]
        if stage == "out":  # The sidecar of a sink holds back what it has seen, except redrives.
            seen = {
                (one.delivery.source, one.path, one.delivery.is_redrive): one for one in parcels
            }
            parcels = list(seen.values())
        mark = self._committed.__getitem__ if self._has_commit_marks else self._low_mark
        marks = self._marks({one: chance.choice([0, mark(one)]) for one in _PARTITIONS})
        seconds = chance.choice([0, _MIDNIGHT_S + len(self._ended)])
        self._sent.append((stage, parcels, request_of(stage, parcels, marks, seconds)))
        self._call(*self._sent[-1], is_heard=not self._happens("an answer is lost"))

    def _call(
        self, stage: str, parcels: Sequence[Parcel], request: bytes, *, is_heard: bool = False
    ) -> None:
        instance = self._instance(stage)
        answer = None if instance is None else instance.answer(request)
        self._laws.look()
        if answer is None:
            return
        made = self._made(parcels, answer) if stage == "count" else self._written(parcels, answer)
        for place, outputs in made.items() if is_heard else ():
            self._finish(stage, parcels[place], outputs)

    def _finish(self, stage: str, parcel: Parcel, outputs: Sequence[bytes]) -> None:
        """A stage is done with a record."""
        if parcel not in self._waiting[stage]:
            return
        self._waiting[stage].remove(parcel)
        delivery = parcel.delivery
        self._waiting["out"] += [Parcel(delivery, *one) for one in enumerate(outputs, 1)]
        delivery.open += len(outputs) - 1
        if not delivery.open:
            self._letters.acknowledged(delivery)
            if not delivery.is_redrive:
                self._ended.add(delivery.source)

    def _made(self, parcels: Sequence[Parcel], answer: bytes) -> dict[int, list[bytes]]:
        """Return the outputs of the records that need no retry, by index."""
        response = transform_pb2.TransformResponse.FromString(answer)
        made: dict[int, list[bytes]] = {place: [] for place in range(len(parcels))}
        parents = response.parents or range(len(response.records))
        for parent, record in zip(parents, response.records, strict=True):
            made[parent].append(record.payload)
        for failure in response.failures:
            if failure.kind != record_pb2.FAILURE_KIND_REJECT:
                del made[failure.index]
        for place, outputs in made.items():
            partition, offset = source = parcels[place].delivery.source
            self._laws.answered(source, outputs, is_marked=offset < self._marked[partition])
        return made

    def _written(self, parcels: Sequence[Parcel], answer: bytes) -> dict[int, list[bytes]]:
        """Do the same for a sink, which has none."""
        failures = sink_pb2.SinkResponse.FromString(answer).failures
        again = {one.index for one in failures if one.kind != record_pb2.FAILURE_KIND_REJECT}
        done = [place for place in range(len(parcels)) if place not in again]
        for place in done:
            if json.loads(parcels[place].payload)["rank"] != BAD_RANK:
                self._laws.written(parcels[place].payload)
        return {place: [] for place in done}

    def _judge(self) -> None:
        """Resend everything with the final marks, and check that little state remains."""
        self._warehouse.catch_up()
        marks = self._marks(dict.fromkeys(_PARTITIONS, self._length))
        for stage in _STAGES:
            sent = [one for name, some, _ in self._sent if name == stage for one in some]
            parcels = list({(one.delivery.source, one.path): one for one in sent}.values())
            self._call(stage, parcels, request_of(stage, parcels, marks, 0))
            rows = len({(one.delivery.source[0], one.path) for one in parcels})
            letters = len(self._letters.sources)
            if self._has_commit_marks:
                rows = len(_PARTITIONS) + letters * _ROWS_FOR_A_LETTER
            if self._count(stage, TABLE) > rows or self._count(stage, ANSWERS) > letters:
                raise Violated(f"what has ended is forgotten: the stage {stage} remembers more")
        if self._warehouse.staged:
            raise Violated("what has ended is forgotten: some rows stay prepared")
        wanted = reckoned([word for words in self._words.values() for word in words])
        with closing(SqliteDatabase(self._paths["count"])) as one, one.transaction() as transaction:
            assert isinstance(transaction, SqlTransaction)
            state = State(transaction, f"{PIPELINE}/count")
            states = {name: dict(state.values(name).items()) for name in wanted.states}
        self._laws.ended(wanted, states)

    def _count(self, stage: str, table: str) -> int:
        with closing(sqlite3.connect(self._paths[stage])) as database:
            question = f"SELECT count(*) FROM {table} WHERE stage = ?"  # noqa: S608
            return int(database.execute(question, (f"{PIPELINE}/{stage}",)).fetchone()[0])
