"""The files in `deploy/` that are generated from models and metrics are current."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def test_generated_files_are_those_of_today() -> None:
    """If this fails, run `python tools/deployment.py`."""
    command = [sys.executable, str(ROOT / "tools" / "deployment.py"), "--check"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
