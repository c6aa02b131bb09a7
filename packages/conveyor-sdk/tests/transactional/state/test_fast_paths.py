"""The fast paths of windows and typed values agree with the general code."""

from __future__ import annotations

import asyncio
import enum
import random
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from conveyor_sdk import Record, Reject, transform
from conveyor_sdk.carrier import native
from conveyor_sdk.clock import TICK
from conveyor_sdk.destinations import SqliteDatabase
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.handlers.transactional.handler_loop import HandlerLoop, leaving_no_tasks
from conveyor_sdk.handlers.transactional.item_outputs import ItemOutputs
from conveyor_sdk.record import other_fields
from conveyor_sdk.state import State, tumbling
from conveyor_sdk.state.backends.state_table import Entry
from conveyor_sdk.state.backends.state_text import value_of
from conveyor_sdk.state.emissions import Emissions, Item
from conveyor_sdk.state.value_types import DeclaredType
from conveyor_sdk.testing import run_pipeline, source_of
from conveyor_sdk.values import json_text
from conveyor_sdk.values.typed_values import maker_for
from conveyor_sdk.wire import record_pb2


@dataclass
class Row:
    item: object
    number: float


class Level(enum.IntEnum):
    LOW = 1


ITEMS: dict[Any, list[Any]] = {
    int: [0, -3, 2**63, -(10**30)],
    float: [1.0, -0.0, 1e22, 1e-7, 0.1, float("nan"), float("inf")],
    str: ["", " ", "3", "größe", "\ud800", "x" * 300],
    bool: [True, False],
    object: [None, Level.LOW, Decimal("1.10"), (1,), [1], b"x"],
}
HINTS = [tuple[int, int], tuple[str, float, bool], tuple[int, ...], tuple[int, int | None], tuple]
HINTS += [list[int], list[float], list, dict, dict[str, int], dict[str, str], dict[int, int]]


def outcome(function: Callable[..., object], *arguments: object) -> str:
    """Return the result as text, which tells `1` from `1.0` and `True`, or the error."""
    try:
        return repr(function(*arguments))
    except Exception as error:
        return f"{type(error)}: {error}"


@pytest.mark.long
@pytest.mark.parametrize("hint", HINTS, ids=str)
def test_a_typed_value_is_stored_and_read_as_after_a_round_trip(hint: Any) -> None:
    chance, fast, slow = random.Random(str(hint)), DeclaredType("x", hint), DeclaredType("x", hint)
    slow._copy, slow._format = None, ""
    kinds = [one for one in getattr(hint, "__args__", ()) if one in ITEMS] or [int, str]
    for _ in range(400):
        types = [one if chance.random() < 0.8 else chance.choice([*ITEMS]) for one in kinds]
        items = [chance.choice(ITEMS[one]) for one in types + [int] * (chance.random() < 0.1)]
        keys = chance.choice(["abcd", range(4)])
        value = chance.choice([tuple(items), items, dict(zip(keys, items[::-1], strict=False))])
        assert outcome(fast.stored, value) == outcome(slow.stored, value)
        if outcome(slow.stored, value).startswith("("):
            text, back = fast.stored(value)
            assert repr(fast.parsed(text, "1")) == repr(slow.read(value_of(text), "1"))
            assert isinstance(back, tuple) or back is not value


def test_a_tuple_with_too_many_digits_is_rejected() -> None:
    with pytest.raises(Reject, match="cannot store"):
        DeclaredType("x", tuple[int, int]).stored((1, 10**5_000))


def test_a_fixed_tuple_converts_each_item_as_its_own_type_does() -> None:
    chance, kinds = random.Random(1), (int, float, str, bool)
    make = maker_for(tuple[int, float, str, bool])
    for _ in range(200):
        items = [chance.choice(ITEMS[one][:3] + [1] * (one is not bool)) for one in kinds]
        expected = tuple(maker_for(one)(item) for one, item in zip(kinds, items, strict=True))
        assert repr(make(items)) == repr(expected)


def test_a_row_with_times_is_encoded_as_by_the_standard_library() -> None:
    chance, time = random.Random(1), datetime(2020, 1, 1, microsecond=5, tzinfo=UTC)
    items = [*(one for some in ITEMS.values() for one in some), time.date(), '\0\b\x7f\u2028"/']
    for _ in range(1_000):
        row = {chance.choice(["a", "ü", 1, time]): chance.choice(items) for _ in range(2)}
        row["time"] = chance.choice([time, time.replace(microsecond=0, tzinfo=None)])
        number = chance.choice([-1, 1]) * 10 ** chance.uniform(-6, 18)
        numbers = [number, float(round(number)), 1e-4, 1e15]
        for value in (row, Row(chance.choice(items), chance.choice(numbers))):
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(json_text, "orjson", None)
                expected = outcome(json_text.dumps, value)
            assert outcome(json_text.dumps, value) == expected


def test_no_task_outlives_its_record_whether_or_not_the_handler_suspends() -> None:
    chance, tasks = random.Random(1), []

    async def handler(starts: int) -> None:
        assert all(task.done() for task in tasks)
        for _ in range(starts):
            start = chance.choice([asyncio.Task, asyncio.create_task, asyncio.ensure_future])
            tasks.append(start(asyncio.Event().wait()))
        if chance.random() < 0.3:
            await asyncio.sleep(0)

    async def call() -> None:
        for _ in range(50):
            await leaving_no_tasks(handler)(chance.choice([0, 0, 1, 2]))

    loop = HandlerLoop()
    for _ in range(3):
        loop.run(call())
    assert len(tasks) > 50
    assert all(task.cancelled() for task in tasks)


@pytest.mark.skipif(not native.COMPILED, reason="the loops are not compiled here")
def test_the_output_of_a_window_inherits_the_same_fields(monkeypatch: pytest.MonkeyPatch) -> None:
    chance = random.Random(1)
    for _ in range(300):
        kind, headers = chance.choice(["", "sale", TICK]), chance.choice([None, None, {"a": "b"}])
        fields = other_fields(Record(1, chance.choice(["", "k"]), kind, headers))
        request = TransformRequest(record_pb2.Call(), [b"1"], [fields], b"", 0, ())
        outputs = ItemOutputs(request, Emissions(), has_record=True)
        key = chance.choice([None, "", "ü", b"\xff", (1, "a")])
        moment = chance.choice([0, -1, 2**62, chance.randrange(-(2**55), 2**57)])
        item, found = Item("window", "w", Entry("", 0, 0, ""), key, moment), set()
        for compiled in (True, False):
            monkeypatch.setattr(native, "COMPILED", compiled)
            found.add(outcome(outputs._inherited, 0, item))
        assert len(found) == 1


@pytest.mark.long
@pytest.mark.parametrize("compiled", sorted({False, native.COMPILED}))
@pytest.mark.parametrize("seed", [1])
def test_the_window_of_a_record_is_the_window_of_its_event_time(
    seed: int, compiled: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An explicit `time=` takes the general path. Late records and bad keys fail alike."""
    monkeypatch.setattr(native, "COMPILED", compiled)
    chance, began = random.Random(seed), datetime(1969, 12, 31, 23, 50, tzinfo=UTC)
    keys = ["a", "b c", b"\xff", 1, 1.0, ("a", 2), None, "k" * 3_000, float("nan")]
    records = [
        Record(
            chance.randrange(len(keys)),
            event_time=began + timedelta(seconds=10 * (place + chance.randint(-15, 15))),
        )
        for place in range(120)
    ]

    def results(*, is_explicit: bool) -> tuple[list[Any], Counter[str]]:
        database = SqliteDatabase(tmp_path / f"{is_explicit}.sqlite")

        @transform(database=database)
        def sums(record: Record[int], state: State) -> Iterator[object]:
            time = record.event_time if is_explicit else ...
            for size in ("1m", "2m"):
                kind, key = tumbling(size), keys[record.value]
                window = state.window(kind, key=key, of=tuple[int, int], time=time)
                count, total = window.value or (0, 0)
                window.value = count + 1, total + record.value
            yield from closed(state)

        @sums.at_end
        def closed(state: State) -> Iterator[object]:
            for size in ("1m", "2m"):
                for one in state.windows(tumbling(size), of=tuple[int, int]).closed():
                    yield [repr(one.key), one.start, one.end, one.value]

        run = run_pipeline(source_of(records), sums, batch=4, max_out_of_orderness=0)
        database.close()
        return run.written, Counter(letter.reason for letter in run.dead_letters)

    written, reasons = results(is_explicit=False)
    assert (written, reasons) == results(is_explicit=True)
    assert len(written) > 40
    assert any("is late" in reason for reason in reasons)
