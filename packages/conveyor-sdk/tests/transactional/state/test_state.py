"""Keyed values and event-time windows, in both databases."""

from __future__ import annotations

import json
import operator
import sqlite3
from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from secrets import token_hex
from typing import Any

import pytest

from conveyor_sdk import DefinitionError, Record, Reject, transform
from conveyor_sdk.databases import PostgresDatabase, SqliteDatabase
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.handlers.transforms import Transform
from conveyor_sdk.state import State, Windows, session, sliding, tumbling
from conveyor_sdk.state.backends.state_table import STATE
from conveyor_sdk.state.checkpoints import changes, saved_state
from conveyor_sdk.testing import PipelineRun, run_pipeline, source_of
from conveyor_sdk.wire import transform_pb2

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)


def clock(time: str | datetime) -> str:
    """Return minutes and seconds after noon."""
    return time if isinstance(time, str) else f"{time:%M:%S}"


def at(time: str, **value: Any) -> Record:
    """Return a record of `minute:second` after noon."""
    minute, second = map(int, time.split(":"))
    moment = NOON + timedelta(minutes=minute, seconds=second)
    return Record({"n": 1, **value}, key=value.get("key", "a"), event_time=moment)


def run(records: Sequence[Record], *stages: Transform) -> PipelineRun:
    """Deliver records one by one, each twice, with the watermark at the latest one."""
    return run_pipeline(
        source_of(records), *stages, batch=1, max_out_of_orderness=0, duplicate=True
    )


def summing(database: Any, windows: Any) -> Transform:
    """Return a transform that sums `n` in windows and emits the closed ones."""

    @transform(database=database)
    def sums(record: Record[dict[str, Any]], state: State) -> Iterator[object]:
        found: Windows = windows(state)
        assert record.event_time is not None
        open_ones = found.of(record.key, record.event_time)
        if not open_ones:
            yield "late"
        for window in open_ones:
            window.value = (window.value or 0) + record.value["n"]
        for window in found.closed():
            yield [window.key, clock(window.start), clock(window.end), window.value]

    return sums


@pytest.mark.long
def test_a_window_closes_when_the_watermark_has_passed_it(target: Any) -> None:
    """Each key has its own window, and a record for a closed window is late."""
    sums = summing(target.database, lambda state: state.windows(tumbling("1m")))
    records = [at("0:10"), at("0:50"), at("0:20", key="b"), at("1:00"), at("0:59"), at("3:00")]
    records += [at("3:30"), at("4:00"), at("4:01")]
    assert run(records, sums).written == [
        b"late",
        ["a", "00:00", "01:00", 2],
        ["b", "00:00", "01:00", 1],
        ["a", "01:00", "02:00", 1],
        ["a", "03:00", "04:00", 2],
    ]


def test_a_window_may_wait_for_late_records(target: Any) -> None:
    """`lateness` keeps a window open past the watermark."""
    sums = summing(target.database, lambda s: s.windows(tumbling("1m"), lateness="30s"))
    records = [at("0:10"), at("1:20"), at("0:50"), at("1:31"), at("1:32"), at("0:51")]
    assert run(records, sums).written == [["a", "00:00", "01:00", 2], b"late"]


def test_windows_may_overlap(target: Any) -> None:
    """A record counts in every sliding window that contains it."""
    sums = summing(target.database, lambda s: s.windows(sliding("2m", every="1m")))
    assert run([at("1:10"), at("2:10"), at("5:00"), at("5:01")], sums).written == [
        ["a", "00:00", "02:00", 1],
        ["a", "01:00", "03:00", 2],
        ["a", "02:00", "04:00", 1],
    ]


def test_a_session_ends_with_a_pause(target: Any) -> None:
    """A record that bridges two sessions merges them."""
    sums = summing(
        target.database,
        lambda s: s.windows(session("1m", merge=operator.add), lateness="5m"),
    )
    records = [at("0:00"), at("0:50"), at("2:30"), at("1:45"), at("9:00"), at("9:01")]
    assert run(records, sums).written == [["a", "00:00", "03:30", 4]]


def test_a_late_record_belongs_to_a_session_that_goes_on(target: Any) -> None:
    """An old record joins a session that is still open, and is late once that has closed."""
    sums = summing(target.database, lambda s: s.windows(session("1m", merge=operator.add)))
    times = ["0:00", "0:50", "1:40", "2:30", "0:10", "3:30", "4:29", "0:20", "9:00", "9:01"]
    assert run([at(time) for time in times], sums).written == [
        ["a", "00:00", "03:30", 5],
        b"late",
        ["a", "03:30", "05:29", 2],
    ]


def test_values_stay_and_a_failure_changes_nothing(target: Any) -> None:
    """Values persist across records, and a failed record's changes are rolled back."""

    @transform(database=target.database)
    def change(price: dict[str, Any], state: State, db: Any) -> dict[str, Any] | None:
        prices = state.values("prices")
        key = "shop", price["product"]
        before = prices.get(key)
        prices[key] = price["price"]
        if price["price"] < 0:
            raise Reject("no price")
        if price["price"] == 0:
            del prices[key]
        db.execute(target.add, (price["product"],))
        assert dict(prices.items()) == {one: prices[one] for one in prices}
        return {"before": before, "known": sorted(prices)}

    prices = [("tea", 3), ("tea", -1), ("tea", 4), ("cup", 1.5), ("tea", 0)]
    given = [{"product": product, "price": price} for product, price in prices]
    done = run_pipeline(source_of(given), change)
    assert done.written == [
        {"before": None, "known": [["shop", "tea"]]},
        {"before": 3, "known": [["shop", "tea"]]},
        {"before": None, "known": [["shop", "cup"], ["shop", "tea"]]},
        {"before": 4, "known": [["shop", "cup"]]},
    ]
    assert len(done.dead_letters) == 1
    assert target.totals == {"tea": 3, "cup": 1}


def test_numbers_are_added_to_the_values_of_many_keys(target: Any) -> None:
    """`add` updates many keys at once and combines correctly with other operations."""

    @transform(database=target.database)
    def count(lines: list[str], state: State) -> list[object]:
        words = state.values("words")
        words.add(Counter(" ".join(lines).split()))
        if "reset" in words:
            del words["reset"]
            words["tea"] = 100
            words.add({"tea": 1, b"tea": 1, 7: 0.5})
        words.add({"lines": len(lines)})
        return [[words["lines"], words.get("tea")], *[None] * (len(lines) - 1)]

    many = " ".join(f"w{number}" for number in range(1_500))
    lines = ["tea cup", "tea reset", "cup cup", many, f"{many} tea"]
    assert run(lines, count).written == [[1, 1], [2, 102], [3, 102], [4, 102], [5, 103]]
    with target.database.transaction() as transaction:
        rows = transaction.execute(f"SELECT key, value FROM {STATE} WHERE name = ?", ("words",))
    found = {json.loads(key): json.loads(value) for key, value in rows}
    numbered = {f"w{number}": 2 for number in range(1_500)}
    assert found == {"tea": 103, "cup": 3, "lines": 5, 7: 0.5, **numbered}


def test_what_is_no_number_takes_no_other(target: Any) -> None:
    """`add` on a value that is not a number fails the record and changes nothing."""

    @transform(database=target.database)
    def count(word: str, state: State) -> object:
        words = state.values()
        words.setdefault("name", "Ada")
        if word == "name":
            words.add({"others": 1, "name": 1})
        return words.get("others", 0)

    counted = run(["cup", "name", "tea"], count)
    assert counted.written == [0, 0]
    assert "TypeError" in counted.dead_letters[0].reason


def test_values_may_last_for_a_while(target: Any) -> None:
    """Values with a TTL expire in event time."""

    @transform(database=target.database)
    def seen(record: Record[dict[str, Any]], state: State) -> bool:
        known = state.values(kept="10m")
        found = record.key in known
        known[record.key] = True
        return found

    times = ["0:00", "0:01", "5:00", "14:00", "25:00", "25:01", "60:00", "60:01"]
    keys = "aaaabaab"
    found = run([at(time, key=key) for time, key in zip(times, keys, strict=True)], seen).written
    assert found == [False, True, True, True, False, False, True, False]


@pytest.mark.asyncio
async def test_what_was_closed_stays_so_when_no_watermark_is_known(
    target: Any, call_of: Any
) -> None:
    """The stored watermark applies after a restart, and TTLs start at the first watermark."""

    @transform(database=target.database)
    def look(number: int, state: State) -> dict[str, object]:
        seen = state.values("seen", kept="1m")
        before = seen.get("x", 0)
        seen["x"] = before or number
        hour = state.windows(tumbling("1h")).of("a", NOON)
        return {"seen": before, "open": bool(hour)}

    async def answer(number: int, watermark: datetime | None) -> object:
        request = TransformRequest.parse(call_of([number]))
        if watermark is not None:
            request.call.watermark.FromDatetime(watermark)
        found = transform_pb2.TransformResponse.FromString(await look.answer(request))
        return json.loads(found.records[0].payload)

    hour = timedelta(hours=1)
    assert await answer(1, None) == {"seen": 0, "open": True}
    assert await answer(2, NOON) == {"seen": 1, "open": True}
    assert await answer(3, NOON + hour) == {"seen": 0, "open": False}
    assert await answer(4, None) == {"seen": 3, "open": False}
    assert await answer(5, NOON + hour - timedelta(seconds=5)) == {"seen": 3, "open": False}
    assert await answer(6, NOON - 1000 * hour) == {"seen": 3, "open": False}


def watermark_after(target: Any, watermark: datetime | None, seeks: int = 0) -> datetime | None:
    """Return the watermark that a handler sees in a call that carries `watermark`."""
    with target.database.transaction() as transaction:
        state = State(transaction, "shop/hours", watermark, seeks=seeks)
        state.leave()
    return state.watermark


def test_the_watermark_begins_anew_once_after_each_seek(target: Any) -> None:
    """Each seek resets the stored watermark once; a call without a seek count does not."""
    before = NOON - timedelta(seconds=1)
    for seeks in (2, 5):
        assert watermark_after(target, NOON, seeks=seeks - 1) == NOON
        assert watermark_after(target, None, seeks=seeks) is None
        assert watermark_after(target, before, seeks=seeks) == before
        assert watermark_after(target, NOON, seeks=seeks) == NOON
        assert watermark_after(target, before) == NOON
        assert watermark_after(target, before, seeks=seeks) == NOON


@pytest.mark.parametrize("by_differences", [False, True])
@pytest.mark.parametrize("hours_later", [0, 3])
def test_a_restored_watermark_outlasts_the_seek_of_the_restore(
    target: Any, by_differences: bool, hours_later: int
) -> None:
    """A restored watermark survives the restore's seek, so closed windows stay closed."""
    watermark_after(target, NOON, seeks=2)
    with target.database.transaction() as transaction:
        changes.mark(transaction, "shop/hours", "noon", ())
        saved = saved_state.read(transaction, "shop/hours")
    watermark_after(target, NOON + timedelta(hours=hours_later), seeks=2)
    differing = saved if hours_later or not by_differences else []
    with target.database.transaction() as transaction:
        saved_state.put_aside(transaction, "shop/hours", differing, first=True)
    for _ in range(2):  # The first response is lost.
        with target.database.transaction() as transaction:
            if by_differences:
                saved_state.replace_changes(transaction, "shop/hours", len(differing), "noon")
            else:
                saved_state.replace(transaction, "shop/hours", len(differing))
    assert watermark_after(target, None, seeks=3) == NOON
    assert watermark_after(target, None, seeks=4) is None


def test_a_watermark_from_a_wrong_clock_does_not_stay(target: Any) -> None:
    watermark_after(target, datetime.now(UTC) + timedelta(days=365))
    assert watermark_after(target, NOON) == NOON


@pytest.mark.long
def test_what_is_long_is_given_out_in_parts(target: Any) -> None:
    """Large windows are emitted over several calls, so that each response fits."""
    sums = summing(target.database, lambda s: s.windows(tumbling("1m")))
    records = [at("0:01", key=f"{n}{'k' * 90_000}") for n in range(40)]
    found = run([*records, at("2:00"), at("2:01"), at("2:02")], sums)
    assert len(found.written) == 40
    assert not found.dead_letters


def test_windows_of_one_moment_can_stay_together(target: Any) -> None:
    """`together=True` returns all windows with the same end, even beyond the limit."""

    @transform(database=target.database)
    def ended(record: Record[dict[str, Any]], state: State) -> list[Any] | None:
        minutes = state.windows(tumbling("1m"))
        for minute in minutes.of(record.key, record.event_time):
            minute.value = 1
        found = minutes.closed(2, together=True)
        return [f"{clock(one.end)} {one.key}" for one in found] or None

    records = [at(time, key=key) for time in ("0:10", "1:10") for key in "abc"]
    found = run([*records, at("5:00"), at("5:01"), at("5:02")], ended).written
    assert found == [["01:00 a", "01:00 b", "01:00 c"], ["02:00 a", "02:00 b", "02:00 c"]]


def test_a_name_that_the_database_rejects_costs_its_own_record_only(target: Any) -> None:
    """A state name that is too long for PostgreSQL's index fails only its own record."""

    @transform(database=target.database)
    def remember(word: str, state: State) -> str:
        state.values(word)["seen"] = True
        return word[:3]

    done = run_pipeline(source_of(["tea", token_hex(10_000), "cup"]), remember, attempts=2)
    refused = isinstance(target.database, PostgresDatabase)
    assert len(done.dead_letters) == refused
    assert len(done.written) == 3 - refused


def test_a_state_that_is_saved_can_be_read_by_the_handler(target: Any) -> None:
    """After `state.save()`, the handler's own SQL sees the changes."""

    @transform(database=target.database)
    def count(word: str, state: State, db: Any) -> int:
        state.values()[word] = True
        state.save()
        return db.execute("SELECT count(*) FROM conveyor_state WHERE name = 'values'").fetchone()[0]

    assert run_pipeline(source_of(["tea", "cup"]), count).written == [1, 2]


def test_a_dictionary_comes_back_as_it_was_or_is_refused(target: Any) -> None:
    """A dictionary with numeric keys is rejected, because JSON would change the keys."""

    @transform(database=target.database)
    def count(number: int, state: State) -> None:
        state.values()["counts"] = [{number: 1}]

    (letter,) = run_pipeline(source_of([7]), count).dead_letters
    assert "must be a string" in letter.reason


@pytest.mark.parametrize("size", ["", "5", "0s", "-1s", "5 minutes", timedelta()])
def test_a_size_that_is_none_is_refused(size: Any) -> None:
    """A window size that is not a positive duration is rejected."""
    with pytest.raises(ValueError, match="duration"):
        tumbling(size)


def test_a_handler_has_to_use_its_database(tmp_path: Path) -> None:
    """A transform with a database must take `db` or `state`."""
    with pytest.raises(DefinitionError, match="a parameter db or state"):

        @transform(database=SqliteDatabase(tmp_path / "a.sqlite"))
        def nothing(value: int) -> int:
            return value


def test_the_state_can_be_read_by_sql(tmp_path: Path) -> None:
    """State is stored as JSON in the table `conveyor_state`."""
    path = tmp_path / "a.sqlite"

    @transform(name="last", database=SqliteDatabase(path))
    def last(word: str, state: State) -> None:
        state.values("words")["newest"] = word

    run_pipeline(source_of(["tea", "cup"]), last)
    with sqlite3.connect(path) as connection:
        rows = connection.execute("SELECT stage, name, key, value FROM conveyor_state").fetchall()
    assert rows == [("test/last", "words", '"newest"', '"cup"')]


@pytest.mark.parametrize(("before", "then"), [("delete", "truncate"), ("wal", "wal")])
def test_a_commit_lasts_and_a_log_stays(before: str, then: str, tmp_path: Path) -> None:
    """Commits use synchronous=FULL, and a file in WAL mode stays in WAL mode."""
    path = tmp_path / "a.sqlite"
    with sqlite3.connect(path) as connection:
        connection.execute(f"PRAGMA journal_mode = {before}")

    @transform(database=SqliteDatabase(path))
    def journal(_: str, db: sqlite3.Connection) -> list[object]:
        asked = ("journal_mode", "synchronous")
        return [db.execute(f"PRAGMA {one}").fetchone()[0] for one in asked]

    assert run_pipeline(source_of(["tea"]), journal).written == [[then, 2]]


def test_what_others_have_changed_is_read_again(tmp_path: Path) -> None:
    """The cache is invalidated when another connection or the handler's SQL changes state."""
    path, change = tmp_path / "a.sqlite", "UPDATE conveyor_state SET value = ? WHERE name = 'words'"
    database = SqliteDatabase(path)

    @transform
    def others(word: str) -> str:
        if word == "others":
            database.flush()
            with sqlite3.connect(path) as connection:
                connection.execute(change, ("10",))
        return word

    @transform(database=database)
    def counted(word: str, state: State, db: sqlite3.Connection) -> int:
        words = state.values("words")
        words["tea"] = words.get("tea", 0) + 1
        if word == "fails":
            raise Reject("no tea")
        if word == "handler":
            state.save()
            db.execute(change, ("100",))
            return 0
        return int(words["tea"])

    said = ["tea", "tea", "fails", "tea", "others", "tea", "handler", "tea", "tea"]
    assert run_pipeline(source_of(said), others, counted, batch=1).written == [
        *(1, 2, 3, 11, 12, 0, 101, 102)
    ]


@pytest.mark.parametrize(
    ("size", "zone", "time", "start", "hours"),
    [
        ("1d", "Asia/Kolkata", "2026-01-01T18:29Z", "2025-12-31T18:30Z", 24),
        ("1d", "Asia/Kolkata", "2026-01-01T18:30Z", "2026-01-01T18:30Z", 24),
        ("1d", "Europe/Berlin", "2026-03-29T12:00Z", "2026-03-28T23:00Z", 23),
        ("1d", "Europe/Berlin", "2026-10-25T22:30Z", "2026-10-24T22:00Z", 25),
        ("1d", "America/Sao_Paulo", "2018-11-04T03:00Z", "2018-11-04T03:00Z", 23),  # No midnight.
        ("1d", "America/St_Johns", "2010-11-07T03:00Z", "2010-11-07T02:30Z", 25),  # Two midnights.
        ("7d", "UTC", "2026-01-01T12:00Z", "2025-12-29T00:00Z", 168),
    ],
)
def test_days_may_be_those_of_a_time_zone(
    size: str, zone: str, time: str, start: str, hours: int
) -> None:
    @transform
    def day(record: Record[int], state: State) -> list[object]:
        window = state.window(tumbling(size, zone=zone), key=None)
        return [f"{window.start:%Y-%m-%dT%H:%MZ}", (window.end - window.start) / timedelta(hours=1)]

    record = Record(1, event_time=datetime.fromisoformat(time))
    assert run([record], day).written == [[start, hours]]


@pytest.mark.parametrize(
    ("size", "zone", "words"),
    [("1h", "UTC", "whole days"), ("1d", "Berlin", "like Europe/Berlin"), ("1d", "Asia", "like")],
)
def test_a_zone_that_cannot_be_meant_is_refused(size: str, zone: str, words: str) -> None:
    with pytest.raises(ValueError, match=words):
        tumbling(size, zone=zone)


@pytest.mark.long
@pytest.mark.parametrize("year", [1969, 1970, 2026])
def test_windows_of_any_key_and_year_close_after_crashes_without_their_keys(
    target: Any, year: int
) -> None:
    """Windows with unusual keys and times close after crashes, although no key recurs."""
    first = datetime(year, 1, 1, tzinfo=UTC)
    keys = [None, "", "a\0b", "\N{GRINNING FACE}'%s?", ("tea", 1), 2**70, 1.5]

    @transform(database=target.database)
    def twice(record: Record[int], state: State) -> Iterator[object]:
        if record.value < len(keys):
            key = keys[record.value]
            window = state.window(tumbling("1m"), key=key)
            window.value = [*(window.value or []), key]
        for window in state.windows(tumbling("1m")).closed():
            yield [keys.index(window.key), window.start == first, window.value]

    early = [Record(place, event_time=first) for place in [*range(len(keys))] * 2]
    later = [Record(99, event_time=first + timedelta(minutes=step)) for step in range(2, 9)]
    found = run_pipeline(source_of(early + later), twice, crashes=0.4, batch=1, seed=year)
    expected = [[place, True, [key, key]] for place, key in enumerate(keys)]
    assert sorted(found.written) == json.loads(json.dumps(expected))
