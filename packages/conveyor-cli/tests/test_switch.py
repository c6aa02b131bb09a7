"""`conveyor switch`: what it rejects, and when a new version counts as running."""

from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result

from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_grpc.wire.sidecar_pb2 import StageCounters
from conveyor_operations.checkpoints.switching import check_databases, is_pushed
from conveyor_operations.checkpoints.trial import Trial
from conveyor_operations.errors import (
    OperationError,
)
from conveyor_registry.model import Pipeline
from conveyor_sdk.wire.info_pb2 import KIND_TRANSFORM, ServiceDescription

WATCH_S = 20


def status_of(
    phase: str = "Running", paused_for: str = "", **sink: int
) -> wire.PipelineStatusResponse:
    """Return the status of a pipeline whose sink has these counters."""
    stage = wire.StageStatus(
        stage="out", kind="Sink", instances=[wire.InstanceStatus()], total=StageCounters(**sink)
    )
    summary = wire.PipelineSummary(phase=phase, paused_for=paused_for)
    return wire.PipelineStatusResponse(pipeline="default/p", summary=summary, stages=[stage])


@pytest.mark.parametrize(
    ("at", "second", "words"),
    [
        (lambda s: status_of(), 20, ""),
        (lambda s: status_of(records_out=s, oldest_open_ms=60_000), 20, ""),
        (lambda s: status_of(oldest_open_ms=100 * (s == 20)), 20, ""),
        (lambda s: status_of(deserted=int(s in {19, 20, 21})), 22, ""),
        (lambda s: status_of("Stopped", "checkpoint") if s < 23 else status_of(), 23, ""),
        (lambda s: status_of("Completed" if s > 2 else "Running"), 3, ""),
        (lambda s: status_of("Pending"), 20, "is pending"),
        (lambda s: status_of(deserted=int(s > 18)), 23, "does not respond"),
        (
            lambda s: status_of(records_out=min(s, 3), oldest_open_ms=s * 1_000),
            20,
            "no records are being acknowledged",
        ),
        (lambda s: status_of("Draining", "checkpoint", oldest_open_ms=s * 1_000), 20, "no record"),
        (lambda s: status_of(dead_lettered=7 + s), 3, "3 records were dead-lettered"),
    ],
)
def test_the_verdict_on_a_new_version(at: Callable[[int], Any], second: int, words: str) -> None:
    """A backlog, an idle source, a short outage or another checkpoint causes no rollback."""
    trial = Trial(status_of("Stopped", dead_lettered=7), WATCH_S, dead_letters_max=2)
    verdicts = [trial.verdict(at(passed_s), passed_s) for passed_s in range(second + 1)]
    assert verdicts[:-1] == [None] * second
    assert words in verdicts[-1] if words else verdicts[-1] == ""


@pytest.mark.long
def test_what_cannot_be_switched_is_left_alone(
    run: Callable[..., Result], flights: Path, tmp_path: Path
) -> None:
    """Nothing is applied, and no savepoint is started."""
    text = flights.read_text().replace("name: flights", "name: switched")
    paused = text.replace("spec:\n", "spec:\n  enabled: false\n")

    def switch(manifest: str, code: int = 1) -> str:
        to = f"{tmp_path}/savepoints"
        return run("switch", "-f", "-", "--to", to, stdin=manifest, code=code).output

    assert "switched" in switch(text, code=3)
    assert "exactly one pipeline document" in switch(f"{text}---\n{flights.read_text()}")
    assert "enabled: false" in switch(paused)
    run("apply", "-f", "-", stdin=paused)
    try:
        assert "is not running" in switch(text)
    finally:
        run("delete", "pipeline", "switched")
    assert not (tmp_path / "savepoints").exists()


@pytest.mark.parametrize(
    ("old", "new", "keys", "words"),
    [
        ("db-a@1", ["db-a@1"], {}, ""),
        ("db-a", [""], {}, ""),
        ("", [], {}, ""),
        ("db-a", ["db-b"], {"abandonDatabase": "db-a"}, ""),
        ("db-a", ["db-a", "db-b"], {}, "would lose its state"),
        ("db-a@1", ["db-a@2"], {}, "would lose its state"),
        ("db-a", ["?"], {}, "it is unknown"),
        ("db-a", [], {}, "it is unknown"),
    ],
)
def test_a_stage_keeps_its_database_with_another_service(
    old: str, new: list[str], keys: dict[str, str], words: str
) -> None:
    """This also holds without exactly-once, where the routers record no database."""
    stages = [{"id": "a", "source": "a"}, {"id": "b", "transform": "new", **keys}]
    edges = [{"from": "a", "to": "b"}, {"from": "b", "to": "c"}]
    spec = {"stages": [*stages, {"id": "c", "sink": "c"}], "edges": edges}
    document = Pipeline.of(
        {"apiVersion": "conveyor/v1", "kind": "Pipeline", "metadata": {"name": "p"}, "spec": spec}
    )
    running = wire.PipelineStatusResponse(
        stages=[wire.StageStatus(stage="b", kind="Transform", service_name="old")]
    )
    services = [
        ServiceDescription(name=name, kind=KIND_TRANSFORM, database=database)
        for name, database in [("old", old), *(("new", one) for one in new)]
    ]
    with pytest.raises(OperationError, match=words) if words else nullcontext():
        check_databases(running, document, services)


def test_a_pushed_source_is_known_though_its_pipeline_rests() -> None:
    """A paused pipeline has no instances that would reveal it."""
    stage = wire.StageStatus(stage="in", kind="Source", service_name="hook")
    status = wire.PipelineStatusResponse(stages=[stage])
    assert is_pushed(status, [ServiceDescription(name="hook", push=True)])
    others = [ServiceDescription(name="hook"), ServiceDescription(name="other", push=True)]
    assert not is_pushed(status, others)
    status.stages[0].instances.add().instance.capabilities.push = True
    assert is_pushed(status)


def test_records_that_a_circuit_breaker_holds_count_as_dead_letters() -> None:
    """A broken version is rolled back without waiting for the end of the watch."""
    status = status_of()
    status.stages[0].policies.add(
        policy="circuitBreaker", state="open", message="it fails", gauges={"held_records": 3}
    )
    assert Trial(status_of(), WATCH_S, 2).verdict(status, 1) == "stage 'out': it fails"
    assert Trial(status_of(), WATCH_S, 3).verdict(status, 1) is None
