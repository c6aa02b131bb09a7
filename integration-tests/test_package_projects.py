"""`conveyor dev` on a package, with real processes."""

from __future__ import annotations

import signal
import subprocess
from pathlib import Path

import pytest
from harness.dev_session import running

from conveyor_cli.dev import project_router, state_directory
from conveyor_cli.errors import CommandFailed
from conveyor_cli.processes import program

FILES = {
    ".env": "CURRENCY=EUR\nPIPELINE=shop\n",
    "app/__init__.py": "",
    "app/money.py": "RATE = 2\n",
    "app/steps.py": """
import os
from conveyor_sdk import sink
from .money import RATE

@sink
def out(amount: int):
    print("paid", amount * RATE, os.environ["CURRENCY"])
""",
    "pipelines/shop.yaml": """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: "${PIPELINE}"}
spec: {source: orders, sink: out}
""",
}
READ = """
from pathlib import Path
from conveyor_sdk import source

@source(stable_offsets=True)
async def orders(resume):
    for number in range(resume or 0, len(Path("orders").read_text())):
        yield number + 1, number
"""


@pytest.mark.long
@pytest.mark.timeout(280)
def test_a_package_reloads_and_then_runs_in_production(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A new module, a changed helper and a changed `.env` take effect. No record is repeated."""
    project, other = tmp_path / "shop", tmp_path / "other"
    for name, text in {**FILES, "orders": "x", "../other/.conveyor/lock": ""}.items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(text)
    said = (project / "dev.log").read_text

    def conveyor(*words: str) -> str:
        command, inside = [program("conveyor"), *words], project / "pipelines"
        return subprocess.check_output(command, cwd=inside, stderr=subprocess.STDOUT, text=True)

    with running(project, signal.SIGINT, "--processes") as wait_for:
        wait_for(lambda: "started: sink out" in said())
        (project / "app/read.py").write_text(READ)
        wait_for(lambda: "paid 2 EUR" in said())
        assert "shop unchanged" in conveyor("apply", "-f", "shop.yaml")
        addresses = state_directory.running(project)
        assert addresses is not None
        monkeypatch.setattr(project_router, "DEFAULT_ENDPOINT", addresses.router)
        with pytest.raises(CommandFailed, match="belongs to another project"):
            project_router.check_default_router(other, "--endpoint")
        assert project_router.check_default_router(tmp_path, "--endpoint") == ""
        (project / "app/money.py").write_text("RATE = 10\n")
        wait_for(lambda: said().count("restarted") == 2)
        (project / "orders").write_text("xx")
        wait_for(lambda: "paid 20 EUR" in said())
        (project / ".env").write_text("CURRENCY=CHF\nPIPELINE=shop\n")
        wait_for(lambda: said().count("started at") == 2)
        (project / "orders").write_text("xxx")
        wait_for(lambda: "paid 30 CHF" in said())
    assert (said().count("paid"), said().count("Traceback")) == (3, 0)
    (project / "app/read.py").write_text(READ.replace("@source(", "@source(bounded=True, "))
    (project / "orders").write_text("xxxx")
    log = conveyor("run", "--timeout=100s")
    assert (log.count("paid"), log.count("paid 40 CHF")) == (1, 1)
