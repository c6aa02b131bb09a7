"""The programs in the README and in the guide run as they are printed."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

README = Path(__file__).parent.parent / "README.md"
GUIDE = (Path(__file__).parents[3] / "docs" / "registry-library.md").read_text()
SAMPLES = re.findall(r"```python\n(.*?)```\n(?:\n```text\n(.*?)```)?", GUIDE, re.DOTALL)
"""Each program of the guide, and the output that is printed below it."""


def run(sample: str, directory: Path) -> str:
    command = [sys.executable, "-c", sample]
    return subprocess.run(
        command, cwd=directory, stdout=subprocess.PIPE, text=True, timeout=60, check=True
    ).stdout


@pytest.mark.long
@pytest.mark.processes
def test_the_example_runs(tmp_path: Path) -> None:
    (sample,) = re.findall(r"```python\n(.*?)```", README.read_text(), re.DOTALL)
    assert run(sample, tmp_path) == "0:00:30 10.0.0.1:50051\n"


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.parametrize(("sample", "output"), SAMPLES, ids=range(len(SAMPLES)))
def test_an_example_of_the_guide_prints_its_output(
    sample: str, output: str, tmp_path: Path
) -> None:
    assert run(sample, tmp_path) == output
