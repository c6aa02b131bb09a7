"""The samples in the manual's page about values run as they are printed."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

PAGE = Path(__file__).parents[3] / "docs" / "values.md"


@pytest.mark.processes
def test_the_samples_pass(tmp_path):
    samples = re.findall(r"```python test_values.py\n(.*?)```", PAGE.read_text(), re.DOTALL)
    (tmp_path / "test_values.py").write_text("".join(samples))
    command = [sys.executable, "-m", "pytest", "-q", "test_values.py"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "2 passed" in done.stdout, done.stdout
