"""The README's example runs as it stands."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

README = Path(__file__).parent.parent / "README.md"


@pytest.mark.processes
def test_the_example_runs(tmp_path: Path) -> None:
    """As a script in an empty directory, with the answers that it promises."""
    (sample,) = re.findall(r"```python\n(.*?)```", README.read_text(), re.DOTALL)
    done = subprocess.run(
        [sys.executable, "-c", sample],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    assert "0:00:30 10.0.0.1:50051" in done.stdout
    assert "assigned_partitions=[2, 3]" in done.stdout
