"""The files that `conveyor dev` selects, and the manifest that it suggests."""

from pathlib import Path

import pytest

from conveyor_cli.dev.project import find
from conveyor_cli.dev.proposal import proposed
from conveyor_cli.dev.screen import Screen
from conveyor_config import load_manifests
from conveyor_grpc.convert.policy_reports import policy_messages
from conveyor_grpc.wire.admin_pb2 import PipelineStatusResponse, StageStatus
from conveyor_grpc.wire.sidecar_pb2 import StageCounters
from conveyor_sdk.carrier.policy_report import Impact, PolicyReport

SERVICE = "from conveyor_sdk import sink\n\n\n@sink\ndef {}(value): ...\n"
PIPELINE = "apiVersion: conveyor/v1\nkind: Pipeline\n"


def test_only_what_is_conveyors_is_taken_and_a_file_keeps_out_its_kind(tmp_path: Path) -> None:
    """Tests, helper modules and the YAML of other tools are ignored."""
    texts = {
        "a.py": SERVICE.format("a"),
        "b.py": SERVICE.format("b") + "a mistake",
        "helper.py": "import conveyor_sdk\n",
        "test_a.py": SERVICE.format("c"),
        "a.yaml": PIPELINE,
        "b.yml": PIPELINE,
        "compose.yaml": "services: {}\n",
    }
    for name, text in texts.items():
        (tmp_path / name).write_text(text)

    def found(path: Path) -> tuple[list[str], list[str]]:
        project = find(path)
        return [one.name for one in project.programs], [one.name for one in project.manifests]

    assert found(tmp_path) == (["a.py", "b.py"], ["a.yaml", "b.yml"])
    assert found(tmp_path / "a.py") == (["a.py"], ["a.yaml", "b.yml"])
    assert found(tmp_path / "b.yml") == (["a.py", "b.py"], ["b.yml"])


def test_services_are_joined_in_their_order(tmp_path: Path) -> None:
    """The suggestion is a valid manifest. Without a source or a sink there is none."""
    services = [("source.push", "orders"), ("transform", "priced"), ("transform", "rounded")]
    assert proposed("My Shop!", services) == ""
    manifest = tmp_path / "pipeline.yaml"
    manifest.write_text(proposed("My Shop!", [*services, ("sink", "sales")]))
    (pipeline,) = load_manifests([manifest]).pipelines
    assert pipeline.name == "my-shop"
    assert [stage.id for stage in pipeline.spec.stages] == ["orders", "priced", "rounded", "sales"]


def test_changes_of_policies_are_shown_once(capsys: pytest.CaptureFixture[str]) -> None:
    idle = PolicyReport("rateLimit", "ok", "not reached")
    reached = PolicyReport("rateLimit", "throttling", "reached", Impact.SLOWS)
    running = PolicyReport("canary", "running", "gets 10%")
    failed = PolicyReport("canary", "rolled-back", "failed", Impact.WARNING, "deploy a fix")
    with Screen() as screen:
        for reports in [(idle, running), (reached, running), (idle, failed), (reached, failed)]:
            stage = StageStatus(stage="score", policies=policy_messages(reports))
            status = PipelineStatusResponse(stages=[stage])
            status.summary.phase = "Running"
            screen.show([status])

    lines = capsys.readouterr().out.splitlines()
    assert [line.partition("stage score: ")[2] for line in lines if "score" in line] == [
        "gets 10% (canary: running)",
        "reached (rateLimit: throttling)",
        "failed; deploy a fix (canary: rolled-back)",
    ]


def test_an_error_is_shown_until_it_is_overcome(capsys: pytest.CaptureFixture[str]) -> None:
    """It stays visible as long as its dead letters do."""

    def said(**counted: int) -> str:
        total = StageCounters(last_error="no such table", **counted)
        status = PipelineStatusResponse(stages=[StageStatus(stage="sales", total=total)])
        status.summary.phase = "Running"
        with Screen() as screen:
            screen.show([status])
        return capsys.readouterr().out

    assert "; sales: no such table" in said(put_off=3)
    assert "earlier error in sales: no such table" in said(dead_lettered=1)
    assert "no such table" not in said(records_out=7)


def test_rows_are_read_once_and_state_is_not_a_filter(capsys: pytest.CaptureFixture[str]) -> None:
    status = PipelineStatusResponse(summary={"phase": "Running"})
    status.stages.add(kind="Source", total=StageCounters(records_in=10, records_out=20))
    status.stages.add(kind="Transform", total=StageCounters(filtered=3))
    status.stages.add(kind="Transform", total=StageCounters(filtered=10, consumed=10))
    with Screen() as screen:
        screen.show([status])
    assert "10 read, 0 written, 3 filtered, 10 consumed" in capsys.readouterr().out
