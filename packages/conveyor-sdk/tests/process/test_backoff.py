"""The delays of exponential backoff."""

from types import SimpleNamespace

import pytest

from conveyor_sdk.process.backoff import Backoff


def test_delays_double_up_to_the_limit_until_they_are_reset() -> None:
    backoff = Backoff(0.25, 1.5)
    assert [backoff.delay() for _ in range(5)] == [0.25, 0.5, 1.0, 1.5, 1.5]
    backoff.reset()
    assert [backoff.delay() for _ in range(2)] == [0.25, 0.5]


def test_the_limit_also_applies_to_the_first_delay() -> None:
    assert Backoff(10, 2).delay() == 2


def test_jitter_is_applied_after_the_limit_and_does_not_accumulate() -> None:
    backoff = Backoff(2.0, 2.0, jitter=0.5)
    delays = [backoff.delay() for _ in range(200)]
    assert 1.0 <= min(delays) < 2.0 < max(delays) <= 3.0


def test_a_stable_period_after_the_delay_resets_it(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SimpleNamespace(monotonic=lambda: now)
    monkeypatch.setattr("conveyor_sdk.process.backoff.time", clock)
    backoff, now = Backoff(0.5, 30, stable_s=60), 1000
    assert [backoff.delay() for _ in range(8)] == [0.5, 1, 2, 4, 8, 16, 30, 30]
    now += 89
    assert backoff.delay() == 30
    now += 90
    assert backoff.delay() == 0.5
