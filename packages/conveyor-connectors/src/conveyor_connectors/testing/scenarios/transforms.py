"""The scenarios for transforms, whose outputs must not change when a record is redelivered."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from conveyor_connectors.testing.results import Result
from conveyor_connectors.testing.running_stage import RunningStage
from conveyor_connectors.testing.scenarios.flows import CalledFlow, records_of
from conveyor_connectors.testing.scenarios.selection import Scenarios
from conveyor_connectors.testing.scenarios.sinks import NOT_JSON
from conveyor_connectors.testing.scenarios.trial import Trial

SCENARIOS = Scenarios()


def _outputs(trial: Trial, stage: RunningStage, items: Sequence[Any], size: int) -> Result:
    whole = Result()
    for first in range(0, len(items), size):
        part = trial.patiently(stage.delivery(items[first : first + size], first=first).run)
        whole.dead_letters += part.dead_letters
        for record in part.records:
            whole.add(record)
    return whole


def _check_repeated(trial: Trial, *, process: bool) -> None:
    rows = trial.rows(8)
    rows += rows[:4]  # Equal rows with other record IDs.
    stage = trial.start(process=process)
    first = _outputs(trial, stage, records_of(rows), 5)
    assert not first.dead_letters, f"a good row is a dead letter: {first.dead_letters[0]}"
    if process:
        stage.kill()
    else:
        stage.stop()
    stage = trial.start()
    for size in (len(rows), 1):
        again = _outputs(trial, stage, records_of(rows), size)
        assert again.records == first.records, f"first {first.records}, then {again.records}"
    emitted, expected = first.rows + trial.patiently(stage.end).rows, trial.case.expected(rows)
    assert emitted == list(expected), f"emitted {emitted}, not {expected}"


@SCENARIOS.add()
def repeats_its_outputs_byte_for_byte(trial: Trial) -> None:
    """The records are redelivered in other batches after a restart."""
    _check_repeated(trial, process=False)


@SCENARIOS.add(slow=True)
def repeats_its_outputs_after_a_kill(trial: Trial) -> None:
    """The outputs of the killed worker were lost, so its successor must emit them again."""
    _check_repeated(trial, process=True)


@SCENARIOS.add()
def one_bad_record_is_the_only_dead_letter(trial: Trial) -> None:
    """It is not JSON. A transform that takes any bytes may pass it on."""
    rows, stage = trial.rows(1000), trial.start()
    records: list[Any] = records_of(rows)
    result = _outputs(trial, stage, [*records[:700], NOT_JSON, *records[700:]], 500)
    letters = result.dead_letters
    assert [one.payload for one in letters] in ([], [NOT_JSON]), f"dead letters: {letters[:3]}"
    emitted = result.rows + trial.patiently(stage.end).rows
    good = [row for row in emitted if not isinstance(row, bytes)]
    assert letters or len(good) < len(emitted), "the bad record disappeared"
    assert good == list(trial.case.expected(rows)), "the rows around a bad record differ"


@SCENARIOS.add()
def keeps_awkward_strings(trial: Trial) -> None:
    """The outputs are the expected ones."""
    flow = CalledFlow(trial, trial.place)
    flow.expected += trial.awkward_rows()
    flow.verify(trial.start(), "strings")
