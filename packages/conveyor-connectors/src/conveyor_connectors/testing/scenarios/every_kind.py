"""The scenarios for all connectors: the model, outages, secrets, the policy and shutdown."""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from io import StringIO
from pathlib import Path

import yaml

from conveyor_connectors.config_schema import config_schema
from conveyor_connectors.policy import Policy
from conveyor_connectors.testing.background import wait_until
from conveyor_connectors.testing.cases import SinkCase, TransformCase
from conveyor_connectors.testing.configs import Config
from conveyor_connectors.testing.results import Stopped, Waiting
from conveyor_connectors.testing.running_stage import RunningStage
from conveyor_connectors.testing.scenarios.flows import Flow, SourceFlow, flow_of, records_of
from conveyor_connectors.testing.scenarios.selection import Scenarios, promises_of
from conveyor_connectors.testing.scenarios.trial import Trial
from conveyor_connectors.testing.worker_process import modules_imported_by_validation
from conveyor_connectors.validation import check_written
from conveyor_registry.model.nested_config import flatten

SCENARIOS = Scenarios()
WRONG_SECRET = "incorrect-4f9c2e71"  # noqa: S105 - it opens nothing
SIGTERM_S = 25.0
ROUNDS = 30


@SCENARIOS.add()
def promises_are_the_declared_ones(trial: Trial) -> None:
    """The test class cannot leave out a scenario by leaving out a promise."""
    flow_of(trial).offer(1)
    config = Config(trial.case.connector, trial.place.config)
    real = promises_of(trial.start().description, config)
    assert real == set(trial.case.promises), f"the stage has promises = {tuple(sorted(real))}"


@SCENARIOS.add()
def model_is_documented(trial: Trial) -> None:
    """The example is valid, every field has a description, and a mistake is located."""
    model = trial.case.connector
    assert model.__doc__, "the connector needs a docstring"
    assert model.example or not model.model_fields, "the connector needs an example"
    example = flatten(yaml.load(model.example, yaml.BaseLoader) or {})  # noqa: S506 - only strings
    problems = check_written(model, example)
    assert not problems, f"the example is not valid: {problems}"
    fields = config_schema(model).get("properties", {})
    bare = [name for name, field in fields.items() if not field.get("description")]
    assert not bare, f"these fields need a docstring: {bare}"
    paths = [problem.path for problem in check_written(model, example | {"noSuchKey": "1"})]
    assert paths == [("noSuchKey",)], f"an unknown key is reported at {paths}"


@SCENARIOS.add(slow=True)
def validation_imports_no_driver(trial: Trial) -> None:
    """The command line can load the model and its schema without the drivers."""
    model = trial.case.connector
    imported = modules_imported_by_validation(model, trial.case.timeout)
    drivers = imported & {*model.connector_type.requires, "pyarrow"}
    assert not drivers, f"import {sorted(drivers)} in build and check, not with the model"


@SCENARIOS.add()
def check_changes_nothing(trial: Trial) -> None:
    """`check` finds no error in a working config, and neither writes nor consumes."""
    flow = flow_of(trial)
    flow.offer(3)
    before = _files(trial.place.directory), _files(trial.sidecar.state)
    findings = trial.sidecar.check(trial.case.connector, trial.place.config)
    errors = [one for one in findings if one.status == "error"]
    assert not errors, f"check rejects a working config: {errors}"
    after = _files(trial.place.directory), _files(trial.sidecar.state)
    assert after == before, f"check changed files from {before} to {after}"
    assert not flow.arrived(), "check wrote rows"
    flow.verify(trial.start(), "after check")


@SCENARIOS.add("server")
def waits_for_a_server_that_is_down_at_the_start(trial: Trial) -> None:
    """The stage gives a reason, and recovers without dead letters."""
    _start_in_outage(trial, silently=False)


@SCENARIOS.add("server", slow=True)
def waits_for_a_server_that_is_silent(trial: Trial) -> None:
    """A server that never responds is reported, too."""
    _start_in_outage(trial, silently=True)


def _start_in_outage(trial: Trial, *, silently: bool) -> None:
    flow = flow_of(trial)
    flow.offer(3)
    with trial.case.interrupt(trial.place, **({"silently": True} if silently else {})):
        stage = trial.start()
        assert _reason_for_waiting(flow, stage, "the server is unavailable")
    flow.verify(stage, "after an outage")


@SCENARIOS.add("server")
def survives_a_restart_of_the_server(trial: Trial) -> None:
    """Connections break while the stage is in use, or while a source has no credit."""
    flow = flow_of(trial)
    flow.offer(6)
    stage = trial.start()
    if isinstance(flow, SourceFlow):
        trial.patiently(lambda: flow.reader(stage).read(1))
    else:
        flow.move(stage)
        flow.offer(3)
    with trial.case.interrupt(trial.place), suppress(Waiting):
        flow.attempt(stage)
    if not trial.promises("bounded"):
        flow.offer(3)
    flow.verify(stage, "after the server restarted")


@SCENARIOS.add("secrets")
def wrong_secret_appears_nowhere_and_loses_nothing(trial: Trial) -> None:
    """Records wait, and flow once the secret is replaced. A transform just uses the other one."""
    model, flow = trial.case.connector, flow_of(trial)
    flow.offer(3)
    wrong = Config(model, trial.place.config).with_secrets(WRONG_SECRET)
    with _captured_log() as log:
        stage = trial.start(config=wrong)
        if isinstance(trial.case, TransformCase):
            stage.write(records_of(trial.rows(3)), first=len(flow.expected))
        else:
            _reason_for_waiting(flow, stage, "the secret is wrong; the server must check it")
        findings = trial.sidecar.check(model, wrong)
        stage.stop()
        flow.verify(trial.start(), "after the secret was replaced")
    for text in (*trial.sidecar.reasons, str(findings), *log.getvalue().splitlines()):
        assert WRONG_SECRET not in text, f"a message reveals the secret: {text}"


@SCENARIOS.add("system")
def obeys_a_policy_that_allows_nothing(trial: Trial) -> None:
    """The stage touches no path and no address."""
    flow = flow_of(trial)
    flow.offer(3)
    policy = Policy(connectors=("*",))
    before = _files(trial.place.directory), [relay.accepted for relay in trial.place.relays]
    findings = trial.sidecar.check(trial.case.connector, trial.place.config, policy=policy)
    assert not findings or any(one.status == "error" for one in findings), (
        f"check ignores the policy: {findings}"
    )
    try:
        reason = _reason_for_waiting(flow, trial.start(policy=policy), "the policy allows nothing")
    except Stopped as stopped:
        reason = str(stopped)
    assert "policy" in reason, f"the reason does not mention the policy: {reason}"
    after = _files(trial.place.directory), [relay.accepted for relay in trial.place.relays]
    assert after == before, f"files or connections changed from {before} to {after}"


@SCENARIOS.add("paths")
def does_not_follow_a_link_out_of_the_policy(trial: Trial) -> None:
    """The directory becomes a symbolic link after the stage has been built."""
    flow = flow_of(trial)
    flow.offer(3)
    stage = trial.start()
    assert stage.description.uses_local_paths
    stage.wait_for_database()
    outside = trial.place.directory.rename(trial.directory / "outside")
    trial.place.directory.symlink_to(outside)
    before = _files(outside)
    reason = _reason_for_waiting(flow, stage, "its path leads out of the policy")
    assert "policy" in reason, f"the reason does not mention the policy: {reason}"
    assert _files(outside) == before, "the stage wrote through the link"


@SCENARIOS.add("system")
def two_stages_share_nothing(trial: Trial) -> None:
    """Stages in one process see only their own rows, even with equal record IDs."""
    flows = [flow_of(trial), flow_of(trial, trial.new_place())]
    for flow in flows:
        flow.offer(3)
    stages = [trial.start(flow.place) for flow in flows]
    for flow, stage in zip(flows, stages, strict=True):
        flow.move(stage)
    for flow, stage in zip(flows, stages, strict=True):
        flow.verify(stage, "next to another stage")


@SCENARIOS.add("server")
def closes_its_connections(trial: Trial) -> None:
    """A stage that is removed from a worker leaves no connection behind."""
    flow = flow_of(trial)
    flow.offer(3)
    stage = trial.start()
    flow.verify(stage, "before it stopped")
    stage.stop()
    wait_until(
        lambda: not any(relay.connections for relay in trial.place.relays),
        "the stage to close its connections; register them with stage.resources",
        trial.case.timeout,
    )


@SCENARIOS.add("system", slow=True)
def leaks_no_descriptors_or_threads(trial: Trial) -> None:
    """A source is opened many times, and any other stage gets many batches."""
    flow = flow_of(trial)
    flow.offer(3)
    stage, counts = trial.start(), []
    for _ in range(ROUNDS):
        if isinstance(flow, SourceFlow):
            reader = trial.patiently(stage.open)
            trial.patiently(partial(reader.read, 1))
            reader.close()
        else:
            flow.offer(1)
            flow.move(stage)
        counts.append(len(list(Path("/dev/fd").iterdir())) + threading.active_count())
    # Pools may fill at first, and a connection may take a moment to close.
    growth = min(counts[-5:]) - max(counts[5:10])
    assert growth < ROUNDS // 3, f"the number of descriptors and threads grows: {counts}"
    flow.verify(stage, "after a long run")


@SCENARIOS.add(slow=True)
def stops_on_sigterm(trial: Trial) -> None:
    """The worker exits cleanly within the drain time, and its successor resumes."""
    flow = flow_of(trial)
    flow.offer(6)
    stage = trial.start(process=True)
    flow.move(stage)
    status = stage.terminate(SIGTERM_S)
    assert status == 0, f"the worker exited with status {status}"
    if isinstance(trial.case, SinkCase) or trial.promises("push"):
        flow.offer(3)
    flow.verify(trial.start(), "after SIGTERM")


def _reason_for_waiting(flow: Flow, stage: RunningStage, although: str) -> str:
    try:
        flow.attempt(stage)
    except Waiting as waiting:
        return str(waiting)
    assert not flow.dead_letters, f"records must wait while {although}: {flow.dead_letters[0]}"
    raise AssertionError(f"the stage did not wait, although {although}")


def _files(directory: Path) -> dict[str, int]:
    """Return the size of each file, except those that SQLite creates even for reading."""
    paths = [path for path in directory.rglob("*") if not path.name.endswith(("-shm", "-wal"))]
    return {str(path.relative_to(directory)): path.lstat().st_size for path in paths}


@contextmanager
def _captured_log() -> Iterator[StringIO]:
    log = StringIO()
    handler = logging.StreamHandler(log)
    logging.getLogger().addHandler(handler)
    try:
        yield log
    finally:
        logging.getLogger().removeHandler(handler)
