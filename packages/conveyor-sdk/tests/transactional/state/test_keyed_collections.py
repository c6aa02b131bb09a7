"""Keyed values, lists and maps behave like plain Python, in both databases."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from secrets import token_hex
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from conveyor_sdk import Record, Reject, transform
from conveyor_sdk.state import State
from conveyor_sdk.state.backends.state_table import STATE
from conveyor_sdk.state.entries import Entries
from conveyor_sdk.state.keyed import keyed_maps
from conveyor_sdk.testing import run_pipeline, source_of

NOON = datetime(2020, 1, 1, 12, tzinfo=UTC)
KEPT_S = 10
Step = tuple[int, str, Any, Any, Any]
"""Second, operation, key, field and value."""

scripts = st.lists(
    st.tuples(
        st.integers(-6, 8),
        st.sampled_from(["put", "put", "put", "look", "look", "drop", "clear", "fail"]),
        st.sampled_from(["a", "A", ("a", 1)]),
        st.sampled_from(["x", 1, "1", ("x", "ü")]),
        st.sampled_from([0, None, "é", {"n": [1.5]}]),
    ),
    min_size=8,
    max_size=30,
).map(lambda steps: [(2 * place + step[0], *step[1:]) for place, step in enumerate(steps)])


def at(second: float, value: object) -> Record:
    """Return a record whose event time is `second` seconds after noon."""
    return Record(value, event_time=NOON + timedelta(seconds=second))


def rows(target: Any) -> int:
    """Return the number of state entries, excluding the watermark."""
    with target.database.transaction() as transaction:
        return transaction.execute(f"SELECT count(*) FROM {STATE} WHERE name <> ''", ())[0][0]


def seen(items: Any, fields: Any, keys: Any, owners: Any) -> str:
    """Return everything observable about a list, a map and their collections' keys."""
    return repr(
        [
            (list(items), len(items), bool(items), None in items),
            (sorted(map(repr, fields.items())), len(fields), bool(fields), fields.get(1, "none")),
            sorted(map(repr, fields.values())),
            (sorted(map(repr, keys)), len(keys), "a" in keys),
            (sorted(map(repr, owners)), len(owners), "a" in owners),
        ]
    )


def plain(script: Sequence[Step], watermarks: dict[int, float], kept: float) -> list[bytes]:
    """Return the expected result of each read, tracking when every item expires."""
    lists: dict[Any, list[tuple[Any, float]]] = {}
    maps: dict[Any, dict[Any, tuple[Any, float]]] = {}
    found = []
    for place, (second, what, key, field, value) in enumerate(script):
        now = watermarks[place]
        if what == "put":
            lists.setdefault(key, []).append((value, max(second, now) + kept))
            maps.setdefault(key, {})[field] = value, max(second, now) + kept
        elif what == "drop":
            maps.get(key, {}).pop(field, None)
        elif what == "clear":
            lists[key], maps[key] = [], {}
        elif what == "look":
            items = {k: [one for one, end in its if end > now] for k, its in lists.items()}
            fields = {
                k: {name: one for name, (one, end) in its.items() if end > now}
                for k, its in maps.items()
            }
            keys, owners = ([k for k in some if some[k]] for some in (items, fields))
            found.append(seen(items.get(key, []), fields.get(key, {}), keys, owners).encode())
    return found


@pytest.mark.long
@pytest.mark.parametrize("kept", [None, KEPT_S])
@pytest.mark.parametrize(
    "target", ["sqlite", pytest.param("postgresql", marks=pytest.mark.long)], indirect=True
)
@settings(
    max_examples=12, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture]
)
@given(script=scripts, batch=st.sampled_from([1, 3, 50]), hash_of=st.sampled_from([None, len]))
def test_lists_and_maps_are_those_of_python(
    target: Any, kept: int | None, script: list[Step], batch: int, hash_of: Any
) -> None:
    """Lists and maps match the model despite disorder, failures and hash collisions."""
    lasting = None if kept is None else timedelta(seconds=kept)
    watermarks: dict[int, float] = {}

    @transform(name=f"t{token_hex(8)}", database=target.database)
    def follow(place: int, state: State) -> str | None:
        lists, maps = state.lists(kept=lasting), state.maps(kept=lasting)
        _, what, key, field, value = script[place]
        watermarks[place] = (state.watermark - NOON).total_seconds() if state.watermark else -1_000
        if what in ("put", "fail"):
            lists[key].append(value)
            maps[key][field] = value
        if what == "fail":
            raise Reject("taken back")
        if what == "drop":
            maps[key].pop(field, None)
        if what == "clear":
            lists[key].clear()
            del maps[key]
        return seen(lists[key], maps[key], lists, maps) if what == "look" else None

    records = [at(step[0], place) for place, step in enumerate(script)]
    with pytest.MonkeyPatch.context() as patch:
        # Colliding fields share the later expiry, which the model does not describe.
        if hash_of is not None and kept is None:
            patch.setattr(keyed_maps, "_hash", hash_of)
        run = run_pipeline(
            source_of(records), follow, batch=batch, max_out_of_orderness=0, duplicate=True
        )
    assert {letter.reason for letter in run.dead_letters} <= {"taken back"}
    assert run.written == plain(script, watermarks, kept or float("inf"))


def test_to_add_an_item_touches_no_other(target: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """The cost of adding an item does not grow with the list or the map."""
    written: list[int] = []
    change = Entries._change

    def counted(self: Entries, changes: Any, ends: Any) -> None:
        written.extend(len(entry.value) for entry in changes.values())
        change(self, changes, ends)

    @transform(database=target.database)
    def collect(numbers: list[int], state: State) -> list[int]:
        state.lists()["all"].extend(numbers)
        state.maps()["all"].update(dict.fromkeys(numbers))
        return [len(state.lists()["all"])] * len(numbers)

    run_pipeline(source_of(range(300)), collect)
    monkeypatch.setattr(Entries, "_change", counted)
    assert run_pipeline(source_of([300], name="more"), collect).written == [301]
    assert len(written) == 3
    assert sum(written) < 40


@pytest.mark.long
@pytest.mark.parametrize("kind", ["values", "lists", "maps"])
def test_what_has_expired_does_not_pile_up(target: Any, kind: str) -> None:
    """Expired entries are deleted even if their keys never recur."""

    @transform(database=target.database)
    def remember(number: int, state: State) -> None:
        kept = getattr(state, kind)(kept="1s")
        if kind == "values":
            kept[number] = True
        elif kind == "lists":
            kept[number].append(True)
        else:
            kept[number]["seen"] = True

    records = [at(number, number) for number in range(1_200)]
    run = run_pipeline(source_of(records), remember, batch=300, max_out_of_orderness=0)
    assert not run.dead_letters
    assert 0 < rows(target) <= 301 * (2 if kind == "lists" else 1)


@pytest.mark.parametrize("is_batched", [False, True])
def test_a_while_counts_from_the_record(target: Any, is_batched: bool) -> None:
    """A TTL starts at the record's event time, not at a watermark that may lag by days."""

    def single(word: str, state: State) -> bool:
        known = state.values(kept="1m")
        found = word in known
        known[word] = True
        return found

    def batched(words: list[str], state: State) -> list[bool]:
        return [single(word, state) for word in words]

    handler = transform(database=target.database)(batched if is_batched else single)
    records = [at(0, "a"), at(86_400, "b"), at(86_459, "b"), at(86_460, "a")]
    run = run_pipeline(source_of(records), handler, batch=1, max_out_of_orderness=0)
    assert run.written == [False, False, True, False]


def test_values_are_cleared_and_read_at_once(target: Any) -> None:
    """`clear` and `values` work with and without a TTL."""

    @transform(database=target.database)
    def count(number: int, state: State) -> list[int]:
        found = []
        for counts in (state.values("a"), state.values("b", kept="1h")):
            counts.add({number: 1, "all": 1})
            found.append(sum(counts.values()))
            if number == 1:
                counts.clear()
        return found

    assert run_pipeline(source_of(range(3)), count, batch=2).written == [[2, 2], [4, 4], [2, 2]]
