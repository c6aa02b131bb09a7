"""A deployment of today's packages resumes the project in a release's `migrate` archive.

`harness/recorded/project.py` describes the recording. The processes are those of a generated
deployment, so the test also covers the names under which the connector host finds stored state.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import tempfile
from pathlib import Path

import pytest
from click.testing import CliRunner
from compatibility.stored import run_raft
from harness.deployment import deployed
from harness.recorded.project import ARCHIVE, CODE, SUMS, deliver, written
from harness.recorded.selection import directories

from conveyor_cli.main import cli
from conveyor_cli.processes import free_ports, program, wait_until
from conveyor_raft import RaftConfig, RaftNode, RouterStateMachine

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.parametrize("recording", directories("stored/project")),
]
TIMEOUT_S = 180
RELEASE = {
    "name": "shop",
    "namespace": "default",
    "manifests": ["pipeline.yaml"],
    "variables": [],
    "migrate": "conveyor migrate",
}


async def conveyor(*words: str) -> None:
    done = await asyncio.to_thread(CliRunner().invoke, cli, words)
    assert done.exit_code == 0, done.output


@pytest.fixture
def sockets():
    """A directory whose path is short enough for sockets."""
    with tempfile.TemporaryDirectory() as directory:
        yield directory


async def test_an_archive_has_the_data_the_positions_and_the_cut_plan(
    recording: Path, tmp_path: Path
) -> None:
    await conveyor("migrate", "import", str(recording / ARCHIVE), f"--data={tmp_path}")
    project = tmp_path / "project"
    assert (written(project, "sums"), written(project, "hours")) == (SUMS, [(9, 3)])
    assert len(list(tmp_path.glob("connectors/windows-*.sqlite"))) == 2  # A journal and a state.

    backup, router = tmp_path / "deployment" / "routers.backup", tmp_path / "router"
    restore = ("restore", str(backup), "--node-id=1", "--member=1=127.0.0.1:1")
    await asyncio.to_thread(run_raft, *restore, f"--data-dir={router}")
    async with RaftNode(RaftConfig(node_id=1, data_dir=router), RouterStateMachine()) as node:
        await node.wait_for_leader(timeout=30)
        positions = {one.stage: one for one in (await node.state()).positions.values()}
    assert positions["sales"].ordinal > 0
    assert positions["numbers"].ordinal == 0
    assert positions["numbers"].cuts == ((0, 25), (25, 50), (50, 75), (75, 100))


@pytest.mark.long
@pytest.mark.timeout(600)
async def test_an_imported_project_resumes_exactly_once(
    recording: Path, tmp_path: Path, sockets: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    release, project = tmp_path / "release", tmp_path / "project"
    shutil.copytree(recording / CODE, release / "code")
    (release / "release.json").write_text(json.dumps(RELEASE))
    (release / "policy.yaml").write_text("{connectors: [files, sql, sqlite], write: [.]}")
    await conveyor("migrate", "import", str(recording / ARCHIVE), f"--data={tmp_path}")
    deliver(project, "a.jsonl", {"10:30": 40, "11:10": 100})

    async with deployed(tmp_path, routers=1) as running:
        cluster, (port,) = running.cluster, free_ports(1)
        prepare = ("prepare", str(release), f"--routers={cluster.endpoints}", f"--data={tmp_path}")
        await conveyor(*prepare)
        monkeypatch.chdir(project)
        serve = [program("conveyor"), "serve", "services.py", f"--socket={sockets}/services"]
        host = [program("conveyor-connectors"), f"--policy={release}/policy.yaml"]
        host += [f"--sockets={sockets}", f"--state={tmp_path}/connectors", "--namespace=default"]
        cluster.add("services", serve)
        cluster.add("connectors", host)
        cluster.add_sidecar("sidecar", port, [port], {"CONVEYOR_DISCOVERY__SOCKETS": sockets})
        cluster.start()
        await conveyor(*prepare, "--apply")

        await running.wait_for_phase("cuts", "Completed", TIMEOUT_S)
        await wait_until(
            lambda: len(written(project, "hours")) > 1,
            "the open window",
            timeout_seconds=TIMEOUT_S,
            needs=list(cluster.processes.values()),
        )
        letters = await running.tells("b.jsonl", "dlq", "ls", "windows", "-ojson")
    assert written(project, "sums") == SUMS
    assert written(project, "hours") == [(9, 3), (10, 70)]
    assert [group["letters"] for group in json.loads(letters)["groups"]] == [1]
