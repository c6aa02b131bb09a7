"""A service that stays busy for all records for a long time is reported."""

from __future__ import annotations

import pytest

from conveyor_sidecar.core.events import (
    CallFailed,
    CallFailureKind,
    CallFinished,
    Failure,
    FailureKind,
)
from conveyor_sidecar.routing.services.busy_periods import LONG_S, BusyPeriods

BUSY = CallFailed(1, CallFailureKind.BUSY, "quota")
EACH = CallFinished(1, None, (Failure(0, FailureKind.BUSY, "quota"),))
DONE = CallFinished(1)


@pytest.mark.parametrize("refusal", [BUSY, EACH])
def test_a_long_spell_is_told_and_logged_once_a_minute(refusal, caplog) -> None:
    now = [0.0]
    spells = BusyPeriods(lambda: now[0])
    said = []
    for _ in range(13):
        said.append(spells.note("p", "shop", refusal))
        now[0] += LONG_S / 6
    assert said[:6] == [""] * 6
    assert said[6] == "it has been busy for 60 s and has accepted no records: "
    assert len(caplog.messages) == 2
    assert "stage shop of p" in caplog.messages[0]


@pytest.mark.parametrize("other", [DONE, CallFailed(1, CallFailureKind.ERROR, "a bug")])
def test_any_other_answer_ends_it(other) -> None:
    now = [0.0]
    spells = BusyPeriods(lambda: now[0])
    assert not spells.note("p", "shop", BUSY)
    now[0] = LONG_S
    assert not spells.note("p", "shop", other)
    assert not spells.note("p", "shop", BUSY)
