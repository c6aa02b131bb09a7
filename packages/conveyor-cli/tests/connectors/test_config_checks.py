"""Commands that read manifests check the configs of connectors, with file and line."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from conveyor_cli.main import cli
from conveyor_config import load_manifests
from conveyor_config.placeholders import literal

HEAD = "apiVersion: conveyor/v1\nkind: Pipeline\nmetadata: {name: p}\n"
MISTAKES = f"""{HEAD}spec:
  stages:
    - {{id: in, source: connector/generate, config: {{cuont: 3}}}}
    - id: clean
      transform: connector/map
      config:
        steps:
          - drop: [card]
          - cast: {{quantity: intger}}
    - id: out
      sink: connector/http
      config:
        url: ${{env:URL}}/events
        auth: {{token: hunter2}}
"""
SINK = """---
apiVersion: conveyor/v1
kind: Sink
metadata: {name: api}
spec:
  connector: http
  config:
    method: PUT
"""


@pytest.fixture(autouse=True)
def _in_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def problems(text: str) -> list[tuple[str, str, str]]:
    Path("p.yaml").write_text(text)
    result = json.loads(CliRunner().invoke(cli, ["validate", "-f", "p.yaml", "-o", "json"]).stdout)
    found = [(one["severity"], one["place"], one["path"]) for one in result["problems"]]
    assert result["valid"] == all(severity == "warning" for severity, _, _ in found)
    return found


@pytest.mark.parametrize("command", ["validate", "plan", "apply", "switch", "connectors check"])
def test_each_mistake_is_reported_once_before_a_cluster_is_contacted(command):
    Path("p.yaml").write_text(MISTAKES)
    result = CliRunner().invoke(cli, [*command.split(), "-f", "p.yaml"])
    assert result.exit_code == 1, result.output
    lines = [line for line in result.stderr.splitlines() if "p.yaml:" in line]
    assert [line.split(": ")[:2] for line in lines] == [
        ["p.yaml:6", "spec.stages[0].config.cuont"],
        ["p.yaml:12", "spec.stages[1].config.steps[1].cast.quantity"],
        ["p.yaml:17", "spec.stages[2].config.auth.token"],
    ]
    assert "did you mean 'count'?" in lines[0]
    assert "hunter2" not in result.output


def test_a_connector_that_is_not_installed_is_a_warning():
    text = f"{HEAD}spec:\n  source: connector/generat\n  sink: connector/generate\n"
    assert problems(text) == [
        ("warning", "p.yaml:5", "spec.source"),
        ("warning", "p.yaml:6", "spec.sink"),
    ]
    said = CliRunner().invoke(cli, ["validate", "-f", "p.yaml"]).stderr
    assert "did you mean 'generate'?" in said
    assert "the installed 'generate' is a source" in said


def test_the_short_form_lacks_required_keys():
    text = f"{HEAD}spec:\n  source: connector/generate\n  sink: connector/http\n"
    assert problems(text) == [("error", "p.yaml:6", "spec.sink")]


def test_a_key_is_reported_in_the_document_that_sets_it():
    pipeline = f"{HEAD}spec:\n  stages:\n    - {{id: a, source: a}}\n    - {{id: b, sink: api}}\n"
    complete = pipeline.replace("sink: api", "sink: api, config: {url: 'https://api'}")
    assert problems(SINK) == []
    assert problems(complete + SINK) == []
    assert problems(pipeline + SINK) == [("error", "p.yaml:7", "spec.stages[1].config")]
    wrong = SINK.replace("PUT", "GET")
    assert problems(complete + wrong) == [("error", "p.yaml:15", "spec.config.method")]
    assert problems(wrong) == [("error", "p.yaml:8", "spec.config.method")]


@pytest.mark.long
@pytest.mark.processes
def test_a_manifest_without_connectors_does_not_import_them():
    Path("p.yaml").write_text(f"{HEAD}spec: {{source: a, sink: b}}\n")
    code = (
        "import sys, conveyor_cli.dev.session, conveyor_cli.commands.schema;"
        "from conveyor_cli.main import cli;"
        "cli(['validate', '-f', 'p.yaml'], standalone_mode=False);"
        "sys.exit('conveyor_connectors' in sys.modules)"
    )
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0


def test_a_secret_reference_survives_at_any_depth_and_when_printed_as_a_manifest():
    config = {"steps": [{"mask": {"fields": ["a$$"], "hashKey": "${env:KEY}"}}]}
    stages = [{"id": "a", "source": "a"}, {"id": "b", "transform": "connector/map"}]
    stages = [stages[0], {**stages[1], "config": config}, {"id": "c", "sink": "c"}]
    assert problems(f"{HEAD}spec: {json.dumps(literal({'stages': stages}))}\n") == []
    assert load_manifests(["p.yaml"]).pipelines[0].stages[1].config == config
