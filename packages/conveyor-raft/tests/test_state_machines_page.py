"""Every file and command of docs/state-machines.md works as the page describes."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from conveyor_raft.machines.snapshotting import snapshot_bytes

PAGE = Path(__file__).parents[3] / "docs" / "state-machines.md"
BLOCKS = re.findall(r"```(\w*) ?([\w.]*)\n(.*?)```", PAGE.read_text(), re.DOTALL)


def run(command: str, folder: Path) -> subprocess.CompletedProcess[str]:
    """Run a command of the page in the reader's directory."""
    words = command.split()
    assert words[0] == "python"
    if "pytest" in words:
        words += ["-p", "no:cacheprovider", "-o", "addopts="]
    return subprocess.run(
        [sys.executable, *words[1:]],
        cwd=folder,
        env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )


@pytest.mark.processes
@pytest.mark.long
@pytest.mark.timeout(400)
def test_the_page_can_be_followed(tmp_path: Path) -> None:
    """The page's files and commands, taken in order, produce the output that it shows."""
    ran = []
    for kind, name, text in BLOCKS:
        if kind == "python" and name:
            (tmp_path / name).write_text(text)
        elif kind == "console":
            command, _, said = text.removeprefix("$ ").partition("\n")
            done = run(command, tmp_path)
            output = done.stdout + done.stderr
            if said.startswith("fails: "):
                assert done.returncode != 0, output
                assert said.removeprefix("fails: ").strip() in output
                assert "--seed" in output
            else:
                assert done.returncode == 0, output
                assert said in output
            ran.append(command.split()[1:3])
    assert len(ran) == 4


def test_the_sample_of_a_large_state_works() -> None:
    """A deferred snapshot contains the state at the time it was taken."""
    (sample,) = (text for kind, name, text in BLOCKS if kind == "python" and not name)
    namespace: dict[str, object] = {}
    exec(sample, namespace)

    machine = SimpleNamespace(state={"bob": 2, "ann": 1})
    captured = namespace["snapshot"](machine)  # type: ignore[operator]
    machine.state["cid"] = 3
    assert snapshot_bytes(captured) == b"ann 1\nbob 2\n"
