"""The scenarios for sources: positions, acknowledgements and replays."""

from __future__ import annotations

import shutil
from collections import defaultdict
from collections.abc import Collection
from contextlib import suppress
from typing import Any

from conveyor_connectors.testing.background import wait_until
from conveyor_connectors.testing.reader import Reader
from conveyor_connectors.testing.results import Result, Stopped, Waiting
from conveyor_connectors.testing.scenarios.flows import SourceFlow, compare, identity
from conveyor_connectors.testing.scenarios.selection import Scenarios, defines
from conveyor_connectors.testing.scenarios.trial import Trial
from conveyor_sdk.positions.position import OpaquePositions

SCENARIOS = Scenarios()


def _offered(trial: Trial) -> SourceFlow:
    """Offer rows in two parts, such as two files or two transactions."""
    flow = SourceFlow(trial, trial.place)
    flow.offer(5)
    flow.offer(3)
    return flow


def _read(flow: SourceFlow, reader: Reader, rows: Collection[Any]) -> Result:
    result = flow.trial.patiently(lambda: flow.read(reader, rows))
    assert not result.dead_letters, f"a good row is a dead letter: {result.dead_letters[0]}"
    return result


def _complete(flow: SourceFlow, reader: Reader, before: list[Any], what: str) -> None:
    """Read the rest, and fail unless it completes the rows before the reader's start."""
    seen = set(map(identity, before))
    result = _read(flow, reader, [row for row in flow.expected if identity(row) not in seen])
    if flow.is_seeded and flow.trial.promises("bounded"):
        flow.trial.patiently(reader.read)
    once = flow.trial.promises("stable_offsets")
    compare(flow.known([*before, *result.rows]), flow.expected, once=once, what=what)


@SCENARIOS.add()
def resumes_from_every_position(trial: Trial) -> None:
    """Nothing is missed, even inside a file, page or transaction. Stable offsets repeat nothing."""
    flow, stage = _offered(trial), trial.start()
    first = stage.open(flow.start)
    _complete(flow, first, [], "in the first reading")
    first.close()
    stage.stop()
    stage, rows, has_progressed = trial.start(), first.result.rows, False
    for step in first.steps:
        if step.rows <= len(flow.expected):
            reader = stage.open(step.positions, committed=flow.start)
            _complete(flow, reader, rows[: step.rows], f"after {step.rows} rows")
            reader.close()
            has_progressed |= bool(reader.result.rows) and rows[0] not in reader.result.rows
    is_queue = stage.description.hears_early  # It redelivers all that is unacknowledged.
    assert has_progressed or is_queue, "the source starts from the beginning at every position"


@SCENARIOS.add("system", "unbounded")
def reads_rows_that_arrive_later(trial: Trial) -> None:
    """Rows are added while the source is running, and while it is not."""
    flow, stage = _offered(trial), trial.start()
    flow.move(stage)
    flow.offer(2)
    flow.verify(stage, "with rows added while running")
    stage.stop()
    flow.offer(2)
    flow.verify(trial.start(), "with rows added while stopped")


@SCENARIOS.add("system")
def acknowledges_only_committed_rows(trial: Trial) -> None:
    """After a broken stream, `resume` is ahead of the commit. A crash then goes back behind it."""
    flow, stage = _offered(trial), trial.start()
    first = stage.open()
    trial.patiently(lambda: first.read(3))
    first.close()
    second = stage.open(first.result.positions, committed={})
    _complete(flow, second, first.result.rows, "after a broken stream")
    second.close()
    stage.stop()
    has_count = defines(type(trial.case), "acknowledged")
    count = trial.case.acknowledged(trial.place) if has_count else 0
    assert not count, f"the source acknowledged {count} rows before any commit"
    third = trial.start().open()
    _complete(flow, third, [], "uncommitted rows must be read again")
    third.commit()
    if has_count:
        _wait_for_acknowledgement(flow, "the source to acknowledge the committed rows")


def _wait_for_acknowledgement(flow: SourceFlow, what: str) -> None:
    case = flow.trial.case
    wait_until(lambda: case.acknowledged(flow.place) == len(flow.expected), what, case.timeout)


@SCENARIOS.add("system")
def tolerates_repeated_late_and_lost_commit_notices(trial: Trial) -> None:
    """`Ended` arrives twice, out of order, or only as `committed` when a partition is opened."""
    flow, stage = _offered(trial), trial.start()
    first = stage.open()
    rows = _read(flow, first, flow.expected).rows
    early, late, lost = (next(one for one in first.steps if one.rows >= n) for n in (2, 4, 6))
    for step in (early, early, late, early):
        first.commit(step.positions)
    first.close()
    stage.stop()
    stage = trial.start()
    second = stage.open(lost.positions)
    _complete(flow, second, rows[: lost.rows], "after repeated, late and lost notices")
    second.close()
    if defines(type(trial.case), "acknowledged"):
        stage.open(second.result.positions)
        _wait_for_acknowledgement(flow, "the source to acknowledge up to `committed`")


@SCENARIOS.add("system")
def ignores_a_frozen_owner_that_wakes_up(trial: Trial) -> None:
    """The partitions move to a new worker, and the old one then continues to read and commit."""
    flow = _offered(trial)
    old = trial.start().open()
    trial.patiently(lambda: old.read(2))
    step = old.steps[0]
    stage = trial.start()
    new = stage.open(step.positions)
    if not stage.description.hears_early:  # A queue may have sent everything to the old owner.
        trial.patiently(lambda: new.read(1))
    with suppress(Waiting, Stopped):  # The source may fence the old owner.
        flow.read(old, flow.expected)
    old.commit(step.positions)
    old.close()
    _complete(flow, new, old.result.rows[: step.rows], "after the partitions moved")


@SCENARIOS.add("stable_offsets")
def replays_identically(trial: Trial) -> None:
    """An offset has the same record after a restart, with new input and other batch sizes."""
    flow, stage = _offered(trial), trial.start()
    first, rows = stage.open(flow.start), list(flow.expected)
    for count in range(1, len(rows) + 1):
        trial.patiently(lambda: first.read(count))  # noqa: B023 - called at once
    stage.stop()
    flow.offer(3)
    stage = trial.start()
    second = stage.open(flow.start)
    _read(flow, second, rows)
    second.close()
    replayed = _by_offset(second)
    for offset, record in _by_offset(first).items():
        if record != replayed.get(offset) and flow.known([record[0]]):
            raise AssertionError(f"{offset} was {record}, and then {replayed.get(offset)}")
    tables = stage.open(flow.start, tables=True)
    _read(flow, tables, rows)
    as_tables = _by_partition(tables)
    for name, order in _by_partition(first).items():
        shorter = min(len(order), len(as_tables[name]))
        assert order[:shorter] == as_tables[name][:shorter], f"tables differ from records: {name}"


def _by_offset(reader: Reader) -> dict[tuple[str, int], tuple[Any, Any]]:
    found, count = {}, 0
    for step in reader.steps:
        if step.rows > count:
            offset = int.from_bytes(step.positions[step.partition][:8], "big") - 1
            found[step.partition, offset] = reader.result.rows[count], reader.result.records[count]
        count = step.rows
    return found


def _by_partition(reader: Reader) -> dict[str, list[Any]]:
    found: dict[str, list[Any]] = defaultdict(list)
    count = 0
    for step in reader.steps:
        found[step.partition] += map(identity, reader.result.rows[count : step.rows])
        count = step.rows
    return found


@SCENARIOS.add("system")
def names_its_input(trial: Trial) -> None:
    """The origin survives a restart and differs for another input, so positions are not reused."""
    other, origins = trial.new_place(), []
    for place in (trial.place, other):
        SourceFlow(trial, place).offer(1)
    for config in (trial.place.config, trial.place.config, other.config):
        stage = trial.start(config=config)
        origins.append(stage.description.origin)
        stage.stop()
    assert origins[0] == origins[1], f"the origin changes at a restart: {origins[:2]}"
    if stage.description.hears_early:  # A queue does not resume from a position.
        return
    assert origins[0] != origins[2], "mark the fields that identify the input with Mark.ORIGIN"


@SCENARIOS.add("system", "opaque_positions")
def stops_at_a_position_of_an_unknown_format(trial: Trial) -> None:
    """It does not guess where to resume."""
    _offered(trial)
    stage = trial.start()
    position = OpaquePositions().encode({"format": 999_999})
    reader = stage.open(dict.fromkeys(stage.description.partitions or ["0"], position))
    with suppress(Waiting, Stopped):
        reader.read(1)
        raise AssertionError("the source accepted a position that it has not written")


@SCENARIOS.add("expire")
def stops_at_an_expired_position(trial: Trial) -> None:
    """Unread rows are gone, so continuing with newer ones would hide a loss."""
    flow, stage = _offered(trial), trial.start()
    first = stage.open()
    rows = len(_read(flow, first, flow.expected).rows)
    stage.stop()
    flow.offer(rows)
    trial.case.expire(trial.place)
    flow.offer(rows)
    with suppress(Stopped):
        reader = trial.start().open(first.result.positions)
        trial.patiently(lambda: reader.read(rows))
        raise AssertionError("the source skipped the expired rows; raise Reject instead")


@SCENARIOS.add("add_partition")
def reads_a_partition_that_is_added(trial: Trial) -> None:
    """The new partition is read from its start, and the others resume."""
    flow, stage = _offered(trial), trial.start()
    flow.move(stage)
    before = set(stage.description.partitions)
    stage.stop()
    trial.case.add_partition(trial.place)
    flow.offer(20)
    stage = trial.start()
    assert set(stage.description.partitions) > before, "the new partition is not listed"
    flow.verify(stage, "with a new partition")


@SCENARIOS.add("paths")
def notices_that_its_state_is_lost(trial: Trial) -> None:
    """It stops or gets a new origin, unless its positions do not depend on the state."""
    flow, stage = _offered(trial), trial.start()
    first = stage.open()
    trial.patiently(lambda: first.read(3))
    origin = stage.description.origin
    stage.stop()
    shutil.rmtree(trial.sidecar.state)
    trial.sidecar.state.mkdir()
    stage = trial.start()
    if stage.description.origin == origin:
        with suppress(Stopped):
            reader = stage.open(first.result.positions)
            _complete(flow, reader, first.result.rows, "after its state was deleted")


@SCENARIOS.add("system")
def seeks_to_the_start_or_says_why_not(trial: Trial) -> None:
    """Committed rows are read again, or the partition stops with a reason. A queue continues."""
    flow, stage = _offered(trial), trial.start()
    flow.move(stage)
    flow.reader(stage).close()
    deleted = []
    if stage.description.hears_early:
        deleted = list(flow.expected)
        flow.offer(2)
    try:
        _complete(flow, stage.open(seek=True), deleted, "after a seek to the start")
    except Stopped as stopped:
        assert str(stopped), "the source must say why it cannot seek"


@SCENARIOS.add("system", "bounded")
def finishes_an_empty_input(trial: Trial) -> None:
    """The pipeline completes."""
    trial.case.seed(trial.place, [])
    result = trial.patiently(trial.start().open().read)
    assert not (result.rows or result.dead_letters), f"an empty input gave {result}"


@SCENARIOS.add("system")
def keeps_awkward_strings(trial: Trial) -> None:
    """Each arrives unchanged, or is a dead letter that names its column."""
    rows = trial.awkward_rows()
    trial.case.seed(trial.place, rows)
    reader = trial.start().open()
    result = trial.patiently(lambda: reader.read(len(rows)))
    for letter in result.dead_letters:
        assert "name" in letter.reason, f"the reason does not name the column: {letter}"
    ids = {int(row["id"]) for row in result.rows}
    assert len(ids) + len(result.dead_letters) == len(rows), f"rows are missing: {result.rows}"
    compare(result.rows, [row for row in rows if row["id"] in ids], once=False, what="strings")


@SCENARIOS.add("seed_unreadable")
def one_bad_row_is_the_only_dead_letter(trial: Trial) -> None:
    """The thousand rows around it arrive."""
    flow = SourceFlow(trial, trial.place)
    flow.offer(500)
    trial.case.seed_unreadable(trial.place)
    flow.offer(500)
    reader = trial.start().open()
    result = trial.patiently(lambda: reader.read(len(flow.expected) + 1))
    assert len(result.dead_letters) == 1, f"expected one dead letter: {result.dead_letters[:3]}"
    compare(result.rows, flow.expected, once=False, what="around a bad row")


@SCENARIOS.add(slow=True)
def survives_kills_before_and_after_a_commit(trial: Trial) -> None:
    """Each new worker resumes at the committed position."""
    flow = _offered(trial)
    committed = flow.start
    rows: list[Any] = []
    for notifies in (False, True):
        stage = trial.start(process=True)
        reader = stage.open(committed)
        trial.patiently(lambda: reader.read(3))  # noqa: B023 - called at once
        step = next(one for one in reader.steps if one.rows >= 1)
        committed, rows = step.positions, rows + reader.result.rows[: step.rows]
        if notifies:
            reader.commit(committed)
            reader.close()
        stage.kill()
    _complete(flow, trial.start().open(committed), rows, "after two kills")
