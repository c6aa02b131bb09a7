"""The Nexmark example queries match a plain Python computation over all events."""

from __future__ import annotations

import importlib
import sys
from itertools import pairwise
from pathlib import Path

import pytest

from conveyor_sdk.testing import run_pipeline

EXAMPLE = Path(__file__).resolve().parents[3] / "examples" / "nexmark"
MODULES = "events", "queries", "verify"
EVENTS = 800
REMEMBER = (
    *("word_count", "local_items", "average_price"),
    *("hot_items", "highest_bid", "new_sellers"),
)


@pytest.fixture
def nexmark(tmp_path, monkeypatch):
    """Import the example's modules with empty state."""
    if not EXAMPLE.exists():
        pytest.skip(f"the examples are not beside this package: {EXAMPLE}")
    monkeypatch.setenv("NEXMARK_STATE", str(tmp_path / "state.sqlite"))
    monkeypatch.setenv("NEXMARK_EVENTS", str(EVENTS))
    monkeypatch.setenv("NEXMARK_RATE", "0")
    monkeypatch.syspath_prepend(EXAMPLE)
    yield [importlib.import_module(name) for name in MODULES]
    for name in MODULES:
        del sys.modules[name]


@pytest.mark.long
@pytest.mark.parametrize("duplicate", [False, True])
@pytest.mark.parametrize(
    "query",
    ["word_count", "local_items", "average_price", "hot_items", "highest_bid", "new_sellers"],
)
def test_a_state_has_each_event_once(nexmark, query, duplicate):
    """Stateful queries count each event once and close their last windows at the end."""
    events, queries, verify = nexmark
    run = run_pipeline(
        events.nexmark,
        getattr(queries, query),
        batch=100,
        duplicate=duplicate,
        max_out_of_orderness=events.GROUP / events.PER_SECOND,
    )
    assert run.dead_letters == []
    assert verify.compare(query, run.written, events.everything()) == ([], [])


@pytest.mark.parametrize("query", ["pass_through", "currency_conversion", "selection"])
def test_queries_without_a_state(nexmark, query):
    """Stateless queries produce the expected results."""
    events, queries, verify = nexmark
    run = run_pipeline(events.nexmark, getattr(queries, query))
    assert run.written
    assert verify.compare(query, run.written, events.everything()) == ([], [])


def test_an_offset_always_has_the_same_event(nexmark):
    """Events are the same wherever reading starts, and some arrive out of order."""
    events, queries, _ = nexmark
    whole = run_pipeline(events.nexmark, queries.pass_through)
    (partition,) = whole.positions
    rest = run_pipeline(events.nexmark, queries.pass_through, resume={partition: 600})
    assert rest.written == whole.written[600:]
    times = [event["date_time"] for event in whole.written]
    assert 0 < max(before - time for before, time in pairwise(times)) < 5_000
