"""Exactly-once pipelines that a release left in mid-flight complete with today's packages.

`harness/recorded/interrupted.py` describes the recording. One cluster run per release serves all
tests: the sources replay the uncommitted records and read the rest, then a dead letter is redriven
and the checkpoints are restored. Expected results are computed here, from the input alone.
"""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import pytest
from harness.recorded.interrupted import (
    CHECKPOINTS,
    COMMITTED,
    PIPELINES,
    REJECTED,
    SALES,
    SINKS,
    STATEFUL,
    TIMEOUT_S,
    Sales,
    item_ids,
    resumed,
)
from harness.recorded.selection import directories

from conveyor_cli.processes import ProcessFailedError

pytestmark = [pytest.mark.timeout(600), pytest.mark.servers]
PRODUCTS = ("tea", "Käse")
BASE64 = ("dGVh", "S8Okc2U=")
"""A record key is bytes, which untyped state returns as Base64 when they are in a value."""


@dataclass
class Outcome:
    """What the destinations held after each step. A step that failed has an entry in `errors`."""

    offsets_at_start: dict = field(default_factory=dict)
    items: dict = field(default_factory=dict)
    rows: dict = field(default_factory=dict)
    items_after_redrive: list = field(default_factory=list)
    rows_after_restore: dict = field(default_factory=dict)
    errors: dict = field(default_factory=dict)

    def require(self, step):
        if step in self.errors:
            pytest.fail(f"{step}: {self.errors[step]}", pytrace=False)


async def attempt(outcome: Outcome, step: str, work) -> None:
    """Keep a step's failure for the tests that depend on it, so that the others still report."""
    try:
        await work
    except (AssertionError, ProcessFailedError) as error:
        outcome.errors[step] = error


async def complete(sales: Sales, pipeline: str) -> None:
    await sales.running.wait_for_phase(pipeline, "Completed", TIMEOUT_S)


async def redrive(sales: Sales, outcome: Outcome) -> None:
    (sales.directory / "fixed").touch()
    await sales.conveyor("dlq", "redrive", "sinks")
    outcome.items_after_redrive = sales.items("sqlite")


async def restore(sales: Sales, outcome: Outcome, pipeline: str, form: str) -> None:
    if form == "file":
        name = str(sales.directory / f"{pipeline}.checkpoint")
    else:
        listed = await sales.conveyor(
            "checkpoint", "ls", f"{sales.directory}/checkpoints", "-ojson"
        )
        name = max(one["name"] for one in json.loads(listed)["items"] if pipeline in one["name"])
    stage = f"{pipeline}/written"
    before = len(sales.results(stage))
    await sales.conveyor("checkpoint", "restore", name, "--yes")
    await sales.until(lambda: len(sales.results(stage)) > before, "records after the checkpoint")
    await complete(sales, pipeline)
    outcome.rows_after_restore[pipeline, form] = sales.results(stage)[before:]


async def upgrade(recording: Path, directory: Path, server) -> Outcome:
    outcome = Outcome()
    step = partial(attempt, outcome)
    async with resumed(recording, directory, server) as sales:
        outcome.offsets_at_start = {name: await sales.offsets(name) for name in PIPELINES}
        sales.allow(SALES)
        sales.running.cluster.start()
        await asyncio.gather(*(step(name, complete(sales, name)) for name in PIPELINES))
        outcome.items = {sink: sales.items(sink) for sink in SINKS}
        stages = [f"{name}/{sink}" for name in PIPELINES for sink in ("written", "held")]
        outcome.rows = {stage: sales.results(stage) for stage in stages}
        await step("redrive", redrive(sales, outcome))
        for pipeline in STATEFUL:
            for form in ("file", "directory"):
                await step(f"restore {pipeline} {form}", restore(sales, outcome, pipeline, form))
    return outcome


@pytest.fixture(scope="module", params=directories("stored/interrupted", starts_cluster=True))
def outcome(request, tmp_path_factory, postgresql, kafka):
    servers = {"postgresql": postgresql, "kafka": kafka}
    return asyncio.run(upgrade(request.param, tmp_path_factory.mktemp("upgrade"), servers.get))


def sale_rows(first=0):
    """Return the output of the values, lists and maps for each sale from an offset on."""
    for n in range(first, SALES):
        history = list(range(n % 2, n + 1, 2))
        yield {
            "sale": n,
            "total": sum(history),
            "previous": {"price": f"{n - 2}.50", "half": (n - 2) / 2} if n >= 2 else None,
            "history": history,
            "digits": dict(Counter(str(number % 10) for number in history)),
        }


def window_rows(name, size, starts):
    for start in starts:
        for parity, product in enumerate(PRODUCTS):
            numbers = [n for n in range(parity, SALES, 2) if start <= n < start + size]
            yield {name: start, "of": product, "total": sum(numbers)}


EXPECTED = {
    "sale": list(sale_rows()),
    "timer": [{"timer": n, "of": BASE64[n % 2]} for n in range(SALES)],
    "tumbling": list(window_rows("tumbling", 10, range(0, SALES, 10))),
    "sliding": list(window_rows("sliding", 20, range(-10, SALES, 10))),
    "session": [
        {"session": parity, "of": product, "total": sum(range(parity, SALES, 2))}
        for parity, product in enumerate(PRODUCTS)
    ],
    "order": [
        {"order": n, "payment": n + 5 if n + 5 < SALES else None} for n in range(0, SALES, 2)
    ],
}
"""The outputs of the stateful transforms, by the key that identifies each kind."""


def of_kind(rows, kind):
    return sorted(json.dumps(row, sort_keys=True) for row in rows if kind in row)


def test_the_sources_resume_at_their_committed_offsets(outcome):
    expected = {name: [COMMITTED] * (2 if name == "sinks" else 1) for name in PIPELINES}
    assert outcome.offsets_at_start == expected


@pytest.mark.parametrize("sink", SINKS)
def test_a_sink_has_each_record_once(outcome, sink):
    outcome.require("sinks")
    expected = [one for one in item_ids(SALES) if (sink, one) != ("sqlite", REJECTED)]
    assert outcome.items[sink] == expected


@pytest.mark.parametrize("kind", EXPECTED)
@pytest.mark.parametrize("pipeline", STATEFUL)
def test_state_continues_and_counts_each_record_once(outcome, pipeline, kind):
    outcome.require(pipeline)
    assert of_kind(outcome.rows[f"{pipeline}/written"], kind) == of_kind(EXPECTED[kind], kind)


@pytest.mark.parametrize("pipeline", STATEFUL)
def test_stored_transform_outputs_reach_the_sink_that_had_not_written_them(outcome, pipeline):
    outcome.require(pipeline)
    for kind, expected in EXPECTED.items():
        assert of_kind(outcome.rows[f"{pipeline}/held"], kind) == of_kind(expected, kind)


def test_changes_that_were_only_in_the_state_log_are_kept(outcome):
    outcome.require("logged-state")
    numbers = list(range(SALES))
    summary = {"sum": sum(numbers), "numbers": numbers, "squares": {str(n): n * n for n in numbers}}
    assert [row for row in outcome.rows["logged-state/written"] if "sum" in row] == [summary]


def test_a_dead_letter_is_written_once_by_a_redrive(outcome):
    outcome.require("redrive")
    assert outcome.items_after_redrive == item_ids(SALES)


@pytest.mark.parametrize("form", ["file", "directory"])
@pytest.mark.parametrize("pipeline", STATEFUL)
def test_a_checkpoint_restores_state_and_positions(outcome, pipeline, form):
    """No window, timer or unmatched order was due at the checkpoint, so all are emitted again."""
    outcome.require(f"restore {pipeline} {form}")
    offset = CHECKPOINTS[-1]
    expected = {
        **EXPECTED,
        "sale": list(sale_rows(offset)),
        "order": [row for row in EXPECTED["order"] if row["order"] + 5 >= offset],
    }
    for kind, rows in expected.items():
        assert of_kind(outcome.rows_after_restore[pipeline, form], kind) == of_kind(rows, kind)
