"""The samples in the guides run as printed.

Each titled sample is written to its file. The pages' own tests then run together with the
checks in `guide_checks.py.txt`, in a separate process because the samples declare services.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

DOCS = Path(__file__).parents[3] / "docs"
GUIDES = ("services", "testing", "values", "error-handling", "exactly-once", "files", "state")


@pytest.mark.long
@pytest.mark.processes
def test_the_pages_can_be_followed(tmp_path: Path) -> None:
    """Samples with the same title are parts of one file."""
    pages = "".join((DOCS / f"{name}.md").read_text() for name in GUIDES)
    samples = re.findall(r'```python title="(\S+)"\n(.*?)```', pages, re.DOTALL)
    assert len(samples) == pages.count("```python")
    samples += re.findall(r'```yaml title="(\S+)"\n(.*?)```', pages, re.DOTALL)
    for name, text in samples:
        with (tmp_path / name).open("a") as file:
            file.write(text)
    shutil.copy(Path(__file__).with_name("guide_checks.py.txt"), tmp_path / "test_checks.py")
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider"],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "15 passed" in done.stdout
