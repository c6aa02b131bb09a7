"""Any key works in every kind of state, and a name whose kind has changed stops the stage."""

from __future__ import annotations

import json
import operator
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from itertools import permutations
from random import Random

import pytest

from conveyor_sdk import Record, transform
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.handlers.transactional.item_outputs import record_key
from conveyor_sdk.state import State, session, sliding, tumbling
from conveyor_sdk.state.backends.persistent_values import FOREVER
from conveyor_sdk.state.backends.state_table import PUT
from conveyor_sdk.wire import record_pb2, transform_pb2

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
LATER = NOON + timedelta(days=1)
NOISE = Random(8).randbytes(20_000)
KEYS = [
    *[b"\x00\x00\x00\x80", b"\xff", b"\xfe", NOISE, NOISE[:-1]],
    *["\x00", "a\x00b", "a\x00c", "\x01" * 400, "é" * 1_100, NOISE.hex(), NOISE.hex() + "0"],
    *[("a", NOISE.hex()), ("a", None), None, True, 1.5, 7, "7"],
]
KINDS = [tumbling("1m"), sliding("1m", every="1m"), session("1m", merge=operator.add)]


def within(target, work, watermark=None):
    with target.database.transaction() as transaction:
        state = State(transaction, "stage", watermark)
        result = work(state)
        state.leave()
    return result


@pytest.mark.long
@pytest.mark.parametrize("restarts", [False, True])
def test_binary_long_and_odd_keys_come_back(target, restarts):
    def add(state):
        state.values("counted").add(dict.fromkeys([key for key in KEYS if type(key) is str], 1))
        for key in KEYS:
            for values in (state.values(), state.values("brief", kept="3650d")):
                values[key] = values.get(key, 0) + 1
            state.lists()[key].append("\x00")
            state.maps()[key][key] = state.maps()[key].get(key, 0) + 1
            state.timers().set(key, NOON, 2)
            for kind in KINDS[::2]:
                window = state.window(kind, key=key, time=NOON)
                window.value = (window.value or 0) + 1

    def check(state):
        twice = dict.fromkeys(KEYS, 2)
        assert dict(state.values().items()) == dict(state.values("brief", kept="3650d")) == twice
        assert dict(state.values("counted")) == {key: 2 for key in KEYS if type(key) is str}
        assert {key: list(items) for key, items in state.lists().items()} == {
            key: ["\x00", "\x00"] for key in KEYS
        }
        assert {key: dict(one) for key, one in state.maps().items()} == {k: {k: 2} for k in KEYS}
        assert {timer.key: timer.value for timer in state.timers().due()} == twice
        for kind in KINDS[::2]:
            assert {one.key: one.value for one in state.windows(kind).closed()} == twice
        for key in KEYS:
            del state.values()[key], state.lists()[key], state.maps()[key][key]

    for work, watermark in ((add, None), (add, None), (check, LATER)):
        within(target, work, watermark)
        if restarts:
            target.database.abandon()
    assert within(target, lambda state: [*state.values(), *state.lists(), *state.maps()]) == []


def test_binary_and_long_keys_join(target):
    keys = [key for key in KEYS if isinstance(key, bytes | str)]

    def add(state, side):
        join = state.join("left", "right", within="1m")
        records = [Record(n, key=key, type=side, event_time=NOON) for n, key in enumerate(keys)]
        return [pair[:3] for record in records for pair in join.add(record)]

    for _ in range(2):
        within(target, lambda state: add(state, "left"))
    assert within(target, lambda state: add(state, "right")) == [
        (key, n, n) for n, key in enumerate(keys) for _ in range(2)
    ]


def test_the_key_of_a_record_survives_a_window():
    assert [record_key(key) for key in (b"\xff", "\x00é", 7, None)] == [
        *(b"\xff", "\x00é".encode(), b"7", b"")
    ]


EQUAL = [(1, 1.0), (0, -0.0), (Decimal("1.10"), Decimal("1.1")), (("a", 2.0), ("a", 2))]
EQUAL += [(Decimal("1E+2"), Decimal("100.00"))]


def test_equal_numbers_are_one_key(target):
    def add(state, side):
        for key in [pair[side] for pair in EQUAL]:
            state.values().add({key: 1})
            state.maps()["all"][key] = state.maps()["all"].get(key, 0) + 1
            state.lists()[key].append(1)

    for side in (0, 1):
        within(target, lambda state, side=side: add(state, side))
    found = within(
        target,
        lambda state: [
            *state.values().values(),
            *state.maps()["all"].values(),
            *map(len, state.lists().values()),
        ],
    )
    assert found == [2] * 3 * len(EQUAL)


def test_keys_that_the_previous_release_stored_literally_keep_their_rows(target):
    """Keys that the previous release stored literally, such as `1.0`, keep their rows."""
    keys = {1.0: "1.0", Decimal("1.10"): '"1.10"', "a" * 5_000: json.dumps("a" * 5_000)}
    with target.database.transaction() as transaction:
        transaction.take_state("stage")
        rows = [("stage", "values", text, 0, FOREVER, "5") for text in keys.values()]
        transaction.execute_each(PUT, rows)
    for _ in range(2):
        within(target, lambda state: state.values().add(dict.fromkeys(keys, 1)))
    with target.database.transaction() as transaction:
        rows = transaction.execute(
            "SELECT key, value FROM conveyor_state WHERE name = ?", ["values"]
        )
    assert dict(rows) == dict.fromkeys(keys.values(), "7")


def test_a_name_with_nul_is_rejected(target):
    with pytest.raises(ValueError, match="contains a NUL character"):
        within(target, lambda state: state.values("a\x00"))


WRITES = {
    "values": lambda state: state.values("x").update(a=1),
    "lists": lambda state: state.lists("x")["a"].append(1),
    "maps": lambda state: state.maps("x")["a"].update(b=1),
    "timers": lambda state: state.timers("x").set("a", NOON),
    "windows": lambda state: setattr(state.window(KINDS[0], "x", key="a", time=NOON), "value", 1),
}


def version(target, *works):
    @transform(name="count", database=target.database)
    def count(number: int, state):
        for work in works:
            work(state)
        return number

    return count


async def call(stage, request, name="count"):
    request = TransformRequest.parse(request)
    request.call.stage = name
    return transform_pb2.TransformResponse.FromString(await stage.answer(request))


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_name_whose_kind_has_changed_stops_the_stage(target, call_of):
    for old, new in permutations(WRITES, 2):
        name = f"{old}-to-{new}"
        await call(version(target, WRITES[old]), call_of([0]), name)
        changed = version(target, WRITES[new])
        for _ in range(2):
            answer = await call(changed, call_of([1, 2]), name)
            assert [one.kind for one in answer.failures] == [record_pb2.FAILURE_KIND_BUSY] * 2
        reason = answer.failures[0].reason
        assert reason.startswith(f'state.{new}("x") would read as empty')
        assert f'as state.{old}("x")' in reason
        assert f"`conveyor reset p --stage {name}`" in reason
        assert len((await call(version(target, WRITES[old]), call_of([1, 2]), name)).records) == 2


@pytest.mark.asyncio
async def test_a_handler_that_fails_on_the_empty_state_makes_no_dead_letter(target, call_of):
    await call(version(target, WRITES["values"]), call_of([0]))
    answer = await call(version(target, lambda state: state.maps("x")["a"]["b"]), call_of([1]))
    assert answer.failures[0].kind == record_pb2.FAILURE_KIND_BUSY


@pytest.mark.asyncio
async def test_a_program_may_use_one_name_for_two_kinds(target, call_of):
    """One name can serve two kinds of state, even if a later call uses only the empty one."""

    def looks(state):
        state.maps("x")

    await call(version(target, WRITES["values"]), call_of([0]))
    assert not (await call(version(target, looks, WRITES["values"]), call_of([1]))).failures
    assert not (await call(version(target, looks), call_of([2]))).failures
