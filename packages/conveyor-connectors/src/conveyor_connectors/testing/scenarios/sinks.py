"""The scenarios for sinks: durability, duplicates, order and values."""

from __future__ import annotations

import base64
import json
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from typing import Any

from conveyor_connectors.testing.cases import Row
from conveyor_connectors.testing.place import Place
from conveyor_connectors.testing.results import Result, Waiting
from conveyor_connectors.testing.running_stage import RunningStage
from conveyor_connectors.testing.scenarios.flows import CalledFlow, compare, identity, records_of
from conveyor_connectors.testing.scenarios.selection import Scenarios
from conveyor_connectors.testing.scenarios.trial import Trial

SCENARIOS = Scenarios()
NOT_JSON = b'{"id": 0, "name": "cut off'
_TYPED = {
    "wide": 2**63 - 1,
    "amount": Decimal("12345678901234567890.123456789"),
    "seen_at": datetime(2024, 2, 29, 23, 59, 59, 999_999, timezone(timedelta(hours=-9.5))),
    "raw_data": b"\x00\xff\x80bytes",
}


def _write(trial: Trial, stage: RunningStage, items: Sequence[Any], first: int = 0) -> Result:
    return trial.patiently(stage.delivery(items, first=first).run)


def _write_good(trial: Trial, stage: RunningStage, rows: Sequence[Row], first: int = 0) -> None:
    letters = _write(trial, stage, records_of(rows), first).dead_letters
    assert not letters, f"a good row is a dead letter: {letters[0]}"


def _written(trial: Trial, stage: RunningStage, place: Place | None = None) -> list[Any]:
    trial.patiently(stage.end)
    return list(trial.case.read(place or trial.place))


def _once(trial: Trial) -> bool:
    return trial.promises("transactional") or trial.promises("idempotent")


@SCENARIOS.add()
def responds_only_after_writing(trial: Trial) -> None:
    """Readers see the rows at once, or else after another worker has seen the end of the input."""
    flow, stage = CalledFlow(trial, trial.place), trial.start()
    for count in (3, 1):
        flow.offer(count)
        flow.move(stage)
    if stage.description.hears_of_end:
        stage.stop()
        stage = trial.start()
    flow.verify(stage, "the sink responded before these rows were written")


@SCENARIOS.add("once")
def writes_regrouped_redeliveries_once(trial: Trial) -> None:
    """Responses are lost, and the records return in other batches, also after a restart."""
    rows, stage = trial.rows(9), trial.start()
    _write_good(trial, stage, rows[:4])
    _write_good(trial, stage, rows[2:6], 2)
    stage.stop()
    stage = trial.start()
    _write_good(trial, stage, rows[5:], 5)
    _write_good(trial, stage, rows)
    compare(_written(trial, stage), rows, once=True, what="after redeliveries")


@SCENARIOS.add("once")
def two_writers_of_the_same_records_have_one_effect(trial: Trial) -> None:
    """A frozen worker wakes up while its successor writes."""
    rows, stages = trial.rows(8), [trial.start(), trial.start()]

    def write(stage: RunningStage, size: int) -> None:
        for first in range(0, len(rows), size):
            _write_good(trial, stage, rows[first : first + size], first)

    with ThreadPoolExecutor(2) as pool:
        list(pool.map(write, stages, (3, 4)))
    compare(_written(trial, stages[1]), rows, once=True, what="with two writers")


@SCENARIOS.add()
def two_writers_add_a_column_at_once(trial: Trial) -> None:
    """Each row keeps its new value, or is a dead letter that names the column."""
    stages, old = [trial.start(), trial.start()], trial.rows(1)
    _write_good(trial, stages[0], old)
    rows = [row | {"added": f"value {row['id']}"} for row in trial.rows(2)]
    with ThreadPoolExecutor(2) as pool:
        results = list(
            pool.map(lambda n: _write(trial, stages[n], records_of([rows[n]]), n + 1), (0, 1))
        )
    trial.patiently(stages[0].end)
    written = _written(trial, stages[1])
    for row, result in zip(rows, results, strict=True):
        _check_values(row, written, result)


@SCENARIOS.add("needs_order")
def keeps_the_order_of_a_key(trial: Trial) -> None:
    """The last version of a row wins, within a batch and across a redelivery."""
    stage, versions = trial.start(), [{"id": 1, "name": f"version {n}"} for n in range(6)]
    _write_good(trial, stage, versions[:3])
    _write_good(trial, stage, versions[2:], 2)
    if _once(trial):
        _write_good(trial, stage, versions[:3])
    written = _written(trial, stage)
    assert written and identity(written[-1]) == identity(versions[-1]), f"it holds {written}"


@SCENARIOS.add("needs_order")
def an_omitted_field_overwrites_nothing(trial: Trial) -> None:
    """This concerns a destination that merges the versions of a key."""
    stage = trial.start()
    _write_good(trial, stage, [{"id": 1, "name": "old", "note": "kept"}])
    _write_good(trial, stage, [{"id": 1, "name": "new"}], 1)
    written = _written(trial, stage)
    assert any(row.get("note") == "kept" for row in written), f"it holds {written}"
    assert written[-1]["name"] == "new", f"it holds {written}"


@SCENARIOS.add()
def readers_see_no_partial_output(trial: Trial) -> None:
    """A reader that runs during the writes sees only whole rows."""
    rows, stage = trial.rows(60), trial.start()
    _write_good(trial, stage, rows[:20])

    def write() -> None:
        for first in (20, 40):
            _write_good(trial, stage, rows[first : first + 20], first)
        trial.patiently(stage.end)

    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        while not writing.done():
            seen = trial.case.read(trial.place)
            known = set(map(identity, seen))
            wanted = [row for row in rows if identity(row) in known]
            compare(seen, wanted, once=_once(trial), what="during the writes")
            with suppress(TimeoutError):
                writing.result(0.01)
        writing.result()
    compare(trial.case.read(trial.place), rows, once=_once(trial), what="after the end of input")


@SCENARIOS.add()
def one_bad_record_is_the_only_dead_letter(trial: Trial) -> None:
    """It is not JSON. A sink that takes any bytes writes it."""
    rows, stage = trial.rows(1000), trial.start()
    records: list[Any] = records_of(rows)
    letters = _write(trial, stage, [*records[:700], NOT_JSON, *records[700:]]).dead_letters
    written = _written(trial, stage)
    others = [row for row in written if not isinstance(row, dict)]
    outcome = [*(letter.payload for letter in letters), *others]
    assert outcome == [NOT_JSON], f"expected the bad record once, not {letters[:3]} {others[:3]}"
    good = [row for row in written if isinstance(row, dict)]
    compare(good, rows, once=_once(trial), what="around a bad record")


@SCENARIOS.add()
def keeps_awkward_strings(trial: Trial) -> None:
    """Each is written unchanged, or is a dead letter that names its column."""
    rows, stage = trial.awkward_rows(), trial.start()
    result = _write(trial, stage, records_of(rows))
    written = _written(trial, stage)
    for row in rows:
        _check_values(row, written, result)


@SCENARIOS.add()
def keeps_wide_numbers(trial: Trial) -> None:
    """JSON integers beyond 53 and 64 bits are not rounded."""
    stage, numbers = trial.start(), (2**53 + 1, -(2**63), 2**64 + 1)
    rows = [row | {"wide": n} for row, n in zip(trial.rows(len(numbers)), numbers, strict=True)]
    result = _write(trial, stage, records_of(rows))
    written = _written(trial, stage)
    for row in rows:
        _check_values(row, written, result)


@SCENARIOS.add()
def keeps_decimals_times_and_bytes(trial: Trial) -> None:
    """They arrive in a table if the sink takes tables, and otherwise in their JSON forms."""
    stage, rows = trial.start(), [row | _TYPED for row in trial.rows(3)]
    items: list[Any] = records_of(rows)
    if stage.description.accepts_tables:
        import pyarrow as pa  # noqa: PLC0415 - optional dependency

        items = [pa.Table.from_pylist(rows)]
    result = _write(trial, stage, items)
    if _once(trial):
        _write(trial, stage, items)
    written = _written(trial, stage)
    assert len(written) + len(result.dead_letters) == len(rows), f"it holds {written}"
    for row in rows:
        _check_values(row, written, result)


def _check_values(row: Row, written: Sequence[Any], result: Result) -> None:
    found = [one for one in written if int(one["id"]) == row["id"]]
    reasons = [d.reason for d in result.dead_letters if json.loads(d.payload)["id"] == row["id"]]
    assert bool(found) != bool(reasons), f"{row} must be either written or a dead letter"
    for reason in reasons:
        assert any(name in reason for name in row.keys() - {"id"}), f"no column is named: {reason}"
    for one in found:
        for name, value in row.items():
            assert _is_same(value, one.get(name)), f"{name}: {value!r} became {one.get(name)!r}"


def _is_same(value: Any, stored: Any) -> bool:
    """Compare values, allowing for a destination that stores them as text."""
    if stored is None or value is None or isinstance(value, str):
        return bool(value == stored)
    if isinstance(value, datetime):
        time = stored if isinstance(stored, datetime) else datetime.fromisoformat(stored)
        return time.replace(tzinfo=time.tzinfo or UTC) == value
    if isinstance(value, bytes):
        return stored in (value, base64.b64encode(value).decode(), value.hex())
    return bool(Decimal(stored) == value)


@SCENARIOS.add(slow=True)
def acknowledged_rows_survive_a_kill(trial: Trial) -> None:
    """The worker is killed right after a response, and its successor during a call."""
    rows, stage = trial.rows(40), trial.start(process=True)
    _write_good(trial, stage, rows[:10])
    stage.kill()
    stage = trial.start(process=True)
    _write_good(trial, stage, rows[10:20], 10)

    def write() -> None:
        with suppress(AssertionError, Waiting):
            for first in range(20, len(rows)):
                stage.write(records_of([rows[first]]), first=first)

    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        with suppress(TimeoutError):
            writing.result(0.02)
        stage.kill()
    successor = trial.start()
    _write_good(trial, successor, rows[20:], 20)
    compare(_written(trial, successor), rows, once=_once(trial), what="after two kills")
