"""A manifest has the same results in `run_pipeline` and a cluster, where a bad config waits."""

from __future__ import annotations

import json
import re
import runpy
import shutil
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from harness.dev_session import running

from conveyor_cli.processes import program
from conveyor_sdk.testing import run_pipeline

pytestmark = pytest.mark.timeout(280)

APP = Path(__file__).parent / "apps" / "branching_shop.py"
SECRET = "marked-password-4711"
MANIFEST = """\
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: shop}
spec:
  stages:
    - {id: web, source: orders, config: {count: 40}}
    - id: files
      source: connector/files
      config: {path: "*.jsonl", format: jsonl, key: user, eventTime: at}
    - {id: clean, transform: connector/map, config: {steps: [filter: "cel: value.quantity > 0"]}}
    - {id: plans, lookup: plans, miss: pass, config: {gold: '["u0", "u1"]'}}
    - {id: priced, transform: priced, config: {rate: "${env:RATE}"}}
    - {id: counted, transform: counted, config: {size: 2h}}
    - {id: sales, sink: printed, config: {prefix: sales}}
    - {id: report, sink: printed, config: {prefix: report}}
  edges:
    - {from: web, to: clean}
    - {from: files, to: clean}
    - {from: clean, to: plans}
    - {from: plans, to: priced, when: 'headers["plan"] == "gold"'}
    - {from: plans, to: counted, when: 'cel: record.headers["plan"] != ""', order: key}
    - {from: priced, to: sales}
    - {from: priced, to: report, when: 'key == "u1" && event_time < "2026-01-01T03:00:00Z"'}
    - {from: counted, to: report}
"""
MISTAKES = {
    "web": ("count:", "cuont:", "unknown key 'cuont' (did you mean 'count'?)"),
    "plans": ("gold:", "golden:", "unknown key 'golden' (did you mean 'gold'?)"),
    "priced": ("env:RATE", "env:PASSWORD", "key 'rate': Input should be"),
    "counted": ("2h", "two hours", "key 'size' must be a duration such as 30s"),
    "sales": ("{prefix: sales}", "{}", "missing key 'prefix'"),
}


class Project:
    """A project directory, and the results that `run_pipeline` predicts for it."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.manifest = directory, directory / "shop.yaml"
        self.manifest.write_text(MANIFEST)
        app = runpy.run_path(str(shutil.copy(APP, directory)))
        rows = [app["order"](number) for number in range(30, 50)]
        (directory / "more.jsonl").write_text("".join(f"{json.dumps(row)}\n" for row in rows))
        self.predicted = run_pipeline(
            self.manifest,
            *(app[name] for name in ("orders", "plans", "priced", "counted", "printed")),
            fixtures={"files": rows},
            secrets={"env:RATE": "1.10"},
            crashes=0.2,
        )

    def log(self) -> str:
        return (self.directory / "dev.log").read_text()

    def conveyor(self, *words: str) -> str:
        address = re.findall(r"started at ([\d.:]+)", self.log())[-1]
        command = [program("conveyor"), "--endpoint", address, *words]
        output = subprocess.run(command, capture_output=True, text=True, check=False).stdout
        assert SECRET not in output
        return " ".join(output.split())

    def check_results(self, wait_for: Callable[[Callable[[], bool]], None]) -> None:
        run = self.predicted
        assert all([run.crashes, run.filtered, run.dead_letters, *run.written_to.values()])
        wait_for(lambda: "Completed" in self.log())
        counts = (
            f"{run.records_read} read, {len(run.written)} written, "
            r"(\d+) filtered, (\d+) consumed by stateful stages, "
            f"{len(run.dead_letters)} dead letters"
        )
        print("predicted:", counts)
        wait_for(
            lambda: run.filtered in [int(a) + int(b) for a, b in re.findall(counts, self.log())]
        )
        for sink, values in run.written_to.items():
            written = map(json.loads, re.findall(f"{sink}>(.*)", self.log()))
            assert sorted(written, key=str) == sorted(values, key=str)


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Project:
    monkeypatch.setenv("RATE", "1.10")
    monkeypatch.setenv("PASSWORD", SECRET)
    return Project(tmp_path)


@pytest.mark.long
@pytest.mark.parametrize(
    "stage",
    [one if one == "priced" else pytest.param(one, marks=pytest.mark.long) for one in MISTAKES],
)
def test_a_cluster_gives_the_predicted_results_once_its_config_is_fixed(
    project: Project, stage: str
) -> None:
    """The results include each record's attempt number and the number of dead letters."""
    right, wrong, reason = MISTAKES[stage]
    sentence = f"stage {stage} waits for a valid config: {reason}"
    project.manifest.write_text(MANIFEST.replace(right, wrong))
    with running(project.directory, signal.SIGINT) as wait_for:
        wait_for(lambda: reason in project.log())
        wait_for(lambda: sentence in project.conveyor("why", "shop"))
        wait_for(lambda: sentence in project.conveyor("status"))
        project.manifest.write_text(MANIFEST)
        project.check_results(wait_for)
    assert SECRET not in project.log()
    assert "Traceback" not in project.log()
