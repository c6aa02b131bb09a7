"""A window, timer or join row that cannot be emitted is one dead letter, and can be redriven."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import count

import pytest

from conveyor_sdk import Record, Reject, Retry, transform
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.handlers.transactional import isolation
from conveyor_sdk.handlers.transactional.unemitted import LETTER_TYPE
from conveyor_sdk.state import tumbling
from conveyor_sdk.testing import run_pipeline, source_of
from conveyor_sdk.wire import transform_pb2

START = datetime(2026, 1, 1, tzinfo=UTC)
MINUTE = tumbling("1m")
MIB = 1024 * 1024
_sources = count()


def at(minute, value=1, key=None, kind=""):
    moment = START + timedelta(minutes=minute)
    return Record(value, key=key or f"k{minute}", type=kind, event_time=moment)


def run(values, stage, **options):
    source = source_of(values, name=f"source-{next(_sources)}")
    return run_pipeline(source, stage, **{"batch": 1, "max_out_of_orderness": 0, **options})


def letters(done):
    """Return the dead letters as a redrive delivers them."""
    return [Record(one.payload, type=LETTER_TYPE) for one in done.dead_letters]


def windowed(emit, database=None, *, eager=False, of=None, together=False):
    def closed(state):
        outputs = map(emit, state.windows(MINUTE, of=of).closed(together=together))
        yield from list(outputs) if eager else outputs

    @transform(name="shares", database=database)
    def shares(record: Record[object], state):
        state.window(MINUTE, key=record.key, of=of).value = record.value
        yield from closed(state)

    shares.at_end(closed)
    return shares


def share(window):
    return [window.key, 100 // window.value]


def fixed(window):
    return [window.key, window.value]


@pytest.mark.long
@pytest.mark.parametrize("bad", [0, 9], ids=["closed by a record", "closed by the end"])
def test_one_dead_letter_and_one_output_after_the_fix(target, bad):
    records = [at(minute, int(minute != bad)) for minute in range(10)]
    done = run(records, windowed(share, target.database), crashes=0.3, seed=bad, batch=3)
    assert sorted(done.written) == [[f"k{minute}", 100] for minute in range(10) if minute != bad]
    (letter,) = done.dead_letters
    assert letter.reason.startswith(
        f"cannot emit the window of key 'k{bad}' at 2026-01-01T00:0{bad}:00+00:00 to "
    )
    assert "in 'windows 1m': ZeroDivisionError" in letter.reason
    assert "100 // window.value" in letter.detail

    unfixed = run(letters(done), windowed(share, target.database))
    assert (unfixed.written, len(unfixed.dead_letters)) == ([], 1)
    every = [*letters(done), *letters(unfixed), *letters(unfixed)]
    again = run(every, windowed(fixed, target.database), crashes=0.3, seed=bad)
    assert (again.written, again.dead_letters) == ([[f"k{bad}", 0]], [])


def rejected(_):
    raise Reject("no such share")


FAULTS = {
    "raises": (lambda window: 1 / 0, "ZeroDivisionError"),
    "rejects": (rejected, "no such share"),
    "not encodable": (lambda window: {"share": float("nan")}, "share: nan"),
    "too large": (lambda window: "x" * (5 * MIB), "the limit is"),
}


@pytest.mark.long
@pytest.mark.parametrize("eager", [False, True])
@pytest.mark.parametrize("fault", FAULTS)
def test_the_other_windows_of_the_same_moment_are_emitted(fault, eager):
    emit, reason = FAULTS[fault]
    stage = windowed(lambda one: emit(one) if one.key == "c" else [one.key], eager=eager)
    done = run([*[at(0, key=key) for key in "abcde"], at(2), at(3)], stage)
    assert done.written == [[key] for key in [*"abde", "k2", "k3"]]
    (letter,) = done.dead_letters
    assert "key 'c'" in letter.reason
    assert reason in letter.reason


@pytest.mark.long
def test_windows_that_only_together_exceed_a_response_are_all_emitted():
    stage = windowed(lambda window: window.key * (3 * MIB // len(window.key)))
    done = run([*[at(0, key=key) for key in "abcdef"], at(2, key="y"), at(2.5, key="z")], stage)
    assert ([one[:1].decode() for one in done.written], done.dead_letters) == ([*"abcdefyz"], [])


def test_more_failures_than_one_record_isolates(monkeypatch):
    monkeypatch.setattr(isolation, "FAILED_MAX", 3)
    records = [at(0, number % 2, f"n{number:02}") for number in range(20)]
    done = run([*records, at(2), at(3)], windowed(share))
    assert (len(done.written), len(done.dead_letters)) == (12, 10)


def test_a_window_that_the_new_code_cannot_read(target):
    @dataclass
    class Total:
        amount: int

    run([at(0, 5, "old")], windowed(fixed, target.database), records=1)
    new = windowed(lambda window: window.value.amount, target.database, of=Total)
    done = run([at(minute, {"amount": minute}) for minute in range(1, 4)], new)
    assert done.written == [1, 2, 3]
    assert "key 'old'" in done.dead_letters[0].reason
    assert "as Total" in done.dead_letters[0].reason
    assert run(letters(done), windowed(fixed, target.database)).written == [["old", 5]]


def test_windows_that_close_together_fail_and_return_together(target):
    """With `together=True`, one failing window fails all, so no ranking is incomplete."""
    records = [at(0, 1, "a"), at(0, 0, "b"), at(1, 1, "a")]
    done = run(records, windowed(share, target.database, together=True))
    assert (done.written, len(done.dead_letters)) == ([["a", 100]], 1)
    again = run(letters(done), windowed(fixed, target.database, together=True))
    assert again.written == [["a", 1], ["b", 0]]


def test_a_record_that_fails_by_itself_costs_no_window():
    @transform
    def counts(record: Record[int], state):
        state.window(MINUTE, key=record.key).value = 1
        yield from map(fixed, state.windows(MINUTE).closed())
        1 / record.value

    done = run([at(0), at(2), at(2.5, 0), at(2.6)], counts)
    assert done.written == [["k0", 1]]
    assert [one.payload for one in done.dead_letters] == [b"0"]


@pytest.mark.parametrize("error", [Retry("later"), ConnectionError("refused")])
@pytest.mark.parametrize(("failures", "written"), [(5, 4), (10**6, 3)])
def test_a_transient_error_is_retried_without_spending_attempts(error, failures, written):
    calls = count()

    def emit(window):
        if window.key == "k0" and next(calls) < failures:
            raise error
        return 1

    done = run([at(minute) for minute in range(4)], windowed(emit), attempts=1)
    assert len(done.written) == written
    assert ["key 'k0'" in one.reason for one in done.dead_letters] == [True] * (4 - written)


def waiting(emit, database):
    """A handler with timers and an outer join, and without `at_end`."""

    @transform(name="waits", database=database)
    def waits(record: Record[int], state):
        join = state.join("order", "payment", within="10s", outer="left")
        join.add(record)
        state.timers().set(record.key, record.event_time + timedelta(seconds=10), record.value)
        for timer in state.timers().due():
            yield ["timer", timer.key, emit(timer.value)]
        for pair in join.unmatched():
            yield ["row", pair.key, emit(pair.left)]

    return waits


def test_timers_and_join_rows_return_with_the_next_record(target):
    """Redriven timers and join rows are emitted, and a newer timer of the key survives."""
    records = [at(0, 0, "a", "order"), at(1, 1, "b", "order"), at(1, 1, "c", "order")]
    done = run([*records, at(1, 2, "a", "order")], waiting(lambda n: 2 // n, target.database))
    assert [one.reason.partition(" at ")[0] for one in done.dead_letters] == [
        "cannot emit the timer of key 'a'",
        "cannot emit the unmatched row of key 'a'",
    ]
    later = [*letters(done), at(3, 1, "y", "order"), at(3, 1, "z", "order")]
    again = run(later, waiting(lambda n: n, target.database), max_out_of_orderness=0)
    assert sorted(row for row in again.written if row[1] == "a") == [
        [kind, "a", value] for kind in ("row", "timer") for value in (0, 2)
    ]


def test_a_redrive_emits_at_once_if_the_handler_calls_the_end_function(target):
    done = run([at(0, 0), at(2), at(3)], windowed(share, target.database), records=3)
    assert run(letters(done), windowed(fixed, target.database), records=1).written == [["k0", 0]]


def test_a_redrive_after_the_end_does_not_repeat_totals(target):
    def version(emit):
        @transform(name="totals", database=target.database)
        def totals(record: Record[int], state):
            state.window(MINUTE, key=record.key).value = record.value

        @totals.at_end
        def last(state):
            yield ["total"]
            yield from map(emit, state.windows(MINUTE).closed())

        return totals

    done = run([at(0, 0)], version(share))
    assert done.written == [["total"]]
    assert run(letters(done), version(fixed)).written == [["k0", 0]]


def test_a_tick_isolates_a_window():
    @transform
    def counts(record: Record[int], state):
        state.window(MINUTE, key=record.key).value = record.value

    @counts.at_tick
    def closed(state):
        yield from map(share, state.windows(MINUTE).closed())

    done = run([at(0, 0), at(0.5)], counts, tick="1m", silence="5m")
    assert (done.written, len(done.dead_letters)) == ([["k0.5", 100]], 1)


def test_a_dead_letter_of_another_database_stays_one():
    done = run([at(0, 0)], windowed(share))
    (letter,) = run(letters(done), windowed(fixed)).dead_letters
    assert "does not contain the window of key 'k0'" in letter.reason


@pytest.mark.asyncio
async def test_an_older_sidecar_gets_no_dead_letter_route(target, call_of):
    """For a sidecar without dead-letter routes, the record fails and the window is kept."""

    @transform(database=target.database)
    def shares(number: int, state):
        for window in state.windows(MINUTE).of("a", START):
            window.value = 0
        yield from map(share, state.windows(MINUTE).closed())

    await shares.answer(TransformRequest.parse(call_of([0])))
    for knows_routes in (False, True):
        request = TransformRequest.parse(call_of([1]))
        request.call.watermark.FromDatetime(START + timedelta(hours=1))
        request.call.dead_letter_routes = knows_routes
        answer = transform_pb2.TransformResponse.FromString(await shares.answer(request))
        assert (len(answer.routes), len(answer.failures)) == (knows_routes, not knows_routes)


def test_async_and_batch_handlers_isolate_a_window():
    @transform
    async def waits(record: Record[int], state):
        state.window(MINUTE, key=record.key).value = record.value
        for window in state.windows(MINUTE).closed():
            yield share(window)

    @transform
    def batches(records: list[Record[int]], state):
        for record in records:
            state.window(MINUTE, key=record.key, time=record.event_time).value = record.value
        shares = [share(window) for window in state.windows(MINUTE).closed()]
        return [None] * (len(records) - 1) + [shares[0] if shares else None]

    for stage in (waits, batches):
        done = run([at(0, 0), at(1), at(2), at(2.5)], stage, batch=1)
        assert (done.written, len(done.dead_letters)) == ([["k1", 100]], 1)
