"""Instances that share a PostgreSQL database run concurrently, with serializable results."""

from __future__ import annotations

import asyncio
import json
import operator
import random
import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from itertools import count
from secrets import token_hex
from time import sleep
from typing import Any

import psycopg
import pytest
from harness.servers.postgresql import make_database

from conveyor_sdk import Record, Reject, transform
from conveyor_sdk._runtime.state_service import StageStateServicer
from conveyor_sdk.carrier import Origin, encode_call, lineage
from conveyor_sdk.carrier.requests import record_field, request_parts
from conveyor_sdk.databases import PostgresDatabase
from conveyor_sdk.destinations.database import SqlTransaction, Transaction
from conveyor_sdk.destinations.deduplication.written_records import WrittenRecords
from conveyor_sdk.handlers.calls.called_service import run_unwaiting
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.state import Late, State, session, tumbling
from conveyor_sdk.state.backends.contention import SHARED_CALLS, TURNS_MAX, Contention
from conveyor_sdk.state.backends.persistent_values import form_of_text
from conveyor_sdk.state.backends.state_cache import forms_of
from conveyor_sdk.state.backends.state_commits import COMMITS, VERSIONS_KEPT
from conveyor_sdk.state.backends.state_table import STATE
from conveyor_sdk.state.backends.state_text import key_text
from conveyor_sdk.state.checkpoints import saved_state
from conveyor_sdk.wire import record_pb2, state_pb2, transform_pb2

BEGIN = datetime(2026, 1, 1, tzinfo=UTC)
ORIGIN = Origin("p", "events", "0")
PAUSE = 4
"""The session gap in seconds."""
Event = dict[str, Any]
Handler = Callable[[Event, State], Any]
Answer = transform_pb2.TransformResponse


def at(second: int) -> datetime:
    return BEGIN + timedelta(seconds=second)


def second_of(time: datetime) -> int:
    return (time - BEGIN) // timedelta(seconds=1)


class Stage:
    """One stage of a database, and its instances."""

    def __init__(self, uri: str) -> None:
        self.uri, self.pipeline = uri, token_hex(4)
        self.name = f"{self.pipeline}/count"
        self.sql = psycopg.connect(uri, autocommit=True)
        self.offsets = count()
        self.made: list[Instance] = []

    def instances(self, number: int, handler: Handler) -> list[Instance]:
        """Return instances that have already detected each other."""
        made = [Instance(self, handler) for _ in range(number)]
        self.made += made
        for one in made * 2:
            with one.transaction() as transaction:
                assert isinstance(transaction, SqlTransaction)
                state = State(transaction, self.name)
                state.values("greetings")["hello"] = 1
                state.leave()
        return made

    def event(self, **fields: Any) -> Event:
        """Return the next record."""
        return {"offset": next(self.offsets), **fields}

    @property
    def is_free(self) -> bool:
        """Whether the stage's lock is free."""
        return not self.sql.execute("SELECT 1 FROM pg_locks WHERE locktype = 'advisory'").fetchall()

    def stored(self, name: str) -> dict[Any, Any]:
        """Return the values that the table has."""
        question = f"SELECT key, value FROM {STATE} WHERE stage = %s AND name = %s"
        found = self.sql.execute(question, (self.name, name))
        return {json.loads(key): json.loads(value) for key, value in found}


class Instance(PostgresDatabase):
    """A simulated process: a transform with its own connections and cache.

    Attributes:
        asked: The offsets that the handler has received, in order.
        on_commit: Called with the offsets of each committed transaction.
    """

    def __init__(self, stage: Stage, handler: Handler) -> None:
        super().__init__(f"{stage.uri}?application_name=instance")
        self._stage = stage
        self.asked: list[int] = []
        self.on_commit: Callable[[Sequence[int]], object] = len

        def handle(event: dict, state: State) -> object:
            self.asked.append(event["offset"])
            return handler(event, state)

        self.service: Any = transform(database=self)(handle)
        self.service.at_end(lambda state: None)  # This makes it report how far it has emitted.

    @contextmanager
    def transaction(self) -> Iterator[Transaction]:
        before = len(self.asked)
        with super().transaction() as transaction:
            yield transaction
        self.on_commit(self.asked[before:])

    def call(self, events: Sequence[Event], watermark: int | None = None, ended: int = 0) -> Answer:
        """Call it as a sidecar does."""
        records = [record_pb2.Record(payload=json.dumps(one).encode()) for one in events]
        body = b"".join([record_field(one.SerializeToString()) for one in records])
        call = record_pb2.Call(pipeline=self._stage.pipeline, stage="count")
        call.dead_letter_routes = True
        if watermark is not None:
            call.watermark.FromDatetime(at(watermark))
        known = b"".join([lineage(ORIGIN, one["offset"], 0) for one in events])
        mark = lineage(ORIGIN, ended, 0) if ended else b""
        parts = request_parts(encode_call(call), [body], known, 7, ended=mark)
        request = TransformRequest.parse(b"".join(parts))
        return Answer.FromString(run_unwaiting(self.service.answer(request)))

    def outputs(self, watermark: int | None = None, *events: Event, **fields: Any) -> list[Any]:
        """Return the outputs of the given records, or of a new one, and assert no failure."""
        answer = self.call(events or [self._stage.event(**fields)], watermark)
        assert not answer.failures
        return [json.loads(record.payload) for record in answer.records]


@pytest.fixture(scope="module")
def uri(postgresql: str) -> str:
    return make_database(postgresql, "shared")


@pytest.fixture
def stage(uri: str) -> Iterator[Stage]:
    made = Stage(uri)
    yield made
    for one in made.made:
        one.close()
    made.sql.close()


def counted(event: Event, state: State) -> list[int]:
    counts = state.values("counts")
    counts[event["key"]] = counts.get(event["key"], 0) + 1
    return [counts[event["key"]]]


def meanwhile(handler: Handler, others: dict[int, Callable[[], object]]) -> Handler:
    """Wrap a handler so that a callback runs once after the record at its offset."""

    def handle(event: Event, state: State) -> object:
        found = handler(event, state)
        others.pop(event["offset"], list)()
        return found

    return handle


def test_calls_with_different_keys_overlap(stage: Stage) -> None:
    """Three handlers with different keys run at the same time, and none is retried."""
    all_there = threading.Barrier(3, timeout=20)

    def handle(event: Event, state: State) -> list[int]:
        found = counted(event, state)
        for window in state.windows(tumbling("1h")).of(event["key"], at(100)):
            window.value = 1
        for window in state.windows(session("1m", merge=max)).of(event["key"], at(100)):
            window.value = 1
        state.timers().set(event["key"], at(100))
        state.lists(kept="1h")[event["key"]].append(1)
        assert len(list(state.lists(kept="1h")[event["key"]])) == found[0]
        state.maps()[event["key"]]["last"] = 1
        state.join("a", "b", within="1m").add(
            Record(1, type="a", event_time=at(100)), key=event["key"]
        )
        assert not state.windows(tumbling("1h")).closed()
        assert not state.timers().due()
        all_there.wait()
        return found

    def calls(number: int) -> list[Any]:
        events = [[stage.event(key=number) for _ in range(2)] for _ in range(3)]
        return [instances[number].outputs(9 * n + number, *events[n]) for n in range(3)]

    instances = stage.instances(3, handle)
    with ThreadPoolExecutor(3) as threads:
        assert list(threads.map(calls, range(3))) == [[[[1], [2]], [[3], [4]], [[5], [6]]]] * 3
    assert [len(one.asked) for one in instances] == [6] * 3


def test_a_conflict_is_not_seen_and_does_not_happen_twice(stage: Stage) -> None:
    """A conflicting call is retried transparently, this time holding the stage's lock."""
    free = []

    def handle(event: Event, state: State) -> object:
        free.append(stage.is_free)
        return counted(event, state)

    one, other = stage.instances(2, meanwhile(handle, {0: lambda: other.outputs(key="tea")}))
    assert one.outputs(key="tea") == [[2]]
    assert (one.asked, other.asked, free) == ([0, 0], [1], [True, True, False])


def test_a_remembered_window_that_another_changes_is_a_conflict(stage: Stage) -> None:
    def handle(event: Event, state: State) -> list[int]:
        window = state.window(tumbling("1h"), key="tea", time=BEGIN)
        window.value = (window.value or 0) + 1
        return [window.value]

    one, other = stage.instances(2, meanwhile(handle, {1: lambda: other.outputs()}))
    assert [one.outputs(), one.outputs()] == [[[1]], [[3]]]


def test_the_stage_keeps_the_later_watermark_of_two_calls(stage: Stage) -> None:
    """Concurrent calls keep the later watermark without a conflict."""

    def handle(event: Event, state: State) -> list[int]:
        assert state.watermark is not None
        return [second_of(state.watermark)]

    one, other = stage.instances(2, meanwhile(handle, {0: lambda: other.outputs(9)}))
    assert [one.outputs(5), one.outputs(6)] == [[[5]], [[9]]]


def test_an_instance_that_is_days_behind_another_opens_no_window_again(stage: Stage) -> None:
    """An instance that lags far behind, as in a backfill, does not reopen closed windows."""

    def handle(event: Event, state: State) -> list[int]:
        return [len(state.windows(tumbling("1m")).of("a", at(30)))]

    behind, ahead = stage.instances(2, handle)
    assert [behind.outputs(5), ahead.outputs(10**6), behind.outputs(6)] == [[[1]], [[0]], [[0]]]


def test_a_record_that_fails_after_it_took_the_turn_is_handled_with_the_turn(stage: Stage) -> None:
    """A failed record is rerun under the lock, because its rollback released the lock."""

    def handle(event: Event, state: State) -> None:
        counted(event, state)
        raise Reject(f"{len(state.values('counts'))} is too few")

    one, _ = stage.instances(2, handle)
    assert [failure.reason for failure in one.call([stage.event(key=1)]).failures] == [
        "1 is too few"
    ]
    assert (one.asked, stage.stored("counts")) == ([0, 0], {})


def test_what_others_have_not_changed_is_remembered(stage: Stage) -> None:
    """Unchanged keys stay cached, as an update that bypasses the triggers shows."""
    one, other = stage.instances(2, counted)
    assert [one.outputs(key=key) for key in ("tea", "cup")] == [[[1]], [[1]]]
    assert other.outputs(key="cup") == [[2]]
    with stage.sql.transaction():
        stage.sql.execute("SET LOCAL session_replication_role = replica")
        stage.sql.execute(f"UPDATE {STATE} SET value = '10' WHERE stage = %s", (stage.name,))
    assert [one.outputs(key=key) for key in ("tea", "cup")] == [[[2]], [[11]]]
    assert len(one.asked) == 4


def test_others_do_not_wait_for_the_rest_of_a_call_that_closes_windows(stage: Stage) -> None:
    free = []

    def handle(event: Event, state: State) -> list[Any]:
        windows = state.windows(tumbling("10s"))
        for window in windows.of(event["key"], at(event["time"])):
            window.value = 1
        closed = [window.key for window in windows.closed()]
        free.append(stage.is_free)
        return closed

    one, other = stage.instances(2, handle)
    other.outputs(0, key="cup", time=5)
    events = [stage.event(key="tea", time=15) for _ in range(3)]
    assert one.outputs(10, *events) == [["cup"], [], []]
    assert (one.asked, free) == ([1, 2, 3], [True, False, True, True])


def test_a_record_is_late_if_another_instance_has_passed_its_window_meanwhile(stage: Stage) -> None:
    """A record is late once another instance has reported its window's time as emitted."""

    def handle(event: Event, state: State) -> list[bool]:
        found = state.windows(tumbling("10s")).of(event["key"], at(event["time"]))
        for window in found:
            window.value = 1
        state.windows(tumbling("10s")).closed()
        return [bool(found)]

    passing = {0: lambda: other.outputs(10, key="cup", time=15)}
    one, other = stage.instances(2, meanwhile(handle, passing))
    assert one.outputs(1, key="tea", time=5) == [[False]]


def test_a_record_is_late_if_its_partner_has_expired_meanwhile(stage: Stage) -> None:
    """A record whose partner expires concurrently raises Late instead of going unmatched."""

    def handle(event: Event, state: State) -> list[object]:
        expiring.pop(event["offset"], list)()
        record = Record(1, type=event["type"], event_time=at(event["time"]))
        try:
            return [len(state.join("a", "b", within="5s").add(record, key=event["key"]))]
        except Late:
            return ["late"]

    expiring = {1: lambda: other.outputs(8, key="cup", type="a", time=9)}
    one, other = stage.instances(2, handle)
    one.outputs(0, key="tea", type="a", time=1)
    assert one.outputs(0, key="tea", type="b", time=5) == [["late"]]


def test_a_window_that_comes_meanwhile_is_given_out_before_that_is_said(stage: Stage) -> None:
    def handle(event: Event, state: State) -> list[Any]:
        for window in state.windows(tumbling("10s")).of(event["key"], at(event["time"])):
            window.value = 1
        return [window.key for window in state.windows(tumbling("10s")).closed()]

    behind = {0: lambda: other.outputs(1, key="cup", time=5)}
    one, other = stage.instances(2, meanwhile(handle, behind))
    assert one.outputs(10, key="tea", time=15) == [["cup"]]


def test_a_state_that_is_changed_by_hand_under_a_call_counts(stage: Stage) -> None:
    def change() -> None:
        stage.sql.execute(f"UPDATE {STATE} SET value = '10' WHERE stage = %s", (stage.name,))

    one, _ = stage.instances(2, meanwhile(counted, {1: change}))
    assert [one.outputs(key="tea") for _ in range(3)] == [[[1]], [[11]], [[12]]]


def marked(instance: Instance, stage: Stage, **fields: Any) -> state_pb2.MarkStateResponse:
    """Set a mark, as a checkpoint or an incremental restore does."""
    request = state_pb2.MarkStateRequest(pipeline=stage.pipeline, stage="count", **fields)
    context: Any = None
    return asyncio.run(StageStateServicer({"": instance.service}).MarkState(request, context))


@pytest.mark.parametrize("how", ["whole", "by its changes", "nothing differs"])
def test_a_call_that_began_before_a_restore_commits_nothing(stage: Stage, how: str) -> None:
    """A call that spans a restore fails, because its record is reread and would count twice."""

    def restore() -> None:
        if how == "nothing differs":
            assert marked(other, stage, mark="now", known=["saved"]).since == "saved"
            return
        with other.transaction() as transaction:
            assert isinstance(transaction, SqlTransaction)
            if how == "whole":
                entries = saved_state.read(transaction, stage.name)
                saved_state.put_aside(transaction, stage.name, entries, first=True)
                saved_state.replace(transaction, stage.name, len(entries))
            else:
                saved_state.replace_changes(transaction, stage.name, 0, "saved")

    one, other = stage.instances(2, meanwhile(counted, {1: restore}))
    assert one.outputs(key="tea") == [[1]]
    marked(other, stage, mark="saved")
    answer = one.call([stage.event(key="tea")])
    assert [failure.kind for failure in answer.failures] == [record_pb2.FAILURE_KIND_BUSY]
    assert (one.asked, stage.stored("counts")) == ([0, 1], {"tea": 1})
    assert one.outputs(key="tea") == [[2]]


def test_a_moment_that_is_named_while_records_move_stops_no_call(stage: Stage) -> None:
    moving = {0: lambda: marked(other, stage, mark="a", moving=True)}
    one, other = stage.instances(2, meanwhile(counted, moving))
    assert (one.outputs(key="tea"), one.asked) == ([[1]], [0])


def test_a_checkpoint_learns_of_a_record_for_whose_commit_it_waits(stage: Stage) -> None:
    one, other = stage.instances(2, counted)
    first = lineage(ORIGIN, 0, 0)
    with ThreadPoolExecutor(1) as beside:
        with one.transaction() as transaction:
            assert isinstance(transaction, SqlTransaction)
            transaction.take_state(stage.name)
            WrittenRecords(transaction, stage.name, first, b"").note([0])
            answer = beside.submit(marked, other, stage, mark="a", reached=[first])
            waiting = "SELECT 1 FROM pg_locks WHERE NOT granted"
            while not (answer.done() or stage.sql.execute(waiting).fetchall()):
                sleep(0.01)
        assert answer.result().ahead


def test_a_zombie_answers_what_its_successor_has_made(stage: Stage) -> None:
    event = stage.event(key="tea")
    one, other = stage.instances(2, meanwhile(counted, {0: lambda: other.outputs(None, event)}))
    assert one.outputs(None, event) == [[1]]
    assert stage.stored("counts") == {"tea": 1}


def test_a_call_with_nothing_new_takes_no_note_away_from_another_one(stage: Stage) -> None:
    """Merging runs for a commit mark does not undo a concurrent extension of one of them."""

    def records(transaction: Transaction, offset: int, ended: bytes = b"") -> WrittenRecords:
        return WrittenRecords(transaction, stage.name, lineage(ORIGIN, offset, 0), ended)

    def again() -> None:
        with other.transaction() as transaction:
            records(transaction, 5, lineage(ORIGIN, 5, 0)).note([])

    one, other = stage.instances(2, counted)
    with one.transaction() as transaction:
        records(transaction, 5).note([0])
    with ThreadPoolExecutor(1) as beside:
        with one.transaction() as transaction:
            records(transaction, 6).note([0])
            repeated = beside.submit(again)
            waiting = "SELECT 1 FROM pg_locks WHERE NOT granted"
            while not (repeated.done() or stage.sql.execute(waiting).fetchall()):
                sleep(0.01)
        repeated.result()
    with one.transaction() as transaction:
        assert not records(transaction, 6).unwritten()


def test_a_key_that_is_refused_costs_its_own_record_only(stage: Stage) -> None:
    """A key that the database rejects fails only its record, although writes are batched."""
    one, _ = stage.instances(2, counted)
    stage.sql.execute("ALTER TABLE conveyor_state ADD CHECK (key NOT LIKE '%rejected%')")
    answer = one.call([stage.event(key=key) for key in ("tea", "rejected", "cup")])
    assert [failure.index for failure in answer.failures] == [1]
    assert stage.stored("counts") == {"tea": 1, "cup": 1}


def test_a_handler_with_a_connection_takes_turns(stage: Stage) -> None:
    """A handler that takes `db` holds the lock, because its SQL reads cannot be validated."""
    one, _ = stage.instances(2, counted)

    @transform(database=one)
    def with_tables(event: dict, state: State, db: Any) -> list[bool]:
        return [stage.is_free]

    one.service = with_tables
    assert one.outputs() == [[False]]


def test_the_list_of_commits_is_short_and_not_needed_alone(stage: Stage) -> None:
    """The commit list is bounded, and an instance that falls behind it rereads the state."""
    rows = f"SELECT count(*) FROM {COMMITS} WHERE stage = %s"
    (alone,) = stage.instances(1, counted)
    alone.outputs(key="tea")
    assert stage.sql.execute(rows, (stage.name,)).fetchone() == (0,)
    one, other = stage.instances(2, counted)
    assert [one.outputs(key="tea"), other.outputs(key="tea")] == [[[2]], [[3]]]
    later = f"UPDATE {STATE}_versions SET version = version + %s WHERE stage = %s"
    stage.sql.execute(later, (VERSIONS_KEPT, stage.name))
    other.outputs(key="cup")
    assert stage.sql.execute(rows, (stage.name,)).fetchone() == (1,)
    assert one.outputs(key="tea") == [[4]]


def test_a_key_is_found_without_reading_the_others(postgresql: str) -> None:
    """Key lookups use the index even while PostgreSQL has no statistics for the stage."""
    database = PostgresDatabase(make_database(postgresql, f"young{token_hex(4)}"))

    def handle(state: State, key: int, second: int) -> None:
        state.values("kept", kept="1h").add({key: 1})
        state.lists(kept="1h")[key].append(1)
        assert len(state.lists(kept="1h")[key]) == len(list(state.lists(kept="1h")[key]))
        state.timers().cancel(key - 1)
        state.timers().set(key, at(second))
        for kind in (tumbling("1h"), session("1m", merge=max)):
            state.window(kind, key=key, time=at(second)).value = 1
            assert not state.windows(kind).closed()

    with database.transaction() as transaction:
        assert isinstance(transaction, SqlTransaction)
        state = State(transaction, "shop/young", BEGIN)
        handle(state, 0, 100)
        state.leave()
        transaction.execute(
            f"INSERT INTO {STATE} SELECT stage, name, 'key' || number, start, until, value"
            f" FROM {STATE} CROSS JOIN generate_series(1, 300) AS number WHERE name <> ''",
            (),
        )
    database.abandon()
    with database.transaction() as transaction:
        assert isinstance(transaction, SqlTransaction)
        state = State(transaction, "shop/young", BEGIN)
        for key in range(1, 13):  # Repeat until the statements are prepared.
            handle(state, key, 100)
            state.leave()
        ((read,),) = transaction.execute(
            "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables WHERE relname = ?",
            (STATE,),
        )
    database.close()
    assert read < 300


def test_keys_that_others_have_changed_are_found_among_those_remembered() -> None:
    keys = [0, -7, 2**70, "", "5", "Käse", 'a "b"', "a\\b\n", "\u200b", ("a", 1), None, True, 1.5]
    assert forms_of([key_text(key) for key in keys]) == [
        form_of_text(key_text(key)) for key in keys
    ]


def test_who_has_conflicts_takes_turns_for_longer_and_longer() -> None:
    contention, pauses = Contention(), []
    assert not contention.dares()
    for _ in range(9):
        contention.noticed()
        contention.conflicted()
        pauses.append(next(calls for calls in count() if contention.dares()) - 1)
    assert pauses == [0, 1, 3, 7, 15, 31, TURNS_MAX, TURNS_MAX, TURNS_MAX]
    contention.noticed()
    assert sum(contention.dares() for _ in range(2 * SHARED_CALLS)) == SHARED_CALLS


def everything(event: Event, state: State) -> dict[str, Any]:
    """Use every kind of state. `Plain` is the model of this handler."""
    key, other, time = event["key"], event["other"], at(event["time"])
    counts, timers = state.values("counts"), state.timers()
    windows = state.windows(tumbling("10s"))
    sessions = state.windows(session(f"{PAUSE}s", merge=operator.add))
    found: Any = None
    match event["kind"]:
        case "count":
            found = counts[key] = counts.get(key, 0) + 1
        case "add":
            counts.add({key: 1, other: 2})
        case "move":
            found = counts[other] = counts.pop(key, 0) + counts.get(other, 0)
        case "refuse":
            counts[key] = counts.get(key, 0) + 1
            if counts[key] % 2:
                raise Reject("odd")
        case "sum":
            found = sum(value for _, value in counts.items())
        case "window" | "session":
            for window in (windows if event["kind"] == "window" else sessions).of(key, time):
                found = window.value = (window.value or 0) + 1
        case "list":
            state.lists()[key].append(other)
            found = list(state.lists()[key])
        case "map":
            state.maps()[key][other] = event["time"]
            found = [list(item) for item in sorted(state.maps()[key].items())]
        case "timer":
            timers.set(key, time + timedelta(seconds=3))
        case "cancel":
            timers.cancel(key)
    due = sorted([timer.key, counts.pop(timer.key, 0)] for timer in timers.due())
    closed = [
        sorted([one.key, second_of(one.start), one.value] for one in some.closed())
        for some in (windows, sessions)
    ]
    assert state.watermark is not None
    return {"now": second_of(state.watermark), "found": found, "due": due, "closed": closed}


class Plain:
    """A serial model of `everything` in plain dictionaries."""

    def __init__(self) -> None:
        self.counts: dict[int, int] = {}
        self.timers: dict[int, int] = {}
        self.lists: defaultdict[int, list[int]] = defaultdict(list)
        self.maps: defaultdict[int, dict[int, int]] = defaultdict(dict)
        self.windows: list[dict[tuple[int, int, int], int]] = [{}, {}]
        """Tumbling windows and sessions, by key, start and end."""

    def refuses(self, event: Event) -> bool:
        return event["kind"] == "refuse" and self.counts.get(event["key"], 0) % 2 == 0

    def handle(self, event: Event, now: int) -> dict[str, Any]:
        found = self._change(event["kind"], event["key"], event["other"], event["time"], now)
        keys = sorted(key for key, time in self.timers.items() if time <= now)
        self.timers = {key: time for key, time in self.timers.items() if time > now}
        due = [[key, self.counts.pop(key, 0)] for key in keys]
        closed = [
            [[*one[:2], some.pop(one)] for one in sorted(some) if one[2] <= now]
            for some in self.windows
        ]
        return {"now": now, "found": found, "due": due, "closed": closed}

    def _change(self, kind: str, key: int, other: int, time: int, now: int) -> object:
        counts = self.counts
        found: object = None
        if kind in ("count", "refuse"):
            counts[key] = counts.get(key, 0) + 1
            found = counts[key] if kind == "count" else None
        elif kind == "add":
            for one, number in {key: 1, other: 2}.items():
                counts[one] = counts.get(one, 0) + number
        elif kind == "move":
            found = counts[other] = counts.pop(key, 0) + counts.get(other, 0)
        elif kind == "sum":
            found = sum(counts.values())
        elif kind == "list":
            found = self.lists[key] = [*self.lists[key], other]
        elif kind == "map":
            self.maps[key][other] = time
            found = [list(item) for item in sorted(self.maps[key].items())]
        elif kind == "timer":
            self.timers[key] = time + 3
        elif kind == "cancel":
            self.timers.pop(key, None)
        else:
            some = self.windows[kind == "session"]
            start = time if kind == "session" else time - time % 10
            end = start + (PAUSE if kind == "session" else 10)
            touched = [one for one in some if one[0] == key and one[1] < end and one[2] > start]
            start = min([start, *[one[1] for one in touched]])
            end = max([end, *[one[2] for one in touched]])
            if end > now:
                found = some[key, start, end] = 1 + sum(some.pop(one) for one in touched)
        return found


KINDS = {
    **dict.fromkeys(["count", "window", "session"], 20),
    **dict.fromkeys(["add", "move", "timer", "cancel", "list", "map"], 5),
    **dict.fromkeys(["refuse", "sum"], 1),
}


class Interleaving:
    """Calls to several instances, some of them made while another's handler is running."""

    def __init__(self, stage: Stage, seed: int, keys: int) -> None:
        self.stage, self.chance, self.keys = stage, random.Random(seed), keys
        self.idle = stage.instances(4, self.handle)
        self.time = 0.0
        self.events: dict[int, Event] = {}
        self.outputs: dict[int, Any] = {}
        """Outputs by offset, or None for a rejected record."""
        self.order: dict[int, None] = {}
        """Offsets in commit order."""
        self.given_out: dict[int, int] = {}
        """The output watermark of each response, by its last committed offset."""
        self.lasts: set[int] = set()
        """The last offset of each commit."""
        self.overlaps = 0
        for one in self.idle:
            one.on_commit = self.committed

    def committed(self, offsets: Sequence[int]) -> None:
        for offset in offsets:
            self.order.pop(offset, None)
            self.order[offset] = None
        self.lasts.update(offsets[-1:])

    def handle(self, event: Event, state: State) -> object:
        self.perhaps_another()
        try:
            return everything(event, state)
        finally:
            self.perhaps_another()

    def perhaps_another(self) -> None:
        if self.idle and self.chance.random() < 0.1 and self.stage.is_free:
            self.overlaps += 1
            self.call()

    def call(self) -> None:
        chance = self.chance
        instance = self.idle.pop(chance.randrange(len(self.idle)))
        self.time += chance.random()
        now = int(self.time)
        events = [
            self.stage.event(
                kind=kind,
                key=chance.randrange(self.keys),
                other=chance.randrange(self.keys),
                time=now + chance.randint(-3, 6),
            )
            for kind in chance.choices(list(KINDS), list(KINDS.values()), k=chance.randint(1, 5))
        ]
        offsets = [event["offset"] for event in events]
        self.events.update(zip(offsets, events, strict=True))
        answer = instance.call(events, now - chance.randint(0, 3))
        for failure in answer.failures:
            assert failure.reason == "odd", failure
            self.outputs[offsets[failure.index]] = None
        for record, parent in zip(answer.records, answer.parents, strict=True):
            self.outputs[offsets[parent]] = json.loads(record.payload)
        if answer.HasField("given_out"):
            last = max(offsets, key=list(self.order).index)
            self.given_out[last] = second_of(answer.given_out.ToDatetime(UTC))
        if chance.random() < 0.02:
            instance.abandon()
        self.idle.append(instance)


@pytest.mark.long
@pytest.mark.parametrize("keys", [4, 60])
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 4))]
)
def test_calls_within_each_other_are_as_one_after_the_other(
    stage: Stage, seed: int, keys: int
) -> None:
    """Interleaved calls equal a serial run in commit order, even with late records."""
    calls, plain = Interleaving(stage, seed, keys), Plain()
    while len(calls.events) < (600 if seed else 120):
        calls.call()
    assert calls.overlaps > 5
    assert calls.order.keys() == calls.events.keys() == calls.outputs.keys()
    given_out = -100
    for offset in calls.order:
        event, output = calls.events[offset], calls.outputs[offset]
        assert plain.refuses(event) == (output is None), event
        if output is not None:
            assert output == plain.handle(event, output["now"]), event
        given_out = max(given_out, calls.given_out.get(offset, given_out))
        if offset in calls.lasts:
            assert all(end > given_out for some in plain.windows for _, _, end in some), event
    assert stage.stored("counts") == plain.counts


def sums(event: Event, state: State) -> dict[str, Any]:
    key, time = event["key"], at(event["time"])
    windows, timers = state.windows(tumbling("10s")), state.timers()
    if key is not None:
        (window,) = windows.of(key, time)
        window.value = (window.value or 0) + 1
        timers.set(event["offset"], time + timedelta(seconds=3))
    return {
        "count": None if key is None else counted(event, state)[0],
        "closed": [[one.key, second_of(one.start), one.value] for one in windows.closed()],
        "due": [one.key for one in timers.due()],
    }


class Load:
    """Threads that each call one instance and retry until it succeeds, as sidecars do."""

    def __init__(self, stage: Stage, seed: int, records: int, *, keyed: bool) -> None:
        chance = random.Random(seed)
        self.stage, self.seed = stage, seed
        self.events = [stage.event(key=chance.randrange(12), time=n // 8) for n in range(records)]
        self.instances = stage.instances(3, sums)
        self.shares = [
            [one for one in self.events if one["key" if keyed else "offset"] % 3 == number]
            for number in range(3)
        ]
        self.open = {*range(records + 1)}
        self.outputs: defaultdict[int, list[Any]] = defaultdict(list)
        self.lock = threading.Lock()

    def run(self, number: int) -> None:
        chance, share = random.Random(self.seed * 3 + number), self.shares[number]
        (zombie,) = self.stage.instances(1, sums)
        with ThreadPoolExecutor(1) as beside:
            for first in range(0, len(share), 5):
                events = share[first : first + 5]
                twice = chance.random() < 0.2 and beside.submit(self.deliver, zombie, events)
                if chance.random() < 0.1:
                    self.stage.sql.execute(
                        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
                        " WHERE application_name = 'instance' ORDER BY random() LIMIT 1"
                    )
                self.deliver(self.instances[number], events)
                if twice:
                    twice.result()
                with self.lock:
                    self.open -= {one["offset"] for one in events}

    def deliver(self, instance: Instance, events: Sequence[Event]) -> None:
        while events:
            with self.lock:
                ended = min(self.open)
            answer = instance.call(events, ended // 8, ended)
            assert all(one.kind == record_pb2.FAILURE_KIND_BUSY for one in answer.failures), answer
            with self.lock:
                for record, parent in zip(answer.records, answer.parents, strict=True):
                    self.outputs[events[parent]["offset"]].append(json.loads(record.payload))
            events = [events[one.index] for one in answer.failures]


@pytest.mark.long
@pytest.mark.parametrize("keyed", [True, False])
@pytest.mark.parametrize("seed", range(2))
def test_all_is_exact_with_zombies_and_lost_connections(
    stage: Stage, seed: int, keyed: bool
) -> None:
    """Results are exact and no attempt is used, with keyed and with unkeyed routing."""
    load = Load(stage, seed, 600, keyed=keyed)
    with ThreadPoolExecutor(3) as threads:
        list(threads.map(load.run, range(3)))
    (last,) = stage.instances(1, sums)
    assert all(one == some[0] for some in load.outputs.values() for one in some)
    outputs = [load.outputs[one["offset"]][0] for one in load.events]
    counts = sorted(
        (one["key"], made["count"]) for one, made in zip(load.events, outputs, strict=True)
    )
    totals = Counter(one["key"] for one in load.events)
    assert counts == [(key, n + 1) for key in sorted(totals) for n in range(totals[key])]
    outputs += last.outputs(1_000, key=None, time=0)
    windows = Counter((one["key"], one["time"] // 10 * 10) for one in load.events)
    closed = sorted(window for one in outputs for window in one["closed"])
    assert closed == sorted([*window, total] for window, total in windows.items())
    assert sorted(key for one in outputs for key in one["due"]) == list(range(600))


def test_a_window_that_fails_is_one_dead_letter_for_all_instances(stage: Stage) -> None:
    """Isolating a failing window keeps the lock, so no other instance repeats it."""

    def shares(event: Event, state: State) -> list[int] | None:
        windows = state.windows(tumbling("10s"))
        for window in windows.of(event["key"], at(event["second"])):
            window.value = event["n"]
        return [10 // window.value for window in windows.closed()] or None

    one, other = stage.instances(2, shares)
    one.outputs(1, key="tea", second=1, n=0)
    other.outputs(1, key="cup", second=2, n=5)
    answers = [
        instance.call([stage.event(key=key, second=30, n=1) for key in ("a", "b")], 20)
        for instance in (one, other)
    ]
    assert not any(answer.failures for answer in answers)
    assert (answers[0].records[0].payload, len(answers[1].records)) == (b"[2]", 0)
    assert [route[:36] for route in answers[0].routes] == [
        "",
        "!cannot emit the window of key 'tea'",
    ]
    assert len(stage.stored("unemitted windows")) == 1
